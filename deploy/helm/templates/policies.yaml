apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvnode
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # An update can replace a broken pod.
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvnode
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: kvnode
  policyTypes: [Ingress, Egress]
  ingress:
    # The members reach each other. The kvnode tools in a pod also use the client port.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvnode
      ports: [{port: 3000}, {port: 13000}]
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvnode-archive
      ports: [{port: 3000}]
    # Applications and monitoring.
    - from:
        - namespaceSelector:
            matchLabels:
              kvnode-client: "true"
      ports: [{port: 3000}, {port: 8080}, {port: 23000}]
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvnode
      ports: [{port: 3000}, {port: 13000}]
    # DNS.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
{{- end }}
