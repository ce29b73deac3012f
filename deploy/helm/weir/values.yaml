# Everything that can be set. values.schema.json refuses what is misspelt. To be given: `checkpointDir`, and `tls`.

image:
  repository: weir
  # Default: the version of the chart's program.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []          # [{name: ...}]

# Directory or bucket that all pods reach, like s3://bucket/checkpoints: jobs go on from there. A directory needs `volumes`.
checkpointDir: ""

# Certificates of the pods, made by cert-manager or by you. One Secret (tls.crt, tls.key, ca.crt) serves all pods; README.md says
# for which names.
tls:
  enabled: true
  secretName: ""
  certManager:
    issuerRef: {}          # {name: ..., kind: Issuer}; makes the Secret

s3:
  # Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Not needed where the service account stands for them.
  secretName: ""
  # A server other than Amazon's, for the jobs that name none. Buckets are then addressed by path.
  endpoint: ""             # https://minio.example:9000
  region: ""

# The bucket to which named jobs are copied for a second site (docs/operating/standby.md). Both sites name the same one.
standby:
  site: ""                 # the name of this one, like east
  dir: ""                  # s3://weir-standby/prod
  # As under `s3`. Without a Secret, the coordinators use their own credentials.
  secretName: ""
  endpoint: ""
  region: ""
  config: {}               # {s3.sse.type: sse-s3}

# Configuration for the jobs that do not set it. A change applies to later submissions, and to the next start of a named job.
jobDefaults: {}            # {execution.checkpointing.interval: 30 s}

# Whether jobs may have functions in Python, which can run any program in the pods. Needs the image's target `full`.
allowPython: false

# The only endpoints and buckets that jobs may reach, that of `checkpointDir` among them. Empty allows all.
residency: []              # ["kafka:9092", "s3://weir-state@s3.eu-west-1.amazonaws.com"]

# Where the leader sends OpenLineage events and OTLP spans. Keys and further variables go into coordinators.extraEnv.
lineage:
  url: ""                  # http://marquez:5000
  namespace: ""            # of the jobs; default: weir
traces:
  endpoint: ""             # http://collector:4318, or :4317 for gRPC

# More volumes for coordinators and workers.
volumes: []                # [{name: shared, persistentVolumeClaim: {claimName: weir-shared}}]
volumeMounts: []           # [{name: shared, mountPath: /shared}]
# Refuses a checkpointDir outside of them. Turn it off if a post-renderer or webhook mounts that.
checkVolumes: true

# Secrets that jobs may use, each key as ${file:/run/secrets/jobs/KEY}.
jobSecrets: []             # [{name: kafka-passwords}]

# Directories of the pods in which jobs may read and write files. Buckets are always allowed.
jobFiles: []               # [/tmp]

# Names by which browsers reach the web UI, besides those of the service and localhost: that of an ingress.
webHosts: []

clusterDomain: cluster.local

serviceAccount:
  name: ""                 # an account that exists; default: the chart makes one
  annotations: {}          # eks.amazonaws.com/role-arn: ...

# Three go on without one of them, five without two.
coordinators:
  replicas: 3
  # Never two on one machine. `preferred` lets them start on fewer machines.
  antiAffinity: required
  # After a change of the size, the chart's notes have the commands that enlarge the volumes.
  storage:
    size: 10Gi
    className: ""          # default: that of the cluster
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}
  extraArgs: []            # [--lease, 5 s]
  extraEnv: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

workers:
  # null leaves the number to `kubectl scale`, or to an autoscaler of yours.
  replicas: 3
  # The controller sets the number to what the jobs need, with a spare. `replicas` is then ignored.
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    # How long a worker must have been surplus before it is drained and removed. Demand dips during upgrades and elections,
    # so keep it at some minutes.
    scaleDownSeconds: 300
  # Subtasks of each operator that one worker can run.
  slots: 4
  # Half of the limit is for state and what else grows; what is more goes to the disk.
  resources:
    requests: {cpu: "2", memory: 4Gi}
    limits: {memory: 4Gi}
  # For state beyond memory and copies of checkpoints; a worker may lose it. Without a class it is on the disk of the machine, and
  # a worker that needs more is evicted.
  storage:
    size: 50Gi
    className: ""
  # How long the tasks of a worker that is asked to end may take to move. The pod gets half a minute more.
  drainSeconds: 90
  # How many new workers start before old ones end. With all of them, a job moves once in an upgrade, to a new worker; with less
  # it takes less room.
  surge: 100%
  extraArgs: []
  extraEnv: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Runs the WeirJobs of this namespace. Whoever may create one may run jobs.
controller:
  enabled: false
  # It takes rights beyond the namespace. Without them, have files/weirjob.yaml applied for you.
  installCRD: true
  # Secret with the key `token`, for a cluster with tokens and without TLS. It needs the role admin to scale workers.
  tokenSecretName: ""
  resources:
    requests: {cpu: 20m, memory: 128Mi}
    limits: {memory: 256Mi}
  extraArgs: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Who may connect to coordinators and to metrics. Workers let in all who show a certificate; without TLS, the pods of this release.
# What workers may reach is up to your jobs, and not limited.
networkPolicy:
  enabled: true
  clients: [{podSelector: {}}]         # all pods of the namespace
  monitoring: [{namespaceSelector: {}}]

# For the Prometheus operator.
monitoring:
  serviceMonitor: false
  alerts: false
  dashboard: false         # a ConfigMap that Grafana's sidecar loads
  labels: {}               # of these objects: {release: kube-prometheus-stack}

ipFamily: IPv4
