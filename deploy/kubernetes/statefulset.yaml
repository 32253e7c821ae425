apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/name: kvnode
spec:
  serviceName: members
  replicas: 3 # The members of a cluster are fixed, so do not scale this.
  podManagementPolicy: Parallel # A new cluster elects a leader only after all members have started.
  # A new pod has a new IP address, so let DNS caches expire before an update stops the next one. Some Kubernetes
  # releases ignore this with the Parallel policy.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvnode
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # They would add variables such as KVNODE_PORT.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvnode
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: kvnode
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # The default would make the log group-writable at every start.
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: kvnode
          image: kvnode
          env:
            - name: KVNODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - {name: KVNODE_CONFIG, value: /etc/kvnode/$(KVNODE_ID).toml}
            - {name: KVNODE_TLS_CERT_FILE, value: /etc/kvnode/$(KVNODE_ID).crt}
            - {name: KVNODE_TLS_KEY_FILE, value: /etc/kvnode/$(KVNODE_ID).key}
            - {name: KVNODE_MAXMEMORY, value: 1GiB}
            - {name: KVNODE_REPORT_AS_MASTER, value: "true"} # The Service also sends clients to followers.
          resources:
            # Memory is twice maxmemory, plus 1 GiB. There is no CPU limit, because throttling delays heartbeats.
            requests: {cpu: "1", memory: 3Gi}
            limits: {memory: 3Gi}
          ports:
            - {name: client, containerPort: 3000}
            - {name: peer, containerPort: 13000}
            - {name: http, containerPort: 8080}
          # /healthz also answers while the node loads its log, so a long start needs no longer limit.
          startupProbe:
            httpGet: {scheme: HTTPS, port: http, path: /healthz}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {scheme: HTTPS, port: http, path: /healthz}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # An election ends before three probes have failed, so it removes no pod from the Service.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: http, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep: {seconds: 5} # Keep accepting clients until the Service has stopped sending new ones.
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/kvnode, readOnly: true} # A subPath would not follow a changed Secret.
            - {name: data, mountPath: /var/lib/kvnode}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          secret:
            secretName: kvnode
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 11Gi # Ten times maxmemory, plus 1 GiB.
