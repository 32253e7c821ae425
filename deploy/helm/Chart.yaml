# docs/guide/DEPLOYMENT.md has the commands, and docs/reference/CONTAINERS.md the details.
apiVersion: v2
name: kvnode
description: A Redis-compatible key-value store, replicated with Raft
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.30.0-0"
