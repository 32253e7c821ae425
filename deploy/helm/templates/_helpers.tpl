{{/*
The value `namespace` marks a cluster whose folders the operator has. Its names are fixed, and `--reuse-values` may give
it only the values of 0.6.0. kvnode/admin/kubernetes/pod_folders.py derives the same hostnames and ports.

Other names have at most 40 characters, which leaves room for the job's suffix. A hash keeps changed ones distinct.
*/}}
{{- define "kvnode.name" }}
{{- .Values.namespace | empty | ternary (include "kvnode.releaseName" .) "kvnode" }}
{{- end }}

{{- define "kvnode.releaseName" }}
{{- $name := print .Release.Name "-" .Chart.Name }}
{{- if regexMatch "^[a-z][a-z0-9-]{0,38}[a-z0-9]$" $name }}
{{- $name }}
{{- else }}
{{- $valid := regexReplaceAll "^[0-9]" (regexReplaceAll "[^a-z0-9]" (lower $name) "-") "kv-${0}" }}
{{- trunc 31 $valid }}-{{ sha256sum $name | trunc 8 }}
{{- end }}
{{- end }}

{{- define "kvnode.headless" }}
{{- if not .Values.namespace }}{{ include "kvnode.name" . }}-{{ end }}members
{{- end }}

{{- define "kvnode.port" }}{{ .Values.namespace | empty | ternary 6379 3000 }}{{ end }}

{{- define "kvnode.memory" }}{{ .Values.memory | default "1Gi" }}{{ end }}

{{/* A cluster has at most 15 members. */}}
{{- define "kvnode.podNames" }}
{{- range until 15 }}{{ include "kvnode.name" $ }}-{{ . }}, {{ end }}
{{- end }}

{{/* The values that kvnode/admin/kubernetes/release.py reads. */}}
{{- define "kvnode.release" }}
{{- $values := dict "name" (include "kvnode.name" .) "namespace" .Release.Namespace "image" .Values.image }}
{{- $_ := set $values "replicas" (.Values.replicas | default 0) }}
{{- $_ = set $values "existingSecret" .Values.existingSecret }}
{{- $_ = set $values "restoreName" (.Values.restore.name | default "" | toJson | trimAll "\"") }}
{{- $_ = set $values "restoreArguments" (.Values.restore.arguments | default (squote .Values.archive.location)) }}
{{- $_ = set $values "discardWrites" .Values.restore.discardWrites }}
{{- toJson $values }}
{{- end }}

{{/* Takes the values under `archive`. */}}
{{- define "kvnode.archiveVariables" }}
{{- range $name, $value := pick . "location" "keep" "interval" }}
{{- if $value }}
- {name: ARCHIVE_{{ upper $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings as variables. Without toJson, a large number would get an exponent. */}}
{{- define "kvnode.settings" }}
{{- if not .Values.namespace }}
- {name: KVNODE_TLS_CLIENTS, value: {{ .Values.tls | ternary "required" "optional" }}}
{{- end }}
{{- range $name, $value := .Values.settings }}
- {name: KVNODE_{{ upper $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
{{- end }}
{{- end }}

{{/* Takes the values and a path. The kubelet has no client certificate, but the image's probe uses the node's. */}}
{{- define "kvnode.probe" }}
{{- if eq (get (first .).settings "tls_client_certificates") "required" -}}
exec: {command: [python, /opt/kvnode/probe.py, {{ last . }}]}
{{- else -}}
httpGet: {scheme: HTTPS, port: http, path: {{ last . }}}
{{- end }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "kvnode.pod" -}}
enableServiceLinks: false # They would add variables such as KVNODE_PORT.
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch # The default would make the log group-writable at every start.
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "kvnode.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* What the two containers of a member have in common. */}}
{{- define "kvnode.member" -}}
{{ include "kvnode.container" . }}
env:
  - name: POD
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  # This file has the member's id and data directory, which are new if the pod returns after a removal.
  - {name: KVNODE_CONFIG, value: /etc/kvnode/$(POD).toml}
  - {name: KVNODE_TLS_CERT_FILE, value: /etc/kvnode/$(POD).crt}
  - {name: KVNODE_TLS_KEY_FILE, value: /etc/kvnode/$(POD).key}
  {{- if not .Values.namespace }}
  - {name: KVNODE_PASSWORD_FILE, value: /run/kvnode/password}
  # These are for `kubectl exec POD -- kvclient`.
  - {name: KVCLIENT_NODES, value: "localhost:6379"}
  - {name: KVCLIENT_PASSWORD_FILE, value: /run/kvnode/password}
  - {name: KVCLIENT_TLS_CA_FILE, value: /etc/kvnode/ca.crt}
  {{- end }}
  {{- include "kvnode.settings" . | indent 2 }}
{{- $cpu := eq (toString .Values.cpu) "" | ternary (.Values.namespace | empty | ternary "250m" "1") .Values.cpu }}
resources:
  requests: {cpu: {{ quote $cpu }}, memory: {{ include "kvnode.memory" . }}}
  limits: {memory: {{ include "kvnode.memory" . }}}
volumeMounts:
  - {name: config, mountPath: /etc/kvnode, readOnly: true} # A subPath would not follow a changed Secret.
  - {name: data, mountPath: /var/lib/kvnode}
  - {name: tmp, mountPath: /tmp}
  {{- if not .Values.namespace }}
  - {name: password, mountPath: /run/kvnode, readOnly: true}
  {{- end }}
{{- end }}

{{/* A Job runs once and cannot change. Under `helm template` the revision is always 1, so the name also has a hash. */}}
{{- define "kvnode.updateJob" -}}
{{- $pods := include (print .Template.BasePath "/statefulset.yaml") . -}}
{{ include "kvnode.name" . }}-update-{{ .Release.Revision }}-{{ print $pods (include "kvnode.updateSpec" .) | sha256sum | trunc 10 }}
{{- end }}
