# Three regions of agents with an application each, a coordinator, Redis Cluster, two PostgreSQL shards, the role-play app, and monitoring:
#   docker compose --file docker/compose.yaml up --build
# --profile kafka, rabbitmq, elasticsearch or qdrant adds that service, and the agents then use it. See docs/getting-started/compose.md.
name: pilotfish

x-safe: &safe
  init: true # as PID 1, a program without a signal handler would ignore SIGTERM
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

# Only one service builds each image: builds run in parallel, and a duplicate name would fail.
x-agent: &agent
  <<: *safe
  image: pilotfish:local
  pull_policy: never
  command: [agent, --config, /etc/pilotfish/agent.yaml]
  volumes: ["./etc:/etc/pilotfish:ro", /var/lib/pilotfish]
  stop_grace_period: 40s

# An agent with locks and documents, which it keeps in a named volume at /data.
x-member: &member
  <<: *agent
  entrypoint: [sh, /etc/pilotfish/profiles.sh, /profiles, sh, /adopt.sh, /var/lib/pilotfish, /data/pilotfish, pilotfish]

x-member-environment: &member-environment
  INSIGHTS_INTERVAL: "${INSIGHTS_INTERVAL:-10s}"

# Compose does not tell a container which profiles are on. So at each `up`, one job empties the volume `profiles`, and then
# each enabled profile's job puts a file there, which the agents read when they start.
x-profile-job: &profile-job
  <<: *safe
  image: pilotfish-demo:local
  pull_policy: never
  restart: "no"
  user: "0:0" # the volume's owner
  network_mode: none
  entrypoint: [touch]
  volumes: ["profiles:/profiles"]
  depends_on: { profiles: { condition: service_completed_successfully } }

x-after-profiles: &after-profiles
  profiles: { condition: service_completed_successfully }
  kafka-profile: &if-enabled { condition: service_completed_successfully, required: false }
  rabbitmq-profile: *if-enabled
  elasticsearch-profile: *if-enabled
  qdrant-profile: *if-enabled

# Owns the network and the process namespace that an application shares with its agent, like a pod's pause container, so that either
# can restart alone. The agent reads the application's memory and limit through that namespace, which needs the same user in both.
x-pod: &pod
  <<: *safe
  image: pilotfish-demo:local
  pull_policy: never
  entrypoint: [sleep, infinity]

x-application: &application
  <<: *safe
  image: pilotfish-demo:local
  pull_policy: never
  mem_limit: 256m
  memswap_limit: 256m # no swap
  environment: { PGHOST: 127.0.0.1, PGPORT: "15432", PGUSER: shop, PGPASSWORD: laptop, PGDATABASE: shop } # its agent's shard router

x-roleplay: &roleplay
  <<: *safe
  image: pilotfish-demo:local
  pull_policy: never
  entrypoint: [python, -m, agent.tools.demo.roleplay]
  command: [--host, 0.0.0.0, --port, "8081"]

x-shard: &shard
  image: postgres:17-alpine
  entrypoint: [sh, /adopt.sh, /var/lib/postgresql/data, /data/postgresql, docker-entrypoint.sh]
  command: [postgres, -c, wal_level=logical, -c, max_prepared_transactions=100]
  environment: { POSTGRES_USER: shop, POSTGRES_PASSWORD: laptop, POSTGRES_DB: shop, PGDATA: /data/postgresql }
  healthcheck: { test: [CMD, pg_isready, --host, "127.0.0.1", --username, shop], interval: 2s, timeout: 2s, retries: 30 }
  restart: unless-stopped

# A replica loads its copy without a file. After a restart, it would otherwise serve that file's outdated entries.
x-redis: &redis
  <<: *safe
  image: redis:7.4-alpine
  user: redis
  command: >-
    redis-server --cluster-enabled yes --cluster-node-timeout 2000 --cluster-require-full-coverage no
    --maxmemory 64mb --maxmemory-policy allkeys-lfu --save "" --protected-mode no
    --repl-diskless-load swapdb --repl-diskless-sync-delay 0

x-replica: &replica
  image: postgres:17-alpine
  user: postgres
  entrypoint: [sh, /replica.sh]
  command: [-c, max_prepared_transactions=100] # a standby needs at least the primary's value
  environment: { PGHOST: postgres, PGUSER: shop, PGPASSWORD: laptop, PGDATA: /var/lib/postgresql/data/replica }
  volumes: ["./postgresql/replica.sh:/replica.sh:ro"]
  depends_on: { postgres: { condition: service_healthy } }
  restart: unless-stopped

