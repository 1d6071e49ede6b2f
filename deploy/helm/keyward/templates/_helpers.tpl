{{/* The start of every object's name. */}}
{{- define "keyward.name" -}}
{{- contains "keyward" .Release.Name | ternary .Release.Name (print .Release.Name "-keyward") -}}
{{- end }}

{{- define "keyward.labels" -}}
app.kubernetes.io/name: keyward
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "keyward.nodeLabels" -}}
{{ include "keyward.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Takes the root context and the end of the object's name. */}}
{{- define "keyward.metadata" -}}
name: {{ include "keyward.name" (first .) }}{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "keyward.labels" (first .) | nindent 2 }}
{{- end }}

{{/* The host name of the one address. */}}
{{- define "keyward.host" -}}
{{ include "keyward.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* What follows a pod's name in its address. */}}
{{- define "keyward.podDomain" -}}
{{ include "keyward.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7100
{{- end }}

{{- define "keyward.bootstrapSecret" -}}
{{ .Values.bootstrap.existingSecret | default (print (include "keyward.name" .) "-bootstrap") }}
{{- end }}

{{- define "keyward.invitationSecret" -}}
{{ .Values.bootstrap.invitationSecret | default (print (include "keyward.name" .) "-invitations") }}
{{- end }}

{{- define "keyward.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (empty .create | ternary "" (include "keyward.name" $)) }}{{ end }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "keyward.pod" -}}
automountServiceAccountToken: false
{{- with include "keyward.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "keyward.container" -}}
{{- $image := .Values.image -}}
image: "{{ $image.repository }}{{ if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A volume with only these keys of a Secret. Takes the volume's name, the Secret's name, and the keys. */}}
{{- define "keyward.secretVolume" -}}
- name: {{ first . }}
  secret:
    secretName: {{ index . 1 | quote }}
    defaultMode: 288 # 0440
    items:
      {{- range slice . 2 }}
      - {key: {{ quote . }}, path: {{ quote . }}}
      {{- end }}
{{- end }}

{{- define "keyward.mount" -}}
- {name: {{ . }}, mountPath: /etc/keyward/{{ . }}, readOnly: true}
{{- end }}

{{/* Takes the values of a volume. */}}
{{- define "keyward.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ quote .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
