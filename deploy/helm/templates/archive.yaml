{{- $name := include "kvnode.name" . }}
{{- with .Values.archive }}
{{- if or .replicas .location }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archive
  labels:
    app.kubernetes.io/name: {{ $name }}-archive
spec:
  replicas: {{ .replicas | default 1 }}
  # An archiver with wrong credentials exits within this time, so it does not replace one that works.
  minReadySeconds: {{ $.Values.minReadySeconds }}
  {{- if .claim }}
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1} # The volume may attach to only one worker.
  {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-archive
  template:
    metadata:
      labels: {{ merge (dict "app.kubernetes.io/name" (print $name "-archive")) .podLabels | toJson }}
    spec:
      {{- include "kvnode.pod" $ | nindent 6 }}
      serviceAccountName: {{ quote .serviceAccount }}
      automountServiceAccountToken: false # A cloud's workload identity has its own token.
      containers:
        - name: archive
          {{- include "kvnode.container" $ | nindent 10 }}
          command: [sh, /opt/kvnode/archive.sh]
          env:
            - {name: KVCLIENT_NODES, value: "{{ $name }}.{{ $.Release.Namespace }}.svc:{{ include "kvnode.port" $ }}"}
            {{- include "kvnode.archiveVariables" . | indent 12 }}
          {{- with .secret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources:
            requests: {cpu: 100m, memory: {{ .memory }}}
            limits: {memory: {{ .memory }}}
          volumeMounts:
            - {name: config, mountPath: /etc/kvnode, readOnly: true}
            {{- if .claim }}
            - {name: archive, mountPath: /mnt/archive}
            {{- end }}
      volumes:
        - name: config
          secret:
            secretName: {{ $name }}-archive # The job or `kvnode kubernetes push` writes it.
            defaultMode: 0440
        {{- with .claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- end }}
{{- end }}
