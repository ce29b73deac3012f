# One coordinator and one worker on a cluster for tests, without TLS.
checkpointDir: s3://weir/checkpoints
tls: {enabled: false}
coordinators: {replicas: 1, antiAffinity: preferred}
controller: {enabled: true}
workers: {replicas: 1, surge: 1}
