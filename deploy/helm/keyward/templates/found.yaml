{{- /* Emptied nodes look like new ones. So they found a Region only when this Job of `helm install` tells them to. */}}
{{- define "keyward.foundJob" -}}
{{- $endpoints := list }}
{{- range until (int .Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s-%d.%s" (include "keyward.name" $) . (include "keyward.podDomain" $)) }}
{{- end -}}
backoffLimit: 3
template:
  metadata:
    labels: {{- include "keyward.labels" . | nindent 6 }}
      app.kubernetes.io/component: found
  spec:
    {{- include "keyward.pod" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: found
        {{- include "keyward.container" . | nindent 8 }}
        args:
          - cluster
          - found
          - --endpoint={{ join "," $endpoints }}
          - --secret-file=/etc/keyward/bootstrap/bootstrap.secret
        resources: {{ toJson .Values.backup.resources }}
        volumeMounts:
          {{- include "keyward.mount" "bootstrap" | nindent 10 }}
    volumes:
      {{- include "keyward.secretVolume" (list "bootstrap" (include "keyward.bootstrapSecret" .) "bootstrap.secret") | nindent 6 }}
{{- end }}

{{- if and .Release.IsInstall .Values.bootstrap.found }}
{{- /* A Job cannot be changed, and `helm template` renders this each time. So another content gets another name. */}}
{{- $hash := include "keyward.foundJob" . | sha256sum | trunc 8 }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . (print "-found-" $hash)) | nindent 2 }}
spec: {{- include "keyward.foundJob" . | nindent 2 }}
{{- end }}
