# See docs/operations/kubernetes.md. Every value whose name ends in "Secret" names an existing Secret in the release's namespace.

# The number of nodes: 1, 3 or 5, or up to 50 with a replication factor. A release with a second archive may have 0.
replicas: 3
# The number of nodes that have each shard: all, 3 or 5. With 3 or 5, more nodes add capacity. See docs/operations/scaling.md.
# A cluster that already runs also needs `duramenctl cluster set-replicas`.
replicationFactor: all
# Confirms that you have removed the last pods' nodes with `duramenctl cluster remove`. Set it only for the upgrade that lowers `replicas`.
confirmScaleDown: false

image:
  # Required. Build deploy/docker/Dockerfile, and push the image to your own registry.
  repository: ""
  # The default is the chart's appVersion. To pin a digest, write TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecret: ""

archive:
  # Required, with a separate prefix for each release: s3://bucket/prefix?region=eu-west-1
  url: ""
  # Its keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. They should not allow deletion.
  credentialsSecret: ""
  # For an S3 store with a private certificate authority. Key: ca.crt.
  caSecret: ""
  # The branch in use, if you named it yourself with `--new-branch`. Verification and later restores start from it (DURAMEN_BRANCH).
  restoredBranch: ""
  # Encrypts a new archive with a key file. An existing plain archive must be moved instead. Key: archive.key.
  keySecret: ""
  # Encrypts it with this AWS KMS key instead. Aliases are rejected.
  kmsKeyArn: ""
  # Or with the key that this command prints. Your image must contain the program. See docs/operations/key-commands.md.
  keyCommand: ""
  # After the first start, the key id that `duramen-archiver key list` prints. Nodes and jobs then reject a substituted archive.
  keyId: ""
  # Accepts an encrypted archive that has neither a second key nor a recovery file. Otherwise the nodes are degraded.
  singleKey: false

tls:
  # Enables TLS and tokens on the client port and the admin port. Keys: tls.crt, tls.key.
  serverSecret: ""
  # Enables mutual TLS between the nodes. The certificate must have the DNS name duramen-peer. Keys: tls.crt, tls.key, ca.crt.
  peerSecret: ""
  # Enables client certificates from these CAs. See docs/operations/client-certificates.md. Key: ca.crt.
  clientCaSecret: ""
# Enables tokens, with the same bootstrap token on all nodes. Without it, each node generates its own. Key: token.
bootstrapTokenSecret: ""
# Allows an installation without the TLS Secrets. Anyone who can reach the pods may then have full access.
allowInsecure: false

# Further node settings, by section, such as {limits: {streams: 1000000}}. See docs/reference/configuration.md.
settings: {}

# Kubernetes doesn't allow these three values to change in an upgrade.
storage:
  size: 50Gi
  # The default is the Kubernetes cluster's default class. It should have volumeBindingMode: WaitForFirstConsumer.
  className: ""
  # The prefix of the volume claims' names. A new prefix gives the nodes empty volumes, and keeps the old ones.
  name: data

# There is no CPU limit, because throttling can make a leader look dead.
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

# How a cluster's pods are placed. A pod stays Pending if the rule can't be met.
#   zones:    on separate machines, evenly over at least three zones
#   machines: on separate machines, and in separate zones if possible
#   none:     anywhere, for evaluation only
spread: zones
# The pod label from which each node takes its node.zone. Kubernetes 1.35 copies topology.kubernetes.io/zone from a machine to its pods.
zoneLabel: ""
# It must exceed twice the setting shutdown.timeout (30 s) by more than 5 s.
terminationGracePeriodSeconds: 90

# The Service for clients. It doesn't expose the admin port or the peer port.
service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local
# Use "[::]" if pods have IPv6 addresses.
listenAddress: 0.0.0.0

kafka:
  # Serves the Kafka protocol on port 9092, for clients in the Kubernetes cluster. See docs/develop/kafka.md.
  enabled: false
  # If set, each pod also gets a LoadBalancer Service for outside clients, and advertises POD.DOMAIN:9094 to them. Those names must resolve
  # to the load balancers, and the server certificate must cover them.
  externalDomain: ""
  # For those Services. Most providers create a public load balancer unless an annotation asks for an internal one.
  externalAnnotations: {}

# For the service account of the nodes, verification, drills and `restore`, such as eks.amazonaws.com/role-arn.
serviceAccountAnnotations: {}

# All schedules are in UTC.
verification:
  enabled: true
  # Verifies new objects. An alert fires after eight days without a verification.
  schedule: "17 2 * * 1"
  # Reads the whole archive again. The object store may charge for that.
  allSchedule: "17 4 1 * *"

