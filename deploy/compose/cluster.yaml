# Weir as in production, on one machine: three coordinators and three workers, each with an address of its own and TLS between
# them, Kafka, Redis, an S3 server, Prometheus, and Grafana with a dashboard. deploy/README.md says how to use it.
name: weir-cluster

x-weir: &weir
  image: weir:${WEIR_TAG:-latest}
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
  environment: &environment
    WEIR_TLS_CERT: /run/secrets/tls/tls.crt
    WEIR_TLS_KEY: /run/secrets/tls/tls.key
    WEIR_TLS_CA: /run/secrets/tls/ca.crt
    # The name in the certificate of workers, which are reached by their addresses.
    WEIR_TLS_SERVER_NAME: weir
    AWS_ACCESS_KEY_ID: weir
    AWS_SECRET_ACCESS_KEY_FILE: /run/secrets/weir/s3-secret-key
  # Jobs may use the secrets directly below /run/secrets, and not this one.
  secrets:
    - {source: s3-secret-key, target: /run/secrets/weir/s3-secret-key}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

# Ready when it leads or follows the leader, or belongs to the cluster.
x-health: &health
  interval: 5s
  timeout: 3s
  retries: 24
  test:
    - CMD-SHELL
    - "printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' | openssl s_client -quiet -connect localhost:8081 2>/dev/null | grep -q '200 OK'"

x-coordinator: &coordinator
  <<: *weir
  mem_limit: 512m
  stop_grace_period: 30s
  healthcheck: *health
  depends_on:
    certificates: {condition: service_completed_successfully}
    s3: {condition: service_healthy}

x-worker: &worker
  <<: *weir
  # Others connect to the address at which it listens.
  entrypoint:
    - sh
    - -c
    - >-
      exec weir-entrypoint worker --coordinator coordinator-1:6123,coordinator-2:6123,coordinator-3:6123
      --listen "$$(hostname -i):6123" --http 0.0.0.0:8081 --data-dir /var/lib/weir/worker --slots 4
  mem_limit: 2g
  stop_grace_period: 30s
  healthcheck: *health
  # All of them: a new cluster begins when its coordinators have met.
  depends_on:
    certificates: {condition: service_completed_successfully}
    coordinator-1: {condition: service_healthy}
    coordinator-2: {condition: service_healthy}
    coordinator-3: {condition: service_healthy}

services:
  # Makes an authority, and one certificate for all. Those of other days are in the volume.
  certificates:
    <<: *weir
    entrypoint: [sh, /certificates]
    restart: "no"
    volumes: ["certificates:/var/lib/weir", "./certificates:/certificates:ro"]
    mem_limit: 64m

  coordinator-1:
    <<: *coordinator
    command:
      - coordinator
      - --id=1
      - &peers --peers=1=coordinator-1:6123,2=coordinator-2:6123,3=coordinator-3:6123
      - &listen --listen=0.0.0.0:6123
      - &http --http=0.0.0.0:8081
      - &data --data-dir=/var/lib/weir/coordinator
      - &checkpoints --checkpoint-dir=s3://weir/checkpoints
    volumes: ["coordinator-1:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  coordinator-2:
    <<: *coordinator
    command: [coordinator, --id=2, *peers, *listen, *http, *data, *checkpoints]
    volumes: ["coordinator-2:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  coordinator-3:
    <<: *coordinator
    command: [coordinator, --id=3, *peers, *listen, *http, *data, *checkpoints]
    volumes: ["coordinator-3:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  worker-1:
    <<: *worker
    volumes: ["worker-1:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  worker-2:
    <<: *worker
    volumes: ["worker-2:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  worker-3:
    <<: *worker
    volumes: ["worker-3:/var/lib/weir", "certificates:/run/secrets/tls:ro"]

  # Submits the truck-tracking job and shows how it goes: docker compose run --rm trucks
  trucks:
    <<: *weir
    profiles: [jobs]
    restart: "no"
    volumes: ["../../examples/truck-tracking:/jobs:ro", "certificates:/run/secrets/tls:ro"]
    mem_limit: 256m
    command:
      - run
      - /jobs/trucks.yaml
      - --coordinator=coordinator-1:6123,coordinator-2:6123,coordinator-3:6123
      - -p4
      - -Dspeedup=360
      - -Doutput=s3://weir/trucks
      - -Ds3.endpoint=http://s3:7070
      - -Ds3.path-style-access=true
      - -Ds3.allow-http=true
    depends_on:
      worker-1: {condition: service_healthy}
      worker-2: {condition: service_healthy}
      worker-3: {condition: service_healthy}

  prometheus:
    image: prom/prometheus:v3.7.3
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=7d]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./cluster-prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../helm/weir/files/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - certificates:/etc/prometheus/tls:ro
      - prometheus:/prometheus
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    mem_limit: 512m

  # http://127.0.0.1:3000 shows the dashboard without a login.
  grafana:
    image: grafana/grafana:12.2.1
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/weir/dashboard.json
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    volumes:
      - ./grafana:/etc/grafana/provisioning:ro
      - ../helm/weir/files/dashboard.json:/etc/weir/dashboard.json:ro
      - grafana:/var/lib/grafana
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    mem_limit: 512m
    depends_on: [prometheus]

  kafka:
    extends: {file: compose.yaml, service: kafka}

  redis:
    extends: {file: compose.yaml, service: redis}

  registry:
    extends: {file: compose.yaml, service: registry}

  s3:
    extends: {file: compose.yaml, service: s3}

secrets:
  s3-secret-key:
    file: ./s3-secret-key

volumes:
  buckets:
  certificates:
  coordinator-1:
  coordinator-2:
  coordinator-3:
  grafana:
  kafka:
  prometheus:
  redis:
  worker-1:
  worker-2:
  worker-3:
