# Prepares the StatefulSet of 0.4.0 for `helm install --take-ownership`. See docs/reference/CONTAINERS.md.
- {op: test, path: /spec/updateStrategy/type, value: RollingUpdate} # A second run fails here, and changes nothing.
- {op: replace, path: /spec/updateStrategy, value: {type: OnDelete}}
- {op: remove, path: /spec/template/spec/containers/0/env} # KVNODE_ID would keep a pod from getting a new member id.
