{{- $name := include "kvnode.name" . }}
{{- $port := include "kvnode.port" . | int }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # An update can replace a broken pod.
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  policyTypes: [Ingress, Egress]
  ingress:
    # The members reach each other. The kvnode tools in a pod also use the client port.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
        {{- if not .Values.namespace }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}-update
        {{- end }}
      ports: [{port: {{ $port }}}, {port: {{ add $port 10000 }}}]
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}-archive
      ports: [{port: {{ $port }}}]
    # Applications and monitoring.
    - from:
        - namespaceSelector:
            matchLabels:
              kvnode-client: "true"
        {{- if not .Values.namespace }}
        - podSelector: {}
        {{- end }}
      ports: [{port: {{ $port }}}, {port: 8080}, {port: {{ add $port 20000 }}}]
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
      ports: [{port: {{ $port }}}, {port: {{ add $port 10000 }}}]
    # DNS.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
{{- end }}
