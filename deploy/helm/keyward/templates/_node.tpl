{{/* A node's settings as variables. POD_NAME must be defined before them. */}}
{{- define "keyward.settings" -}}
{{- $name := include "keyward.name" . }}
{{- $service := print $name "." .Release.Namespace }}
{{- /* `localhost` is for `kubectl port-forward`. */}}
{{- $names := concat (list (include "keyward.host" .) (print $service ".svc") $service $name "localhost") .Values.names }}
{{- $root := dict "provider" "peers" }}
{{- if dig "root" "provider" "" .Values.settings }}
{{- $root = dict }}
{{- else if .Values.root.passphraseSecret }}
{{- $root = dict "provider" "passphrase" "params" "/var/lib/keyward/root.params" "credential" "/etc/keyward/root/passphrase" }}
{{- else if .Values.root.file }}
{{- $root = dict "provider" "file" "path" "/var/lib/keyward/root.key" }}
{{- end }}
{{- $settings := dict
  "node" (dict
    "region" .Values.region
    "listen" "0.0.0.0:7100"
    "advertise" (print "$(POD_NAME)." (include "keyward.podDomain" .))
    "data" "/var/lib/keyward/data"
    "drain_seconds" .Values.drainSeconds)
  "tls" (dict
    "certificate" "/var/lib/keyward/node.pem"
    "private_key" "/var/lib/keyward/node.key"
    "authority" "/var/lib/keyward/ca.pem"
    "names" $names)
  "root" $root
  "hsm" (dict "allow_unlocked" (eq .Values.lockedMemory "preferred"))
  "audit" (dict "compress" true)
  "aws" (dict "listen" "0.0.0.0:7443")
  "observe" (dict "listen" "0.0.0.0:7200")
  "bootstrap" (dict
    "account" .Values.account
    "secret_file" "/etc/keyward/bootstrap/bootstrap.secret"
    "operator_key" "/etc/keyward/bootstrap/operator.pub"
    "backup_key" "/etc/keyward/bootstrap/backup.pub"
    "invitation_file" "/etc/keyward/invitations/$(POD_NAME)")
}}
{{- if .Values.recoveryKey }}
{{- $_ := set $settings.bootstrap "recovery_key" "/etc/keyward/founding/recovery.pub" }}
{{- end }}
{{- if not (and .Values.recoveryKey .Values.backup.enabled .Values.backup.follow) }}
{{- $_ := set $settings.bootstrap "keys_may_be_lost" true }}
{{- end }}
{{- if (.Values.auditStorage).size }}
{{- $_ := set $settings.audit "directory" "/var/log/keyward/audit" }}
{{- end }}
{{- if .Values.service.kmipPort }}
{{- $_ := set $settings "kmip" (dict "listen" "0.0.0.0:5696") }}
{{- end }}
{{- if .Values.certificateSecret }}
{{- $_ := set $settings.aws "certificate" "/etc/keyward/certificate/tls.crt" }}
{{- $_ := set $settings.aws "private_key" "/etc/keyward/certificate/tls.key" }}
{{- end }}
{{- $variables := dict }}
{{- range list $settings .Values.settings }}
{{- range $section, $table := . }}
{{- range $key, $value := kindIs "map" $table | ternary $table (dict "" $table) }}
{{- $_ := set $variables (print "KEYWARD_" $section "_" $key | upper | trimSuffix "_") $value }}
{{- end }}
{{- end }}
{{- end }}
{{- range $variable, $value := $variables }}
- name: {{ $variable }}
  {{- if kindIs "slice" $value }}
  value: {{ join "," $value | quote }}
  {{- else }}
  {{- /* JSON spells a large number without an exponent. */}}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The values of each volume of a node, by its name, as JSON. */}}
{{- define "keyward.nodeVolumes" -}}
{{- $volumes := dict "data" .Values.storage }}
{{- if (.Values.auditStorage).size }}{{ $_ := set $volumes "audit" .Values.auditStorage }}{{ end }}
{{- toJson $volumes }}
{{- end }}

{{/* Their mounts. Takes the root context, and the directory in each, or nothing or a dot for all of it. */}}
{{- define "keyward.nodeMounts" -}}
{{- $directory := last . | default "." }}
{{- range $name, $_ := include "keyward.nodeVolumes" (first .) | fromJson }}
- {name: {{ $name }}, mountPath: /var/{{ eq $name "data" | ternary "lib" "log" }}/keyward{{ if ne $directory "." }}, subPath: {{ quote $directory }}{{ end }}}
{{- end }}
{{- end }}

{{/* The volumes that a node's root needs, and their mounts. */}}
{{- define "keyward.rootVolumes" -}}
{{- with .Values.root.passphraseSecret }}
{{ include "keyward.secretVolume" (list "root" . "passphrase") }}
{{- end }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "keyward.rootMounts" -}}
{{- if .Values.root.passphraseSecret }}
{{ include "keyward.mount" "root" }}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}
