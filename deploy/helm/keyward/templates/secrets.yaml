{{- /*
Each secret is generated once. They outlive the release, as the volumes do. A private key that was
taken out of the cluster is not replaced, since the Region knows only the first one.
`helm template` sees no Secret, and generates new ones. They are immutable, so that applying those fails.
*/}}
{{- if not .Values.bootstrap.existingSecret }}
{{- $name := include "keyward.name" . }}
{{- $public := (lookup "v1" "Secret" .Release.Namespace (print $name "-bootstrap")).data | default dict }}
{{- $secrets := dict "bootstrap" $public }}
{{- if not (hasKey $public "bootstrap.secret") }}
{{- $_ := set $public "bootstrap.secret" (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- range $holder := list "operator" "backup" }}
{{- $stored := (lookup "v1" "Secret" $.Release.Namespace (print $name "-" $holder)).data | default dict }}
{{- $key := get $stored (print $holder ".key") | b64dec }}
{{- if not (hasKey $public (print $holder ".pub")) }}
{{- $key = $key | default (genPrivateKey "ecdsa") }}
{{- /* Helm cannot print a bare public key. Only the key in this certificate counts. */}}
{{- $_ := set $public (print $holder ".pub") ((genSelfSignedCertWithKey $holder nil nil 36500 $key).Cert | b64enc) }}
{{- end }}
{{- if $key }}
{{- $_ := set $secrets $holder (dict (print $holder ".key") (b64enc $key)) }}
{{- end }}
{{- end }}
{{- range $suffix, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "keyward.metadata" (list $ (print "-" $suffix)) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
