# For the API server's --encryption-provider-config (docs/develop/kubernetes-secrets.md).
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - kms:
          apiVersion: v2
          # The name is part of every stored value. Never change it.
          name: keyward
          endpoint: unix:///var/lib/keyward-kubernetes/socket/kms.sock
          timeout: 3s
      # Reads secrets that are not encrypted yet. Remove it once all are rewritten.
      - identity: {}
