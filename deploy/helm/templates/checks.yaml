{{- range list "namespace" "image" "memory" "storage" }}
  {{- if not (get $.Values .) }}
    {{- fail (printf "the value %s is missing; pass -f kvnode-cluster/operator/values.yaml" .) }}
  {{- end }}
{{- end }}

{{- if ne .Values.namespace .Release.Namespace }}
  {{- fail (printf "these values are for the namespace %s, not %s; check -n" .Values.namespace .Release.Namespace) }}
{{- end }}

{{- /* Safety: These would separate a member from its data, or put a password into Helm's release record. */}}
{{- range $name, $_ := .Values.settings }}
  {{- if regexMatch "(?i)^(id|data|config|cluster|cluster.name|join|.*pass.*|.*auth|.*_file)$" $name }}
    {{- fail (printf "settings.%s is not allowed, because the members' folders decide it" $name) }}
  {{- end }}
{{- end }}