x-kafka: &kafka
  profiles: [kafka]
  image: apache/kafka:3.9.0
  restart: unless-stopped

x-kafka-node: &kafka-node
  CLUSTER_ID: cGlsb3RmaXNoLWxhcHRvcA
  KAFKA_HEAP_OPTS: -Xms256m -Xmx512m
  KAFKA_LOG_DIRS: /var/lib/kafka/data
  KAFKA_CONTROLLER_QUORUM_VOTERS: 3@kafka-controller:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,AGENT:PLAINTEXT
  KAFKA_NUM_PARTITIONS: 4
  KAFKA_DEFAULT_REPLICATION_FACTOR: 2
  KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 2
  KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 2
  KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1

# Clients reconnect to the address that a broker advertises, so the listener AGENT advertises a published port of kafka-agent.
x-kafka-broker: &kafka-broker
  <<: *kafka-node
  KAFKA_PROCESS_ROLES: broker
  KAFKA_LISTENERS: PLAINTEXT://:9092,AGENT://:9094
  KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT

x-rabbitmq: &rabbitmq
  profiles: [rabbitmq]
  image: rabbitmq:4-management
  command: [docker-entrypoint.sh, rabbitmq-server]
  restart: unless-stopped

x-rabbitmq-node: &rabbitmq-node
  RABBITMQ_CONFIG_FILE: /rabbitmq/rabbitmq.conf
  RABBITMQ_MNESIA_BASE: /var/lib/rabbitmq/data/mnesia
  DEFINITIONS: /rabbitmq/definitions.json

x-elasticsearch: &elasticsearch
  profiles: [elasticsearch]
  image: elasticsearch:8.17.0
  restart: unless-stopped

x-elasticsearch-node: &elasticsearch-node
  ES_JAVA_OPTS: -Xms512m -Xmx512m
  xpack.security.enabled: "false"
  cluster.name: laptop
  discovery.seed_hosts: elasticsearch
  node.store.allow_mmap: "false" # or a cluster refuses to start until the host's vm.max_map_count is raised
  cluster.routing.allocation.disk.threshold_enabled: "false"

