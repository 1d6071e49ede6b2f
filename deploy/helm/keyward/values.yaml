# docs/operate/kubernetes.md explains these values.

# Required: the Region's name, such as eu-west-1. It cannot be changed later.
region: ""
# The account of the first operator and of the backup job.
account: "111122223333"
# The number of nodes. Raising it later needs invitations. Before you lower it, remove the nodes from the Region.
replicas: 3
# Confirms that you have removed them, such as 5-to-3.
scaleDown: ""

# Required: the public part of a recovery key (--set-file recoveryKey=recovery.key.pub). It is read when the Region is founded.
recoveryKey: ""
# true: found the Region without one. Its backups are then lost together with the nodes' volumes.
withoutRecoveryKey: false
# true: found the Region although no store outside the cluster gets each change. Otherwise set backup.s3, or
# backup.volume.existingClaim.
keysMayBeLost: false

image:
  repository: keyward
  tag: ""               # default: the chart's appVersion
  digest: ""            # sha256:..., instead of the tag
  pullPolicy: IfNotPresent
  pullSecrets: []       # names of Secrets

bootstrap:
  # Whether the nodes may found a Region. `helm install` tells them to, unless existingSecret is set. Changing this
  # restarts no pod.
  found: true
  # A Secret with bootstrap.secret, operator.pub and backup.pub, as `keyward cluster prepare` writes them.
  # Default: the chart generates them and their private keys, which needs `helm install` and not `helm template`.
  existingSecret: ""
  # A Secret with an invitation under the name of each pod that waits for one. Default: NAME-invitations. It need not exist.
  invitationSecret: ""

# By default the nodes unlock each other, so that one volume opens nothing. That needs several replicas, and a
# recoveryKey. These values are read at a node's first start.
root:
  # A Secret with the key `passphrase`, from which each node derives its root instead.
  passphraseSecret: ""
  # true: each node's root is a file on its volume, so whoever has one volume has every key.
  file: false

# `preferred`: keys are in locked memory if the container's limit allows it. `required`: otherwise a node does not start.
lockedMemory: preferred

# The one address of the Region.
service:
  type: ClusterIP
  awsPort: 443
  grpcPort: 7100
  kmipPort: null        # such as 5696; default: KMIP is not served
  annotations: {}
clusterDomain: cluster.local
# Further host names and addresses for the nodes' certificates, such as that of a load balancer.
names: []
# A Secret of type kubernetes.io/tls for the AWS port. Default: the node's certificate, from the Region's authority.
certificateSecret: ""

# How long a stopping node goes on serving after it has turned unready.
drainSeconds: 10
# Any setting of keyward.toml, such as {audit: {keep_days: 90}}. These override the chart's own.
# To fetch the keys of OpenID Connect issuers: {web_identity: {allowed_addresses: [public]}}.
settings: {}

storage:
  size: 20Gi
  className: ""         # default: the cluster's
  directory: ""         # the directory of each volume that its node uses; default: the whole volume
# With a size, each node keeps its audit trail on a second volume. Choose this at the installation.
auditStorage:
  size: ""
  className: ""

backup:
  enabled: true
  # A Deployment stores each change. A Region that is founded with this and a recoveryKey has the backup rule: it uses a new
  # key only once that is stored. Before you switch this off, run `keyward backup rule lift --keys-may-be-lost`.
  follow: true
  schedule: "0 * * * *"
  # null: the default of `keyward backup run`.
  keepSnapshots: null
  keepSnapshotDays: null
  keepAuditDays: null
  # A Secret with backup.key. Required with bootstrap.existingSecret, and may be the same one.
  keySecret: ""
  # The store is a volume, unless s3.url is set.
  volume:
    existingClaim: ""
    size: 50Gi
    className: ""
  s3:
    url: ""             # s3://BUCKET/PREFIX
    endpoint: ""        # such as https://s3.eu-west-1.amazonaws.com
    region: us-east-1
    credentialsSecret: "" # a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    caSecret: ""        # a Secret with ca.crt; default: the public authorities
    allowHttp: false
    virtualHosted: false
    sse: ""             # AES256 or aws:kms, if the policy of the bucket demands the header
    sseKey: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# With keySecret, no node runs, and a Job restores a snapshot from the backup store to the volume of the first pod.
restore:
  keySecret: ""
  keyFiles: [recovery.key] # the Secret's keys with the recovery key, or with its shares
  caFile: ""            # the Secret's key with the Region's CA file, if the recovery key is not pinned
  snapshot: ""          # a name from `keyward backup list`; default: the newest
  directory: ""         # a new directory of that volume, so that its data stays; default: storage.directory
  merge: ""             # pods whose old data is merged, separated by spaces: POD, or POD/DIRECTORY

# true: each node that starts issues a new certificate for the first operator's key. Set it back once you have claimed one.
recoverOperator: false

# Objects for the Prometheus Operator.
monitoring:
  serviceMonitor: false
  rules: ""             # --set-file monitoring.rules=deploy/prometheus/alerts.yml
  labels: {}            # those by which your Prometheus selects the objects

# The account of all pods. They get no token for the API server.
serviceAccount:
  create: false
  name: ""              # default: NAME if the chart creates it, and otherwise the namespace's default
  annotations: {}

resources:
  requests: {cpu: 500m, memory: 512Mi}
# `required`: two nodes never share a machine, so a pod stays Pending if there are too few.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# For the nodes and the restore, such as for the PIN of a PKCS#11 root.
extraVolumes: []
extraVolumeMounts: []
