# docs/guide/DEPLOYMENT.md has the commands.
image: "" # Required. Build it from deploy/docker.

# The number of members. Without this value, a new cluster gets three, and an existing one keeps its number.
# replicas: 5

# A Secret with the key `password`, for the default user. Without it, the Secret RELEASE-kvnode is generated.
existingSecret: ""
tls: false # Require TLS from clients, for whom it is otherwise optional. The members always use mutual TLS.

memory: "" # Each pod's request and limit. The default, 1Gi, holds 256 MiB of data; see docs/guide/THREE_MACHINES.md.
cpu: "" # Each pod's request, by default 250m. There is no limit, because throttling delays heartbeats.
storage: "" # Each volume's size, by default 8Gi. Kubernetes refuses a later change of it and of storageClass.
storageClass: "" # Empty for the default class.

# The nodes' settings. A change restarts the pods one at a time.
settings:
  report_as_master: true # The Service also sends clients to followers.

# A new pod has a new IP address, so an update lets DNS caches expire before it stops the next one.
minReadySeconds: 30
# The members prefer different workers. In production, require that, or one worker's failure could stop the cluster.
# onePodPerWorker: true
networkPolicy: true # Admit only clients from this namespace, and from those with the label kvnode-client=true.

archive:
  location: "" # Such as s3://bucket/prod. It turns the archiver on.
  keep: "" # Delete history that is older than this, such as 14d.
  interval: "" # Upload this often, by default 1s.
  replicas: 0 # At least 1 if there is a location. With 2, archiving continues while a failed worker's pod is replaced.
  memory: 768Mi
  # These name existing objects.
  secret: "" # Its keys become variables, such as AWS_SECRET_ACCESS_KEY.
  serviceAccount: default # For a cloud's workload identity, which may also need podLabels.
  claim: "" # It is mounted at /mnt/archive, for a location in that directory.
  podLabels: {}

# Replaces all data. Each name runs only once.
restore:
  name: ""
  arguments: "" # Those of `kvnode restore`. The default is archive.location.
  discardWrites: false # Also replace a cluster that is serving, and lose its writes that the source lacks.

imagePullSecrets: []
nodeSelector: {}
tolerations: []
podAnnotations: {}

# Only `kvnode kubernetes init` sets this, for a cluster whose folders you keep; see docs/reference/CONTAINERS.md.
namespace: ""