# Restores the archive and compares the result with it. See docs/operations/drills.md.
drill:
  enabled: false
  # An alert fires if no drill has passed for 15 days.
  schedule: "17 2 * * 3"
  # The size of a temporary volume of storage.className. It must hold all untrimmed records, and 1 GiB more.
  scratchSize: 50Gi

# Rehearses a cluster restore, and compares a sample of the records. It works at any size, but doesn't count as a passed drill.
sampleDrill:
  enabled: false
  schedule: "17 5 * * *"
  # The most bytes of records that one run compares.
  size: 1GiB

# Permanently deletes archived data that no restore within the window needs. See docs/operations/retention.md.
expiry:
  enabled: false
  # The retention window. It also sets the nodes' archive.recovery_window.
  windowDays: 30
  # Merges small objects, which release 0.3.0 can't read. Without `enabled`, the job sets no window. See docs/operations/maintenance.md.
  merge: false
  # Extends the locks of a bucket with Object Lock. It also enables the job.
  extendLocks: false
  # Keep it daily, because one run advances the retention horizon by at most two days.
  schedule: "43 3 * * *"
  # Expiry has its own credentials and service account, because only expiry may delete objects.
  credentialsSecret: ""
  serviceAccountAnnotations: {}

# Makes `archive` a second archive, which follows copy.source. The jobs above then run on the copy. See docs/operations/second-archive.md.
copy:
  enabled: false
  # The first archive, such as s3://bucket/prefix?profile=source
  source: ""
  # Its keys become files in /etc/duramen/source. The key `config` is an AWS configuration file with the source's profile.
  sourceSecret: ""
  # The key of an encrypted source, such as file:/etc/duramen/source/archive.key or aws-kms:ARN.
  sourceKey: ""
  # The name under which the source's nodes show this copy. It needs the permission to create objects under verdicts/copies/ there.
  report: ""
  # The service has its own credentials for the copy and its own service account, because it writes objects that nodes may not.
  credentialsSecret: ""
  serviceAccountAnnotations: {}
  # The default is jobResources.
  resources: {}

# Table followers by name, each with its own pod and volume. See docs/operations/table-service.md.
tables: {}
#  users:
#    stream: users
#    tenant: default
#    tokenSecret: users-token      # Key: token.
#    certificateSecret: ""         # A client certificate. Keys: tls.crt, tls.key.
#    caSecret: duramen-server-tls  # The CA of the server certificate. Key: ca.crt.
#    schema: ""                    # The text of a schema file.
#    maxLag: 60s
#    replicas: 1
#    size: 10Gi
#    resources: {}                 # The default is jobResources.
#    extraContainers: []           # Your readers, which mount the volume "table".

# Mirrors of Kafka clusters, each with its own Deployment. See docs/operations/mirror-service.md.
mirrors: {}
#  prod:
#    config: ""                     # The text of the mirror's configuration file.
#    env: []                        # Further variables, such as HTTPS_PROXY, AWS keys or a secret for `env:NAME`.
#    kafkaSecret: ""                # Its keys become files in /etc/duramen/kafka.
#    tenant: default
#    tokenSecret: mirror-token      # Key: token.
#    certificateSecret: ""          # A client certificate for Duramen. Keys: tls.crt, tls.key.
#    caSecret: duramen-server-tls   # The CA of Duramen's server certificate. Key: ca.crt.
#    serviceAccountAnnotations: {}  # For the role of MSK IAM.
#    replicas: 1
#    resources: {}                  # The default is jobResources.

# The Job that restores the cluster, which is not part of the release. See docs/operations/kubernetes.md.
clusterRestore:
  # The options of `duramen-restore cluster`, such as {--latest,--confirm=main}. Set them only for `helm template`.
  args: []
  # The Job has its own credentials and service account, because they can stop and rewind the cluster.
  credentialsSecret: ""
  serviceAccountAnnotations: {}

# For `salvage` and `hydrate`, which write a data directory.
restore:
  # If set, the release runs `duramen-restore` with these arguments instead of the nodes. The first node's volume is at /var/lib/duramen.
  args: []
  # Existing volume claims to mount read-only at /old/NAME, for `salvage`.
  oldClaims: []

# For verification, drills, expiry and restores.
jobResources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 2Gi }

# The remaining values apply to all pods, including those of the jobs. Table followers and mirrors get no extraEnv, which may hold credentials.
extraEnv: []
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# If your platform assigns the IDs, as OpenShift does, set the first three fields to null.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
