# The one address. It leads to the nodes that are ready.
apiVersion: v1
kind: Service
metadata: {{- include "keyward.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "keyward.nodeLabels" . | nindent 4 }}
  ports:
    - {name: aws, port: {{ .Values.service.awsPort }}, targetPort: aws}
    - {name: grpc, port: {{ .Values.service.grpcPort }}, targetPort: grpc}
    {{- with .Values.service.kmipPort }}
    - {name: kmip, port: {{ . }}, targetPort: kmip}
    {{- end }}
---
# The names of the pods. No node is ready before the nodes have found each other.
apiVersion: v1
kind: Service
metadata: {{- include "keyward.metadata" (list . "-pods") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "keyward.nodeLabels" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7100, targetPort: grpc}
    - {name: observe, port: 7200, targetPort: observe}
