apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "keyward.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "keyward.nodeLabels" . | nindent 6 }}
