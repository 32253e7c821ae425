# docs/operate/DEPLOYMENT.md has the commands that write kvnode-cluster/ and apply these files.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kvnode # The members' hostnames contain it.
resources:
  - services.yaml
  - statefulset.yaml
  - policies.yaml
images:
  - name: kvnode
    newName: registry.example.com/kvnode
    newTag: 0.5.0
# The CA's key and the admin password stay out of Kubernetes.
secretGenerator:
  - name: kvnode
    options:
      disableNameSuffixHash: true # The nodes reload a changed Secret, so it need not restart them.
    files:
      - kvnode-cluster/operator/ca.crt
      - kvnode-cluster/operator/users.acl
      - kvnode-0.toml=kvnode-cluster/node-kvnode-0/kvnode.toml
      - kvnode-0.crt=kvnode-cluster/node-kvnode-0/node.crt
      - kvnode-0.key=kvnode-cluster/node-kvnode-0/node.key
      - kvnode-1.toml=kvnode-cluster/node-kvnode-1/kvnode.toml
      - kvnode-1.crt=kvnode-cluster/node-kvnode-1/node.crt
      - kvnode-1.key=kvnode-cluster/node-kvnode-1/node.key
      - kvnode-2.toml=kvnode-cluster/node-kvnode-2/kvnode.toml
      - kvnode-2.crt=kvnode-cluster/node-kvnode-2/node.crt
      - kvnode-2.key=kvnode-cluster/node-kvnode-2/node.key
