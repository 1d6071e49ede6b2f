{{- /* Only a node without data uses these values. They are not in the pod, so a change restarts nothing. */}}
{{- $peers := list }}
{{- if .Values.bootstrap.found }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s" (include "keyward.name" $) . (include "keyward.podDomain" $)) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "keyward.metadata" (list . "-founding") | nindent 2 }}
data:
  peers: {{ join "," $peers | quote }}
  recovery.pub: {{ quote .Values.recoveryKey }}
