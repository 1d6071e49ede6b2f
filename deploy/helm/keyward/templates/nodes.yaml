{{- $name := include "keyward.name" . }}
{{- $labels := include "keyward.nodeLabels" . | fromYaml }}
{{- $selector := dict "matchLabels" $labels | toJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "keyward.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ if .Values.restore.keySecret }}0{{ else }}{{ .Values.replicas }}{{ end }}
  serviceName: {{ $name }}-pods
  # One node alone never turns ready. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: {{ $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $labels .Values.podLabels | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "keyward.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 20 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {{ $selector }}}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm: {topologyKey: {{ . }}, labelSelector: {{ $selector }}}
            {{- end }}
      {{- if .Values.recoverOperator }}
      initContainers:
        - name: recover-operator
          {{- include "keyward.container" . | nindent 10 }}
          args: [cluster, recover-operator, --account={{ .Values.account }}, --public-key=/etc/keyward/bootstrap/operator.pub, --out=/run/discarded]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "keyward.settings" . | trim | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- include "keyward.nodeMounts" (list . .Values.storage.directory) | trim | nindent 12 }}
            {{- include "keyward.mount" "bootstrap" | nindent 12 }}
            - {name: discarded, mountPath: /run/discarded}
            {{- include "keyward.rootMounts" . | indent 12 }}
      {{- end }}
      containers:
        - name: keyward
          {{- include "keyward.container" . | nindent 10 }}
          args: [server]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KEYWARD_BOOTSTRAP_PEERS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-founding, key: peers}}
            {{- include "keyward.settings" . | trim | nindent 12 }}
          ports:
            - {name: grpc, containerPort: 7100}
            - {name: observe, containerPort: 7200}
            - {name: aws, containerPort: 7443}
            {{- if .Values.service.kmipPort }}
            - {name: kmip, containerPort: 5696}
            {{- end }}
          # A large state takes a while to load.
          startupProbe:
            httpGet: {path: /livez, port: observe}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: observe}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: observe}
            periodSeconds: 2
            timeoutSeconds: 1
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- include "keyward.nodeMounts" (list . .Values.storage.directory) | trim | nindent 12 }}
            {{- range list "bootstrap" "founding" "invitations" }}
            {{- include "keyward.mount" . | nindent 12 }}
            {{- end }}
            {{- if .Values.certificateSecret }}
            {{- include "keyward.mount" "certificate" | nindent 12 }}
            {{- end }}
            {{- include "keyward.rootMounts" . | indent 12 }}
      volumes:
        {{- if .Values.recoverOperator }}
        - {name: discarded, emptyDir: {medium: Memory}}
        {{- end }}
        {{- include "keyward.secretVolume" (list "bootstrap" (include "keyward.bootstrapSecret" .) "bootstrap.secret" "operator.pub" "backup.pub") | nindent 8 }}
        - name: founding
          configMap: {name: {{ $name }}-founding}
        - name: invitations
          secret:
            secretName: {{ include "keyward.invitationSecret" . | quote }}
            defaultMode: 288 # 0440
            optional: true
        {{- with .Values.certificateSecret }}
        {{- include "keyward.secretVolume" (list "certificate" . "tls.crt" "tls.key") | nindent 8 }}
        {{- end }}
        {{- include "keyward.rootVolumes" . | indent 8 }}
  volumeClaimTemplates:
    {{- range $volume, $values := include "keyward.nodeVolumes" . | fromJson }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: {{ $volume }}}
      spec: {{- include "keyward.claim" $values | nindent 8 }}
    {{- end }}
