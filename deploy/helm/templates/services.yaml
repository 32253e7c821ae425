# Gives each member its hostname.
apiVersion: v1
kind: Service
metadata:
  name: members
  labels:
    app.kubernetes.io/name: kvnode
spec:
  clusterIP: None
  publishNotReadyAddresses: true # No member becomes ready before it has reached the others.
  selector:
    app.kubernetes.io/name: kvnode
  ports:
    - {name: client, port: 3000, targetPort: client}
    - {name: sentinel, port: 23000, targetPort: sentinel}
    - {name: peer, port: 13000, targetPort: peer}
    - {name: http, port: 8080, targetPort: http}
---
# Sends clients to any ready member. Every member accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/name: kvnode
spec:
  selector:
    app.kubernetes.io/name: kvnode
  ports:
    - {name: client, port: 3000, targetPort: client}
    - {name: sentinel, port: 23000, targetPort: sentinel}
