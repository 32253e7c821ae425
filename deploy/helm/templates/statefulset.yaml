{{- $name := include "kvnode.name" . }}
{{- $port := include "kvnode.port" . | int }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: {{ $name }}
spec:
  serviceName: {{ include "kvnode.headless" . }}
  # Safety: Helm does not set `replicas`, because a pod may stop only after its member was removed.
  podManagementPolicy: Parallel # A new cluster elects a leader only after all members have started.
  updateStrategy:
    type: OnDelete # update.py replaces the pods.
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "kvnode") .Values.podAnnotations | toJson }}
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- if hasKey .Values "onePodPerWorker" | ternary .Values.onePodPerWorker .Values.namespace }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: {{ $name }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: {{ $name }}
            {{- if not .Values.namespace }}
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: {{ $name }}
            {{- end }}
      initContainers:
        # A restore keeps the node from starting, and works on the volume through this container.
        - name: hold
          {{- if .Values.namespace }}
          command: [sh, -c, "trap 'exit 1' TERM; while [ -e /etc/kvnode/hold ]; do sleep 1; done"]
          {{- else }}
          command: [sh, -c, "[ ! -e /etc/kvnode/hold ] || exec python -m kvnode.admin.kubernetes.delivery"]
          {{- end }}
          {{- include "kvnode.member" . | nindent 10 }}
      containers:
        - name: kvnode
          command: [kvnode, start]
          {{- include "kvnode.member" . | nindent 10 }}
          ports:
            - {name: client, containerPort: {{ $port }}}
            - {name: peer, containerPort: {{ add $port 10000 }}}
            - {name: sentinel, containerPort: {{ add $port 20000 }}}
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
            secretName: {{ $name }}{{ if not .Values.namespace }}-members{{ end }}
            defaultMode: 0440
        {{- if not .Values.namespace }}
        - name: password
          secret:
            secretName: {{ .Values.existingSecret | default $name | quote }}
            items: [{key: password, path: password}]
            defaultMode: 0440
        {{- end }}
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
            storage: {{ .Values.storage | default "8Gi" }}
