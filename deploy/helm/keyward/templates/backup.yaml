{{- define "keyward.backupJob" -}}
{{- $backup := .Values.backup -}}
{{- $endpoint := print (include "keyward.host" .) ":" .Values.service.grpcPort -}}
backoffLimit: 3
# A job that hangs would keep all later ones from starting.
activeDeadlineSeconds: 21600
template:
  metadata:
    labels: {{- include "keyward.labels" . | nindent 6 }}
      app.kubernetes.io/component: backup
  spec:
    {{- include "keyward.pod" . | nindent 4 }}
    restartPolicy: Never
    initContainers:
      # Waits for the Region, and fetches its CA file and the certificate for the job's key.
      - name: claim
        {{- include "keyward.container" . | nindent 8 }}
        args:
          - cluster
          - claim
          - --endpoint={{ $endpoint }}
          - --secret-file=/etc/keyward/bootstrap/bootstrap.secret
          - --key=/etc/keyward/backup/backup.key
          - --out=/tmp/identity
        resources: {{ toJson $backup.resources }}
        volumeMounts:
          - {name: work, mountPath: /tmp}
          {{- include "keyward.mount" "bootstrap" | nindent 10 }}
          {{- include "keyward.mount" "backup" | nindent 10 }}
    containers:
      - name: backup
        {{- include "keyward.container" . | nindent 8 }}
        args: [backup, run, --no-renew]
        env:
          - {name: KEYWARD_ENDPOINTS, value: {{ quote $endpoint }}}
          - {name: KEYWARD_CA, value: /tmp/identity/ca.pem}
          - {name: KEYWARD_CERT, value: /tmp/identity/certificate.pem}
          - {name: KEYWARD_KEY, value: /etc/keyward/backup/backup.key}
          {{- range $key, $value := pick $backup "keepSnapshots" "keepSnapshotDays" "keepAuditDays" }}
          {{- if not (kindIs "invalid" $value) }}
          - {name: KEYWARD_BACKUP_{{ snakecase $key | upper }}, value: {{ toJson $value | quote }}}
          {{- end }}
          {{- end }}
          {{- include "keyward.storeVariables" . | nindent 10 }}
        resources: {{ toJson $backup.resources }}
        volumeMounts:
          {{- include "keyward.mount" "backup" | nindent 10 }}
          {{- include "keyward.storeMounts" . | nindent 10 }}
    volumes:
      {{- include "keyward.secretVolume" (list "bootstrap" (include "keyward.bootstrapSecret" .) "bootstrap.secret") | nindent 6 }}
      {{- include "keyward.secretVolume" (list "backup" ($backup.keySecret | default (print (include "keyward.name" .) "-backup")) "backup.key") | nindent 6 }}
      {{- include "keyward.storeVolumes" . | nindent 6 }}
{{- end }}

{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "keyward.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  suspend: {{ not (empty .Values.restore.keySecret) }}
  jobTemplate:
    spec: {{- include "keyward.backupJob" . | nindent 6 }}
{{- if and .Release.IsInstall .Values.bootstrap.found }}
---
# Shows at once whether the store works. It also binds the volume, which `helm install --wait` waits for.
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . "-first-backup") | nindent 2 }}
spec: {{- include "keyward.backupJob" . | nindent 2 }}
{{- end }}
{{- if not (or $backup.s3.url $backup.volume.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "keyward.metadata" (list . "-backups") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "keyward.claim" $backup.volume | nindent 2 }}
{{- end }}
{{- end }}
