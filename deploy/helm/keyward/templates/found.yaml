{{- /* Emptied nodes look like new ones. So they found a Region only when this Job tells them to. */}}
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

{{- if and .Values.bootstrap.found .Values.bootstrap.existingSecret }}
{{- /* For `helm template` and Argo CD, which need that Secret, each run is an installation. So a person starts the Job. */}}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "keyward.metadata" (list . "-found") | nindent 2 }}
spec:
  suspend: true
  # There is no such day, so resuming it starts nothing.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec: {{- include "keyward.foundJob" . | nindent 6 }}
{{- else if and .Values.bootstrap.found .Release.IsInstall }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . "-found") | nindent 2 }}
spec: {{- include "keyward.foundJob" . | nindent 2 }}
{{- end }}
