{{- define "keyward.monitoringMetadata" -}}
name: {{ include "keyward.name" . }}
namespace: {{ quote .Release.Namespace }}
labels: {{ merge (include "keyward.labels" . | fromYaml) (.Values.monitoring.labels | default dict) | toJson }}
{{- end }}

{{- if (.Values.monitoring).serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "keyward.monitoringMetadata" . | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "keyward.labels" . | nindent 6 }}
  endpoints:
    # Only the Service of the pods has this port, and it includes those that are not ready.
    - port: observe
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: kms_region, replacement: {{ quote .Values.region }}}
{{- end }}
{{- with (.Values.monitoring).rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "keyward.monitoringMetadata" $ | nindent 2 }}
spec:
  groups: {{ (fromYaml .).groups | required "monitoring.rules has no rules: pass --set-file monitoring.rules=deploy/prometheus/alerts.yml" | toJson }}
{{- end }}
