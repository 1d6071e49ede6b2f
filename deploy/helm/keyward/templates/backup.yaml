{{/* Takes the root context, and whether the pod follows the Region until it is stopped. */}}
{{- define "keyward.backupPod" -}}
{{- $follows := last . -}}
{{- with first . -}}
{{- $backup := .Values.backup -}}
{{- $endpoint := print (include "keyward.host" .) ":" .Values.service.grpcPort -}}
{{- /* The Service skips nodes whose disks are nearly full, and these still serve backups. */ -}}
{{- $endpoint = print $endpoint "," (include "keyward.name" .) "-0." (include "keyward.podDomain" .) -}}
template:
  metadata:
    labels: {{- include "keyward.labels" . | nindent 6 }}
      app.kubernetes.io/component: backup
      {{- if $follows }}
      keyward/follows: "true"
      {{- end }}
  spec:
    {{- include "keyward.pod" . | nindent 4 }}
    restartPolicy: {{ $follows | ternary "Always" "Never" }}
    {{- if and $backup.follow (not $backup.s3.url) }}
    # Only one machine at a time can mount the volume.
    affinity:
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- include "keyward.labels" . | nindent 16 }}
                app.kubernetes.io/component: backup
    {{- end }}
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
        {{- if $follows }}
        # The CronJob takes the other snapshots. This pod claims only once, so it renews its certificate.
        args: [backup, run, --follow, --every=1d]
        {{- else }}
        args: [backup, run, --no-renew]
        {{- end }}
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
{{- end }}

{{- define "keyward.backupJob" -}}
backoffLimit: 3
# A job that hangs would keep all later ones from starting.
activeDeadlineSeconds: 21600
{{ include "keyward.backupPod" (list . false) }}
{{- end }}

{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
{{- /* A Job cannot be changed, and `helm template` renders these each time. So another content gets another name. */}}
{{- $hash := include "keyward.backupJob" . | sha256sum | trunc 8 }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "keyward.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  suspend: {{ not (empty .Values.restore.keySecret) }}
  jobTemplate:
    spec: {{- include "keyward.backupJob" . | nindent 6 }}
{{- if $backup.follow }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "keyward.metadata" (list . "-backup-follow") | nindent 2 }}
spec:
  replicas: {{ empty .Values.restore.keySecret | ternary 1 0 }}
  selector:
    matchLabels: {{- include "keyward.labels" . | nindent 6 }}
      keyward/follows: "true"
  {{- include "keyward.backupPod" (list . true) | nindent 2 }}
{{- end }}
{{- if and .Release.IsInstall .Values.bootstrap.found }}
---
# Shows at once whether the store works. It also binds the volume, which `helm install --wait` waits for.
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . (print "-first-backup-" $hash)) | nindent 2 }}
spec: {{- include "keyward.backupJob" . | nindent 2 }}
{{- end }}
---
# `helm test`: the Region serves, and the store takes a backup.
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyward.metadata" (list . (print "-test-" $hash)) | nindent 2 }}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec: {{- include "keyward.backupJob" . | nindent 2 }}
{{- if not (or $backup.s3.url $backup.volume.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "keyward.metadata" (list . "-backups") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "keyward.claim" $backup.volume | nindent 2 }}
{{- end }}
{{- end }}