services:
  coordinator:
    <<: *agent
    build: { context: .., dockerfile: docker/Dockerfile, args: { BASE: "${BASE:-python:3.14-slim-trixie}" } }
    command: [coordinator, --config, /etc/pilotfish/coordinator.yaml]
    volumes: ["./etc:/etc/pilotfish:ro", "coordinator:/var/lib/pilotfish"]
    ports: ["127.0.0.1:15040:15040"]

  profiles: { <<: *profile-job, entrypoint: [find, /profiles, -type, f, -delete], depends_on: {} }

  eu-1-pod:
    <<: *pod
    networks: { default: { aliases: [eu-1], ipv4_address: "${SUBNET:-10.89.64}.31" } }
    ports: ["127.0.0.1:15001:15001", "127.0.0.1:8081:8081"]
  eu-1:
    <<: *application
    build: { context: .., dockerfile: docker/Dockerfile, target: demo, args: { BASE: "${BASE:-python:3.14-slim-trixie}" } }
    command: [eu-1, "0.002", "0", "127.0.0.1:8080", visits]
    network_mode: service:eu-1-pod
    pid: service:eu-1-pod
  eu-1-agent:
    <<: *member
    network_mode: service:eu-1-pod
    pid: service:eu-1-pod
    depends_on: { <<: *after-profiles, eu-1: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "eu-1:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      FOUNDER: 1
      POD_IP: "${SUBNET:-10.89.64}.31"
      PILOTFISH_AGENT_ID: eu-1
      PILOTFISH_AGENT_REGION: eu
      PILOTFISH_AGENT_ZONE: a
      PILOTFISH_CLUSTER_SEEDS: eu-1:7946,eu-2:7946

  eu-2-pod:
    <<: *pod
    networks: { default: { aliases: [eu-2], ipv4_address: "${SUBNET:-10.89.64}.32" } }
    ports: ["127.0.0.1:15101:15001"]
  eu-2:
    <<: *application
    command: [eu-2, "0.004", "0", "127.0.0.1:8080", visits]
    network_mode: service:eu-2-pod
    pid: service:eu-2-pod
  eu-2-agent:
    <<: *member
    network_mode: service:eu-2-pod
    pid: service:eu-2-pod
    depends_on: { <<: *after-profiles, eu-2: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "eu-2:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      POD_IP: "${SUBNET:-10.89.64}.32"
      PILOTFISH_AGENT_ID: eu-2
      PILOTFISH_AGENT_REGION: eu
      PILOTFISH_AGENT_ZONE: b
      PILOTFISH_CLUSTER_SEEDS: eu-1:7946,eu-2:7946

  us-1-pod:
    <<: *pod
    networks: { default: { aliases: [us-1], ipv4_address: "${SUBNET:-10.89.64}.33" } }
    ports: ["127.0.0.1:15201:15001", "127.0.0.1:8082:8081"]
  us-1:
    <<: *application
    command: [us-1, "0.002", "0", "127.0.0.1:8080", visits]
    network_mode: service:us-1-pod
    pid: service:us-1-pod
  us-1-agent:
    <<: *member
    network_mode: service:us-1-pod
    pid: service:us-1-pod
    depends_on: { <<: *after-profiles, us-1: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "us-1:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      FOUNDER: 1
      POD_IP: "${SUBNET:-10.89.64}.33"
      PILOTFISH_AGENT_ID: us-1
      PILOTFISH_AGENT_REGION: us
      PILOTFISH_AGENT_ZONE: a
      PILOTFISH_CLUSTER_SEEDS: us-1:7946,us-2:7946

  us-2-pod:
    <<: *pod
    networks: { default: { aliases: [us-2], ipv4_address: "${SUBNET:-10.89.64}.34" } }
    ports: ["127.0.0.1:15301:15001"]
  us-2:
    <<: *application
    command: [us-2, "0.004", "0", "127.0.0.1:8080", visits]
    network_mode: service:us-2-pod
    pid: service:us-2-pod
  us-2-agent:
    <<: *member
    network_mode: service:us-2-pod
    pid: service:us-2-pod
    depends_on: { <<: *after-profiles, us-2: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "us-2:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      POD_IP: "${SUBNET:-10.89.64}.34"
      PILOTFISH_AGENT_ID: us-2
      PILOTFISH_AGENT_REGION: us
      PILOTFISH_AGENT_ZONE: b
      PILOTFISH_CLUSTER_SEEDS: us-1:7946,us-2:7946

  ap-1-pod:
    <<: *pod
    networks: { default: { aliases: [ap-1], ipv4_address: "${SUBNET:-10.89.64}.35" } }
    ports: ["127.0.0.1:15401:15001"]
  ap-1:
    <<: *application
    command: [ap-1, "0.002", "0", "127.0.0.1:8080", visits]
    network_mode: service:ap-1-pod
    pid: service:ap-1-pod
  ap-1-agent:
    <<: *member
    network_mode: service:ap-1-pod
    pid: service:ap-1-pod
    depends_on: { <<: *after-profiles, ap-1: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "ap-1:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      FOUNDER: 1
      POD_IP: "${SUBNET:-10.89.64}.35"
      PILOTFISH_AGENT_ID: ap-1
      PILOTFISH_AGENT_REGION: ap
      PILOTFISH_AGENT_ZONE: a
      PILOTFISH_CLUSTER_SEEDS: ap-1:7946,ap-2:7946

  ap-2-pod:
    <<: *pod
    networks: { default: { aliases: [ap-2], ipv4_address: "${SUBNET:-10.89.64}.36" } }
    ports: ["127.0.0.1:15501:15001"]
  ap-2:
    <<: *application
    command: [ap-2, "0.004", "0", "127.0.0.1:8080", visits]
    network_mode: service:ap-2-pod
    pid: service:ap-2-pod
  ap-2-agent:
    <<: *member
    network_mode: service:ap-2-pod
    pid: service:ap-2-pod
    depends_on: { <<: *after-profiles, ap-2: { condition: service_started } }
    volumes: ["./etc:/etc/pilotfish:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/pilotfish, "ap-2:/data", "profiles:/profiles:ro"]
    environment:
      <<: *member-environment
      POD_IP: "${SUBNET:-10.89.64}.36"
      PILOTFISH_AGENT_ID: ap-2
      PILOTFISH_AGENT_REGION: ap
      PILOTFISH_AGENT_ZONE: b
      PILOTFISH_CLUSTER_SEEDS: ap-1:7946,ap-2:7946

  roleplay-eu: { <<: *roleplay, network_mode: "service:eu-1-pod", depends_on: [eu-1-agent] }
  roleplay-us: { <<: *roleplay, network_mode: "service:us-1-pod", depends_on: [us-1-agent] }

  shop-2-pod:
    <<: *pod
    networks: { default: { aliases: [shop-2] } }
  shop-2: # the new version, for a rollout
    <<: *application
    command: [shop-2, "0.002", "0", "0.0.0.0:8080", visits]
    network_mode: service:shop-2-pod
  shop-2-agent: # only its shard router
    <<: *agent
    network_mode: service:shop-2-pod
    depends_on: [shop-2]
    command: [agent, --config, /etc/pilotfish/router.yaml]

  traffic:
    <<: *application
    entrypoint: [python, -m, agent.tools.demo.traffic]
    command: ["eu-1:15001", "eu-2:15001", "us-1:15001", "us-2:15001", "ap-1:15001", "ap-2:15001"]
    depends_on: [eu-1-agent, eu-2-agent, us-1-agent, us-2-agent, ap-1-agent, ap-2-agent]

  redis-1: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.11" } } }
  redis-2: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.12" } } }
  redis-3: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.13" } } }
  redis-4: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.14" } } }
  redis-5: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.15" } } }
  redis-6: { <<: *redis, networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.16" } } }
  redis-cluster: # a one-time job that assigns the slots to the first three, and gives each a replica
    image: redis:7.4-alpine
    depends_on: [redis-1, redis-2, redis-3, redis-4, redis-5, redis-6]
    volumes: ["./redis/cluster.sh:/cluster.sh:ro"]
    command: [sh, /cluster.sh, "${SUBNET:-10.89.64}"]

  postgres:
    <<: *shard
    volumes: ["./postgresql/primary.sh:/docker-entrypoint-initdb.d/primary.sh:ro", "./volumes/adopt.sh:/adopt.sh:ro", "postgres:/data"]
  postgres-b:
    <<: *shard
    volumes: ["./postgresql/primary.sh:/docker-entrypoint-initdb.d/primary.sh:ro", "./volumes/adopt.sh:/adopt.sh:ro", "postgres-b:/data"]
  shards: # a one-time job that creates the table
    <<: *safe
    image: pilotfish-demo:local
    pull_policy: never
    restart: "no"
    entrypoint: [pilotfish]
    command: [database, init, --buckets, "16", --schema, /etc/pilotfish/schema.sql, --config, /etc/pilotfish/router.yaml]
    volumes: ["./etc:/etc/pilotfish:ro"]
    depends_on: { postgres: { condition: service_healthy }, postgres-b: { condition: service_healthy } }
  postgres-replica-1: *replica # read by the agents in us
  postgres-replica-2: *replica # read by the agents in ap

  prometheus:
    image: prom/prometheus:v3.1.0
    command: [--config.file=/etc/prometheus/prometheus.yaml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=31d]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ../charts/pilotfish/files/rules:/etc/prometheus/rules:ro
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped

  alertmanager:
    image: prom/alertmanager:v0.28.0
    entrypoint: [sh, /start.sh, alertmanager]
    command: [--storage.path=/alertmanager, --cluster.listen-address=]
    environment: { ALERT_WEBHOOK_URL: "${ALERT_WEBHOOK_URL:-}", ALERT_SLACK_URL: "${ALERT_SLACK_URL:-}" }
    volumes: ["./alertmanager/start.sh:/start.sh:ro"]
    ports: ["127.0.0.1:9093:9093"]
    restart: unless-stopped

  grafana:
    image: grafana/grafana:11.4.0
    environment: { GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Admin, GF_ANALYTICS_REPORTING_ENABLED: "false" }
    volumes:
      - ./grafana/datasources.yaml:/etc/grafana/provisioning/datasources/pilotfish.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/pilotfish.yaml:ro
      - ../charts/pilotfish/files/dashboards:/var/lib/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped

  # Optional services, enabled by profile. Each has an agent that serves clients on the host.
  kafka:
    <<: *kafka
    environment: { <<: *kafka-broker, KAFKA_NODE_ID: 1, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://kafka:9092,AGENT://127.0.0.1:9092" }
    volumes: ["kafka:/var/lib/kafka/data"]
    depends_on: [kafka-controller]
  kafka-2:
    <<: *kafka
    environment: { <<: *kafka-broker, KAFKA_NODE_ID: 2, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://kafka-2:9092,AGENT://127.0.0.1:9192" }
    volumes: ["kafka-2:/var/lib/kafka/data"]
    depends_on: [kafka-controller]
  kafka-controller: # KRaft, in place of ZooKeeper. It runs apart from the brokers, so that either of them can fail.
    <<: *kafka
    environment: { <<: *kafka-node, KAFKA_NODE_ID: 3, KAFKA_PROCESS_ROLES: controller, KAFKA_LISTENERS: "CONTROLLER://:9093" }
    volumes: ["kafka-controller:/var/lib/kafka/data"]
  kafka-agent:
    <<: *agent
    profiles: [kafka]
    command: [agent, --config, /etc/pilotfish/kafka.yaml]
    ports: ["127.0.0.1:15601:15001", "127.0.0.1:9092:9092", "127.0.0.1:9192:9192"]
  kafka-profile: { <<: *profile-job, profiles: [kafka], command: [/profiles/kafka] }

  rabbitmq:
    <<: *rabbitmq
    hostname: rabbitmq
    entrypoint: [sh, /adopt.sh, /var/lib/rabbitmq/mnesia, /var/lib/rabbitmq/data/mnesia, bash, /rabbitmq/start.sh]
    environment: { <<: *rabbitmq-node, FIRST_NODE_DATA: /var/lib/rabbitmq/data/mnesia }
    volumes: ["./rabbitmq:/rabbitmq:ro", "./volumes/adopt.sh:/adopt.sh:ro", /var/lib/rabbitmq, "rabbitmq:/var/lib/rabbitmq/data"]
    networks: { default: { ipv4_address: "${SUBNET:-10.89.64}.21" } } # start.sh writes it to /etc/hosts
  rabbitmq-2:
    <<: *rabbitmq
    hostname: rabbitmq-2
    entrypoint: [bash, /rabbitmq/start.sh]
    environment: { <<: *rabbitmq-node, FIRST_NODE_DATA: /first/mnesia }
    volumes: ["./rabbitmq:/rabbitmq:ro", "rabbitmq:/first:ro", "rabbitmq-2:/var/lib/rabbitmq/data"]
    depends_on: [rabbitmq]
  rabbitmq-agent:
    <<: *agent
    profiles: [rabbitmq]
    command: [agent, --config, /etc/pilotfish/rabbitmq.yaml]
    ports: ["127.0.0.1:15701:15001", "127.0.0.1:5672:5672"]
  rabbitmq-profile: { <<: *profile-job, profiles: [rabbitmq], command: [/profiles/rabbitmq] }

  elasticsearch:
    <<: *elasticsearch
    environment: { <<: *elasticsearch-node, node.name: elasticsearch, node.roles: master, cluster.initial_master_nodes: elasticsearch }
    volumes: ["elasticsearch:/usr/share/elasticsearch/data"]
  elasticsearch-2:
    <<: *elasticsearch
    environment: { <<: *elasticsearch-node, node.name: elasticsearch-2, node.roles: "data,ingest" }
    volumes: ["elasticsearch-2:/usr/share/elasticsearch/data"]
  elasticsearch-3:
    <<: *elasticsearch
    environment: { <<: *elasticsearch-node, node.name: elasticsearch-3, node.roles: "data,ingest" }
    volumes: ["elasticsearch-3:/usr/share/elasticsearch/data"]
  elasticsearch-agent:
    <<: *agent
    profiles: [elasticsearch]
    command: [agent, --config, /etc/pilotfish/elasticsearch.yaml]
    ports: ["127.0.0.1:15801:15001", "127.0.0.1:9200:15001"]
  elasticsearch-profile: { <<: *profile-job, profiles: [elasticsearch], command: [/profiles/elasticsearch] }

  qdrant:
    profiles: [qdrant]
    image: qdrant/qdrant:v1.20.0 # within one minor version of the client in constraints.txt
    environment: { QDRANT__TELEMETRY_DISABLED: "true" }
    volumes: ["qdrant:/qdrant/storage"]
    restart: unless-stopped
  qdrant-agent:
    <<: *agent
    profiles: [qdrant]
    command: [agent, --config, /etc/pilotfish/qdrant.yaml]
    ports: ["127.0.0.1:15901:15001"]
  qdrant-profile: { <<: *profile-job, profiles: [qdrant], command: [/profiles/qdrant] }

networks:
  # Dynamic addresses come from the upper half, so they never collide with the static ones.
  default: { ipam: { config: [{ subnet: "${SUBNET:-10.89.64}.0/24", ip_range: "${SUBNET:-10.89.64}.128/25" }] } }

volumes:
  coordinator:
  eu-1:
  eu-2:
  us-1:
  us-2:
  ap-1:
  ap-2:
  postgres:
  postgres-b:
  profiles:
  kafka:
  kafka-2:
  kafka-controller:
  rabbitmq:
  rabbitmq-2:
  elasticsearch:
  elasticsearch-2:
  elasticsearch-3:
  qdrant:
