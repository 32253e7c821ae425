# No name depends on the release, so a release of any name finds the namespace's volumes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/name: kvnode
spec:
  serviceName: members
  # Safety: `replicas` and the Secret belong to `kvnode kubernetes`, so that no rollback can change the members.
  podManagementPolicy: Parallel # A new cluster elects a leader only after all members have started.
  updateStrategy:
    type: OnDelete # update.py replaces the pods.
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvnode
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- if .Values.onePodPerWorker }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvnode
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: kvnode
      initContainers:
        # `kvnode kubernetes restore` keeps the node from starting, and works on the volume through this container.
        - name: hold
          command: [sh, -c, "trap 'exit 1' TERM; while [ -e /etc/kvnode/hold ]; do sleep 1; done"]
          {{- include "kvnode.member" . | nindent 10 }}
      containers:
        - name: kvnode
          {{- include "kvnode.member" . | nindent 10 }}
          ports:
            - {name: client, containerPort: 3000}
            - {name: peer, containerPort: 13000}
            - {name: sentinel, containerPort: 23000}
            - {name: http, containerPort: 8080}
          # /healthz also answers while the node loads its log, so a long start needs no longer limit.
          startupProbe:
            {{- include "kvnode.probe" (list .Values "/healthz") | nindent 12 }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            {{- include "kvnode.probe" (list .Values "/healthz") | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # An election ends before three probes have failed, so it removes no pod from the Service.
          readinessProbe:
            {{- include "kvnode.probe" (list .Values "/readyz") | nindent 12 }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep: {seconds: 5} # Keep accepting clients until the Service has stopped sending new ones.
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
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage }}
