# Weir with what `scripts/services` starts: Kafka, Redis and an S3 server, and Prometheus. For one machine; deploy/README.md says how.
name: weir

# Without certificates, the processes of Weir listen on loopback only. So they share the network of `net`, as the containers of a pod
# do, and nobody else reaches them.
x-weir: &weir
  image: weir:${WEIR_TAG:-latest}
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
  network_mode: service:net
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s

x-server: &server
  <<: *weir
  environment: &environment
    AWS_ACCESS_KEY_ID: weir
    AWS_SECRET_ACCESS_KEY_FILE: /run/secrets/weir/s3-secret-key
    # For the job `production`: the webhook below is on loopback. A real one gets the key.
    WEIR_HTTP_SINK_NETWORKS: 127.0.0.1
    PAGERDUTY_ROUTING_KEY: ${PAGERDUTY_ROUTING_KEY:-none}
  # Jobs may use the secrets directly below /run/secrets, and not this one.
  secrets:
    - {source: s3-secret-key, target: /run/secrets/weir/s3-secret-key}

x-health: &health
  interval: 5s
  timeout: 3s
  retries: 12

services:
  # Keeps the network when coordinator or workers are started again.
  net:
    image: weir:${WEIR_TAG:-latest}
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
    entrypoint: [sleep, infinity]
    init: true
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    mem_limit: 32m
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]

  coordinator:
    <<: *server
    command: [coordinator, --data-dir, /var/lib/weir/coordinator, --listen, "127.0.0.1:6123", --http, "127.0.0.1:8081"]
    volumes: ["coordinator:/var/lib/weir"]
    mem_limit: 1g
    depends_on:
      net: {condition: service_started}
      s3: {condition: service_healthy}
    healthcheck:
      <<: *health
      # Not CMD: Podman 4 splits its arguments at spaces.
      test: &is-healthy
        - CMD-SHELL
        - bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$${WEIR_HTTP_PORT:-8081}" && printf "GET /healthz HTTP/1.0\r\n\r\n" >&3 && grep -q "200 OK" <&3'

  # A worker takes half of its memory limit for state and the rest for everything else; what is more goes to its disk.
  worker-1: &worker
    <<: *server
    environment:
      <<: *environment
      WEIR_HTTP_PORT: 8082
    command: [worker, --data-dir, /var/lib/weir/worker, --slots, "4", --http, "127.0.0.1:8082"]
    volumes: ["worker-1:/var/lib/weir"]
    mem_limit: 2g
    depends_on:
      coordinator: {condition: service_healthy}
    healthcheck:
      <<: *health
      test: *is-healthy

  worker-2:
    <<: *worker
    environment:
      <<: *environment
      WEIR_HTTP_PORT: 8083
    command: [worker, --data-dir, /var/lib/weir/worker, --slots, "4", --http, "127.0.0.1:8083"]
    volumes: ["worker-2:/var/lib/weir"]

  # Submits the truck-tracking job and shows how it goes: docker compose run --rm trucks
  trucks:
    <<: *weir
    profiles: [jobs]
    restart: "no"
    volumes: ["../../examples/truck-tracking:/jobs:ro"]
    mem_limit: 256m
    command:
      - run
      - /jobs/trucks.yaml
      - -p4
      - -Dspeedup=360
      - -Doutput=s3://weir/trucks
      - -Dexecution.checkpointing.dir=s3://weir/checkpoints
      - -Ds3.endpoint=http://s3:7070
      - -Ds3.path-style-access=true
      - -Ds3.allow-http=true
    depends_on: &cluster
      worker-1: {condition: service_healthy}
      worker-2: {condition: service_healthy}
      prometheus: {condition: service_started}

  # Starts the same job between Kafka, Redis, S3 and a webhook, and the trucks: docker compose run --rm production
  production:
    <<: *weir
    profiles: [jobs]
    restart: "no"
    volumes: ["../../examples/truck-tracking:/jobs:ro"]
    mem_limit: 256m
    command:
      - run
      - --detached
      - /jobs/production.yaml
      - -p2
      - -Dbrokers=kafka:9092
      - -Dredis=redis://redis:6379
      - -Dwebhook=${WEBHOOK:-http://127.0.0.1:8000/}
      - -Darchive=s3://weir/production
      - -Ds3=http://s3:7070
      - -Dexecution.checkpointing.dir=s3://weir/checkpoints
    depends_on:
      <<: *cluster
      redis: {condition: service_healthy}
      webhook: {condition: service_started}
      fleet: {condition: service_completed_successfully}

  # 2,000 reports per second for an hour. They begin now, so that the stream looks live.
  fleet:
    <<: *weir
    profiles: [jobs]
    restart: "no"
    volumes: ["../../examples/truck-tracking:/jobs:ro"]
    mem_limit: 256m
    entrypoint:
      - sh
      - -c
      - >-
        exec weir run --detached /jobs/fleet-to-kafka.yaml -p1 -Dbrokers=kafka:9092 -Dtrucks=20000 -Dreport_interval=10s
        -Dduration=1h -Dstart="$$(date -u +%Y-%m-%dT%H:%M:%SZ)"
    depends_on:
      <<: *cluster
      topics: {condition: service_completed_successfully}

  # Weir makes no topics: their partitions are a decision.
  topics:
    image: apache/kafka:4.1.1
    profiles: [jobs]
    restart: "no"
    mem_limit: 512m
    entrypoint:
      - sh
      - -ec
      - >-
        for topic in truck-positions region-traffic late-reports late-shipments truck-dead-letters; do
        /opt/kafka/bin/kafka-topics.sh --bootstrap-server kafka:9092 --create --if-not-exists --partitions 4 --topic "$$topic";
        done
    depends_on:
      kafka: {condition: service_healthy}

  # Takes every alert; its log shows them.
  webhook:
    image: nginx:1.28-alpine
    profiles: [jobs]
    network_mode: service:net
    user: "101:101"
    command: [nginx, -c, /etc/webhook.conf, -g, "daemon off;"]
    configs: [{source: webhook, target: /etc/webhook.conf}]
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    mem_limit: 64m
    depends_on: [net]

  prometheus:
    image: prom/prometheus:v3.7.3
    network_mode: service:net
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=7d]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - prometheus:/prometheus
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    mem_limit: 512m
    depends_on: [net]

  kafka:
    image: apache/kafka:4.1.1
    environment:
      CLUSTER_ID: AAAAAAAAQACAAAAAAAAAAA
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LISTENERS: CLIENT://:9092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: CLIENT://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: CLIENT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_NUM_PARTITIONS: 4
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: 4
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_TRANSACTION_STATE_LOG_NUM_PARTITIONS: 4
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_HEAP_OPTS: -Xmx1g
    volumes: ["kafka:/var/lib/kafka/data"]
    restart: unless-stopped
    mem_limit: 2g
    healthcheck:
      <<: *health
      test: [CMD, nc, -z, localhost, "9092"]

  redis:
    image: redis:7.4-alpine
    # Weir's counters must not be evicted.
    command: [redis-server, --appendonly, "yes", --maxmemory, 400mb, --maxmemory-policy, noeviction]
    volumes: ["redis:/data"]
    restart: unless-stopped
    mem_limit: 1g
    healthcheck:
      <<: *health
      test: [CMD, redis-cli, ping]

  # A schema registry, if it is named. Its URL for jobs is http://registry:8080/apis/ccompat/v6. It forgets its schemas when it ends.
  registry:
    image: apicurio/apicurio-registry-mem:2.3.1.Final
    profiles: [registry]
    environment:
      REGISTRY_RULES_GLOBAL_COMPATIBILITY: BACKWARD
    mem_limit: 1g

  s3:
    image: versity/versitygw:v1.8.0
    environment:
      ROOT_ACCESS_KEY_ID: weir
    entrypoint:
      - sh
      - -c
      - ROOT_SECRET_ACCESS_KEY=$$(cat /run/secrets/s3-secret-key) exec versitygw --port :7070 --quiet --health /healthz posix /buckets
    secrets: [s3-secret-key]
    # A directory is a bucket: this one is called `weir`.
    volumes: ["buckets:/buckets/weir"]
    restart: unless-stopped
    mem_limit: 512m
    healthcheck:
      <<: *health
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:7070/healthz"]

configs:
  webhook:
    content: |
      pid /tmp/nginx.pid;
      error_log /dev/stderr;
      events {}
      http {
        log_format alerts '$$time_iso8601 $$status $$http_idempotency_key';
        access_log /dev/stdout alerts;
        client_body_temp_path /tmp/body;
        proxy_temp_path /tmp/proxy;
        fastcgi_temp_path /tmp/fastcgi;
        uwsgi_temp_path /tmp/uwsgi;
        scgi_temp_path /tmp/scgi;
        server {
          listen 127.0.0.1:8000;
          location / { return 202; }
        }
      }

secrets:
  s3-secret-key:
    file: ./s3-secret-key

volumes:
  buckets:
  coordinator:
  kafka:
  prometheus:
  redis:
  worker-1:
  worker-2:
