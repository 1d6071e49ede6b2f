{{/* The variables that name the backup store. */}}
{{- define "keyward.storeVariables" -}}
{{- $s3 := .Values.backup.s3 -}}
- {name: TMPDIR, value: /tmp}
{{- if .Values.keysMayBeLost }}
- {name: KEYWARD_BACKUP_KEYS_MAY_BE_LOST, value: "true"}
{{- end }}
{{- if $s3.url }}
- {name: KEYWARD_BACKUP_STORE, value: {{ quote $s3.url }}}
- {name: KEYWARD_BACKUP_S3_ENDPOINT, value: {{ quote $s3.endpoint }}}
- {name: KEYWARD_BACKUP_S3_REGION, value: {{ quote $s3.region }}}
{{- if $s3.allowHttp }}
- {name: KEYWARD_BACKUP_S3_ALLOW_HTTP, value: "true"}
{{- end }}
{{- range $key, $value := pick $s3 "sse" "sseKey" "virtualHosted" }}
{{- if $value }}
- {name: KEYWARD_BACKUP_S3_{{ snakecase $key | upper }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- if $s3.caSecret }}
- {name: KEYWARD_BACKUP_S3_CA, value: /etc/keyward/store-ca/ca.crt}
{{- end }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ . }}
  valueFrom: {secretKeyRef: {name: {{ quote $s3.credentialsSecret }}, key: {{ . }}}}
{{- end }}
{{- else }}
- {name: KEYWARD_BACKUP_STORE, value: /var/lib/keyward/{{ .Values.region }}}
{{- end }}
{{- end }}

{{- define "keyward.storeVolumes" -}}
{{- $backup := .Values.backup -}}
- {name: work, emptyDir: {}}
{{- if not $backup.s3.url }}
- name: store
  persistentVolumeClaim:
    claimName: {{ $backup.volume.existingClaim | default (print (include "keyward.name" .) "-backups") | quote }}
{{- else if $backup.s3.caSecret }}
{{ include "keyward.secretVolume" (list "store-ca" $backup.s3.caSecret "ca.crt") }}
{{- end }}
{{- end }}

{{- define "keyward.storeMounts" -}}
- {name: work, mountPath: /tmp}
{{- if not .Values.backup.s3.url }}
- {name: store, mountPath: /var/lib/keyward}
{{- else if .Values.backup.s3.caSecret }}
{{ include "keyward.mount" "store-ca" }}
{{- end }}
{{- end }}
