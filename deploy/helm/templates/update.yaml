{{- $name := include "kvnode.name" . }}
# Each revision runs update.py. It is not a hook, because `helm --wait` would run that only once all pods are ready, and
# an update could then not repair one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvnode.updateJob" . }}
  labels:
    app.kubernetes.io/name: {{ $name }}-update
  annotations:
    argocd.argoproj.io/sync-options: Force=true,Replace=true # After a rollback, a finished Job may have this name.
spec:
{{- block "kvnode.updateSpec" . }}
{{- $name := include "kvnode.name" . }}
{{- $restore := .Values.restore | default dict }}
{{- $archive := $restore.name | empty | ternary dict .Values.archive }}
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}} # Another attempt would not help.
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}-update
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-update
      restartPolicy: Never
      containers:
        - name: update
          {{- include "kvnode.container" . | nindent 10 }}
          command:
            - python
            - -uc
            - |
              {{- .Files.Get "update.py" | nindent 14 }}
          env:
            {{- if .Values.namespace }}
            - name: REPLICAS
              valueFrom:
                secretKeyRef: {name: kvnode, key: replicas}
            {{- else }}
            - {name: NAME, value: {{ $name }}}
            - name: JOB
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/job-name']
            - {name: RELEASE, value: {{ include "kvnode.release" . | quote }}}
            {{- include "kvnode.archiveVariables" $archive | indent 12 }}
            {{- end }}
            {{- include "kvnode.settings" . | indent 12 }}
          {{- with $archive.secret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- $memory := .Values.namespace | empty | ternary "256Mi" "128Mi" }}
          {{- if $restore.name }}
          {{- $memory = include "kvnode.memory" . }}
          {{- end }}
          resources:
            requests: {cpu: 10m, memory: {{ $memory }}}
            limits: {memory: {{ $memory }}}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $archive.claim }}
            - {name: archive, mountPath: /mnt/archive, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- with $archive.claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-update
  annotations:
    kvnode/job: {{ include "kvnode.updateJob" . }} # An earlier job stops when it sees this.
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-update
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ $name }}], verbs: [get, update]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: [{{ include "kvnode.podNames" . }}]
    verbs: [create]
  {{- if not .Values.namespace }}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ include "kvnode.podNames" . }}], verbs: [delete]}
  - {apiGroups: [""], resources: [serviceaccounts], resourceNames: [{{ $name }}-update], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]} # Kubernetes cannot limit this verb to names.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-folders, {{ $name }}-members, {{ $name }}-archive]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Values.existingSecret | default $name | quote }}]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-update
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-update}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-update, namespace: {{ quote .Release.Namespace }}}
