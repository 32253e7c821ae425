{{- $hint := "pass -f kvnode-cluster/operator/values.yaml" }}

{{- /* Safety: Under the other names, the release would delete its members and start an empty cluster. */}}
{{- $other := .Values.namespace | empty | ternary "kvnode" (include "kvnode.releaseName" .) }}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace $other }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found) .Release.Name }}
  {{- if .Values.namespace }}
    {{- fail "this release was installed without the folders of `kvnode kubernetes init`; remove the value namespace" }}
  {{- end }}
  {{- fail (printf "this release has the folders of `kvnode kubernetes init`, and needs their values; %s" $hint) }}
{{- end }}

{{- if .Values.namespace }}
  {{- range list "image" "memory" "storage" }}
    {{- if not (get $.Values .) }}
      {{- fail (printf "the value %s is missing; %s" . $hint) }}
    {{- end }}
  {{- end }}
  {{- if ne .Values.namespace .Release.Namespace }}
    {{- fail (printf "these values are for the namespace %s, not %s; check -n" .Values.namespace .Release.Namespace) }}
  {{- end }}
  {{- range list "replicas" "existingSecret" "tls" "restore.name" "archive.location" "archive.keep" "archive.interval" }}
    {{- $value := $.Values }}
    {{- range splitList "." . }}{{ $value = get ($value | default dict) . }}{{ end }}
    {{- if $value }}
      {{- fail (printf "the value %s is not allowed, because your folders decide it; see `kvnode kubernetes --help`" .) }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- if not .Values.image }}
    {{- fail (printf "the value image is missing; add --set image=IMAGE, or, if you have the folders, %s" $hint) }}
  {{- end }}
  {{- if and .Values.restore.name (not (or .Values.restore.arguments .Values.archive.location)) }}
    {{- fail "the restore has no source; set restore.arguments or archive.location" }}
  {{- end }}
  {{- if and .Values.restore.arguments (not .Values.restore.name) }}
    {{- fail "restore.arguments has no effect without restore.name; choose a name that this release has not used" }}
  {{- end }}
  {{- range $name, $_ := .Values.settings }}
    {{- if regexMatch "(?i)^(tls.peers|tls.clients|protected)$" $name }}
      {{- fail (printf "settings.%s is not allowed: members always use mutual TLS, and clients follow the value tls" $name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Safety: These would separate a member from its data, or put a password into Helm's release record. */}}
{{- range $name, $_ := .Values.settings }}
  {{- if regexMatch "(?i)^(id|data|config|cluster|cluster.name|join|.*pass.*|.*auth|.*_file)$" $name }}
    {{- fail (printf "settings.%s is not allowed, because the members' Secrets decide it" $name) }}
  {{- end }}
{{- end }}
