apiVersion: v2
name: keyward
description: One Region of Keyward, a self-hosted key management service like AWS KMS
type: application
version: 0.20.0
appVersion: 0.20.0
kubeVersion: ">=1.25.0-0"
