{{- /* The rules that values.schema.json cannot explain. */}}
{{- $values := .Values }}
{{- $name := include "keyward.name" . }}
{{- if not $values.region }}
{{- fail "region is not set: pass --set region=eu-west-1, or another name" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) }}
{{- fail (print $name " cannot start the names of Services: choose a release name that begins with a letter, and has no dot and at most 32 characters") }}
{{- end }}
{{- if regexMatch "keyward-recovery-(key|share)-" $values.recoveryKey }}
{{- fail "recoveryKey is the secret recovery key, or a share of it: keep that offline, and pass the file that ends in .pub" }}
{{- end }}
{{- if and $values.recoveryKey (not (contains "keyward-recovery-public-" $values.recoveryKey)) }}
{{- fail "recoveryKey is not the public part of a recovery key: pass its content, with --set-file recoveryKey=recovery.key.pub" }}
{{- end }}
{{- if and $values.bootstrap.found (not $values.recoveryKey) (not $values.withoutRecoveryKey) }}
{{- fail "recoveryKey is not set, so no backup could be opened after the loss of the volumes: run `keyward recovery-key create recovery.key`, and pass --set-file recoveryKey=recovery.key.pub. To do without, pass --set withoutRecoveryKey=true" }}
{{- end }}
{{- $hasRoot := or $values.root.file $values.root.passphraseSecret (dig "root" "provider" "" $values.settings) }}
{{- if and (not $hasRoot) (or (eq (int $values.replicas) 1) (and $values.withoutRecoveryKey (not $values.recoveryKey))) }}
{{- fail "nodes unlock each other only if there are several, and with a recoveryKey. Choose another root: with root.passphraseSecret or settings.root, a volume alone opens nothing, and with root.file=true, it opens every key" }}
{{- end }}
{{- $hasStore := and $values.backup.enabled $values.backup.follow (or $values.backup.s3.url $values.backup.volume.existingClaim) }}
{{- if and .Release.IsInstall $values.bootstrap.found (not $hasStore) (not $values.withoutRecoveryKey) (not $values.keysMayBeLost) }}
{{- fail "no store outside this cluster would get each change, so keys would be lost with the cluster: set backup.s3, or name a volume of another system in backup.volume.existingClaim, and leave backup.enabled and backup.follow on. To take the risk instead, pass --set keysMayBeLost=true" }}
{{- end }}
{{- if and $values.backup.enabled $values.bootstrap.existingSecret (not $values.backup.keySecret) }}
{{- fail "bootstrap.existingSecret is set, but backup.keySecret is not: name a Secret with backup.key" }}
{{- end }}
{{- if and $values.backup.keySecret (not $values.bootstrap.existingSecret) }}
{{- fail "backup.keySecret is set, but bootstrap.existingSecret is not: name a Secret with bootstrap.secret, operator.pub and backup.pub" }}
{{- end }}
{{- if and $values.backup.s3.url (not (and $values.backup.s3.endpoint $values.backup.s3.credentialsSecret)) }}
{{- fail "backup.s3.url is set: also set backup.s3.endpoint and backup.s3.credentialsSecret" }}
{{- end }}
{{- if and $values.restore.keySecret $values.bootstrap.found }}
{{- fail "restore.keySecret is set, but the nodes could still found a new Region: pass --set bootstrap.found=false" }}
{{- end }}
{{- range $setting, $value := dict "node.drain_seconds" "drainSeconds" "tls.names" "names" "bootstrap.peers" "replicas" }}
{{- $path := splitList "." $setting }}
{{- if hasKey (get $values.settings (first $path) | default dict) (last $path) }}
{{- fail (print "settings." $setting " would disagree with the rest of the chart: set " $value " instead") }}
{{- end }}
{{- end }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "template" "spec" "containers" list $running }}
{{- range .volumeMounts }}
{{- if and (eq .name "data") .subPath (not $values.storage.directory) }}
{{- fail (print "storage.directory is not set, so the nodes would return to their data from before a restore: pass --set storage.directory=" .subPath ", or a dot if you want that") }}
{{- end }}
{{- end }}
{{- end }}
{{- $pods := dig "spec" "replicas" 0 $running | int }}
{{- $step := print $pods "-to-" $values.replicas }}
{{- if and (gt $pods (int $values.replicas)) (not $values.restore.keySecret) (ne $step ($values.scaleDown | default "")) }}
{{- fail (print "the nodes of the pods from " $name "-" $values.replicas " on count towards the majority until they are removed: run `keyward cluster retire` for each, and then pass --set scaleDown=" $step) }}
{{- end }}
{{- if and $values.scaleDown (not (hasSuffix (print "-" $values.replicas) $values.scaleDown)) }}
{{- fail "scaleDown is from an earlier change of replicas: pass --set scaleDown=" }}
{{- end }}
