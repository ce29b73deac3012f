# Everything that can be set.
image: {repository: registry.example/weir, tag: 1.2.3, pullSecrets: [{name: registry}]}
checkpointDir: s3://weir/checkpoints
tls: {secretName: own-certificates}
serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::1:role/weir"}}
s3: {endpoint: "https://minio.example:9000", region: lab}
jobDefaults: {execution.checkpointing.savepoint-dir: /shared/savepoints}
volumes: [{name: shared, persistentVolumeClaim: {claimName: shared}}]
volumeMounts: [{name: shared, mountPath: /shared}]
standby: {site: east, dir: s3://weir-standby/prod, secretName: standby, endpoint: "https://minio:9000"}
allowPython: true
residency: ["*.eu.corp.example", "s3://weir-*@minio:9000", kind=python]
clusterDomain: corp.example
controller: {enabled: true, tokenSecretName: controller-token, nodeSelector: {pool: control}}
coordinators:
  replicas: 5
  storage: {size: 20Gi, className: fast}
  extraArgs: [--lease, 5 s]
  nodeSelector: {pool: control}
  tolerations: [{key: control, operator: Exists}]
  priorityClassName: high
workers:
  autoscaling: {enabled: true, maxReplicas: 12}
  podAnnotations: {team: data}
  slots: 16
  storage: {size: 500Gi, className: local}
  drainSeconds: 300
  surge: 25%
  extraArgs: [--memory, 16GiB]
  extraEnv: [{name: TZ, value: UTC}]
networkPolicy: {clients: [{namespaceSelector: {matchLabels: {team: data}}}]}
ipFamily: IPv6
lineage: {url: "http://marquez:5000", namespace: production}
traces: {endpoint: "http://collector:4317"}
