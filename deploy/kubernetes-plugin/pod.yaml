# A static pod for /etc/kubernetes/manifests on each control-plane host (docs/develop/kubernetes-secrets.md).
# Change the image, the endpoints and the key.
apiVersion: v1
kind: Pod
metadata:
  name: keyward-plugin
  namespace: kube-system
spec:
  # The plugin starts before the API server, so it can use neither the pod network nor the cluster's DNS.
  hostNetwork: true
  dnsPolicy: Default
  priorityClassName: system-node-critical
  priority: 2000001000
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: plugin
      image: keyward:0.20.0
      args:
        - kubernetes-plugin
        - --endpoint=kms-1.example.com:7100,kms-2.example.com:7100,kms-3.example.com:7100
        - --key-id=alias/kubernetes
        - --ca=/var/lib/keyward-kubernetes/ca.pem
        - --cert=/var/lib/keyward-kubernetes/plugin.pem
        - --key=/var/lib/keyward-kubernetes/plugin.key
        - --state=/var/lib/keyward-kubernetes/state.json
        - --socket=/var/lib/keyward-kubernetes/socket/kms.sock
        - --observe=127.0.0.1:7190
      livenessProbe:
        httpGet: {host: 127.0.0.1, port: 7190, path: /livez}
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {host: 127.0.0.1, port: 7190, path: /readyz}
        periodSeconds: 30
        timeoutSeconds: 5
      resources:
        requests: {cpu: 50m, memory: 40Mi}
        limits: {memory: 128Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: state, mountPath: /var/lib/keyward-kubernetes}
  volumes:
    - name: state
      hostPath: {path: /var/lib/keyward-kubernetes, type: Directory}
