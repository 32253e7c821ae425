{{- $name := include "kvnode.name" . }}
{{- $port := include "kvnode.port" . | int }}
# Gives each member its hostname.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvnode.headless" . }}
  labels:
    app.kubernetes.io/name: {{ $name }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # No member becomes ready before it has reached the others.
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: client, port: {{ $port }}, targetPort: client}
    - {name: sentinel, port: {{ add $port 20000 }}, targetPort: sentinel}
    - {name: peer, port: {{ add $port 10000 }}, targetPort: peer}
    - {name: http, port: 8080, targetPort: http}
---
# Sends clients to any ready member. Every member accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: {{ $name }}
spec:
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: client, port: {{ $port }}, targetPort: client}
    - {name: sentinel, port: {{ add $port 20000 }}, targetPort: sentinel}
