{{- $restore := .Values.restore }}
{{- $name := include "keyward.name" . }}
{{- $sources := splitList " " ($restore.merge | default "") | compact | uniq }}
{{- $first := print $name "-0" }}
{{- $others := dict }}
{{- if $restore.keySecret }}
{{- $volumes := include "keyward.nodeVolumes" . | fromJson }}
{{- range $volume, $values := $volumes }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print $volume "-" $first)) }}
# A volume of the first pod, unless that has it. The StatefulSet finds it by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $volume }}-{{ $first }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "keyward.nodeLabels" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "keyward.claim" $values | nindent 2 }}
---
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . "-restore") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "keyward.labels" . | nindent 8 }}
        app.kubernetes.io/component: restore
    spec:
      {{- include "keyward.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "keyward.container" . | nindent 10 }}
          args:
            - backup
            - restore
            - {{ print "--from=" (.Values.backup.s3.url | default (print "/mnt/store/" .Values.region)) | quote }}
            {{- with $restore.snapshot }}
            - {{ print "--snapshot-name=" . | quote }}
            {{- end }}
            # No operator's key may stay on a node's volume. The operators of the snapshot keep theirs.
            - --operator-out=/run/discarded
            {{- range $number, $_ := $sources }}
            - --merge=/mnt/{{ $number }}/var/lib/keyward/data
            - --roots-of=/mnt/{{ $number }}/var/lib/keyward/data/roots.toml
            {{- end }}
            {{- range $restore.keyFiles }}
            - {{ print "--recovery-key=/etc/keyward/recovery/" . | quote }}
            {{- end }}
            {{- with $restore.caFile }}
            - {{ print "--ca=/etc/keyward/recovery/" . | quote }}
            {{- end }}
          env:
            - {name: POD_NAME, value: {{ $name }}-0}
            {{- include "keyward.storeVariables" . | nindent 12 }}
            {{- include "keyward.settings" . | trim | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- include "keyward.nodeMounts" (list . ($restore.directory | default .Values.storage.directory)) | trim | nindent 12 }}
            {{- range $number, $source := $sources }}
            {{- $parts := split "/" $source }}
            {{- $directory := $parts._1 | default $.Values.storage.directory | default "." }}
            {{- $volume := eq $parts._0 $first | ternary "data" (print "data-" $parts._0) }}
            {{- if ne $volume "data" }}{{ $_ := set $others $volume true }}{{ end }}
            - {name: {{ $volume }}, mountPath: /mnt/{{ $number }}/var/lib/keyward, readOnly: true{{ if ne $directory "." }}, subPath: {{ quote $directory }}{{ end }}}
            {{- end }}
            {{- if not .Values.backup.s3.url }}
            - {name: store, mountPath: /mnt/store, readOnly: true}
            {{- else if .Values.backup.s3.caSecret }}
            {{- include "keyward.mount" "store-ca" | nindent 12 }}
            {{- end }}
            - {name: work, mountPath: /tmp}
            - {name: discarded, mountPath: /run/discarded}
            {{- include "keyward.mount" "recovery" | nindent 12 }}
            {{- include "keyward.rootMounts" . | indent 12 }}
      volumes:
        {{- range $volume, $_ := $volumes }}
        - name: {{ $volume }}
          persistentVolumeClaim: {claimName: {{ $volume }}-{{ $first }}}
        {{- end }}
        {{- range $claim, $_ := $others }}
        - name: {{ $claim }}
          persistentVolumeClaim: {claimName: {{ $claim }}}
        {{- end }}
        - {name: discarded, emptyDir: {medium: Memory}}
        {{- include "keyward.secretVolume" (concat (list "recovery" $restore.keySecret) $restore.keyFiles (list $restore.caFile) | compact) | nindent 8 }}
        {{- include "keyward.storeVolumes" . | nindent 8 }}
        {{- include "keyward.rootVolumes" . | indent 8 }}
{{- end }}
