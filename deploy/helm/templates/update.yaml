# Each revision runs update.py. It is not a hook, because `helm --wait` would run that only once all pods are ready, and
# an update could then not repair one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvnode.updateJob" . }}
  labels:
    app.kubernetes.io/name: kvnode-update
  annotations:
    argocd.argoproj.io/sync-options: Force=true,Replace=true # After a rollback, a finished Job may have this name.
spec:
{{- block "kvnode.updateSpec" . }}
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}} # A setting is invalid.
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvnode-update
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      serviceAccountName: kvnode-update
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
            - name: REPLICAS
              valueFrom:
                secretKeyRef: {name: kvnode, key: replicas}
            {{- include "kvnode.settings" . | indent 12 }}
          resources:
            requests: {cpu: 10m, memory: 128Mi}
            limits: {memory: 128Mi}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvnode-update
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvnode-update
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [kvnode], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [kvnode], verbs: [get, update]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: [{{ range until 15 }}kvnode-{{ . }}, {{ end }}] # A cluster has at most 15 members.
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvnode-update
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvnode-update}
subjects:
  - {kind: ServiceAccount, name: kvnode-update, namespace: {{ quote .Release.Namespace }}}
