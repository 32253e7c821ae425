{{/* The settings as variables. Without toJson, a large number would get an exponent. */}}
{{- define "kvnode.settings" }}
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
  {{- include "kvnode.settings" . | indent 2 }}
resources:
  requests: {cpu: {{ quote .Values.cpu }}, memory: {{ .Values.memory }}}
  limits: {memory: {{ .Values.memory }}}
volumeMounts:
  - {name: config, mountPath: /etc/kvnode, readOnly: true} # A subPath would not follow a changed Secret.
  - {name: data, mountPath: /var/lib/kvnode}
  - {name: tmp, mountPath: /tmp}
{{- end }}

{{/* A Job runs once and cannot change. Under `helm template` the revision is always 1, so the name also has a hash. */}}
{{- define "kvnode.updateJob" -}}
{{- $pods := include (print .Template.BasePath "/statefulset.yaml") . -}}
kvnode-update-{{ .Release.Revision }}-{{ print $pods (include "kvnode.updateSpec" .) | sha256sum | trunc 10 }}
{{- end }}
