# Adds two nodes to compose.yaml, forming a three-node cluster that survives the loss of any one node.
#   docker compose -f deploy/docker/compose.yaml -f deploy/docker/compose.cluster.yaml up --build
# Client endpoints: 127.0.0.1:7700,127.0.0.1:7720,127.0.0.1:7730. Admin ports: 7702, 7722 and 7732.
# Kafka bootstrap addresses on the host: 127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094. Other containers use port 9092 of each node.
# An existing single node becomes the first of the three and keeps its data.
x-node: &node
  # Only the first node's service builds the image, because parallel builds of one tag can fail.
  image: duramen
  pull_policy: never
  command: ["serve"]
  depends_on:
    minio: { condition: service_healthy }
  restart: unless-stopped
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: { nofile: 65536 }

x-cluster: &cluster
  # The same on every node. The peer port is not published, so only containers on this network can reach it.
  DURAMEN_CLUSTER__JOIN: duramen:7701,duramen-2:7701,duramen-3:7701
  DURAMEN_LISTEN__PEERS: 0.0.0.0:7701

x-environment: &environment
  <<: *cluster
  DURAMEN_LISTEN__CLIENTS: 0.0.0.0:7700
  DURAMEN_LISTEN__ADMIN: 0.0.0.0:7702
  DURAMEN_LISTEN__ALLOW_INSECURE: "true"
  DURAMEN_LISTEN__CONSOLE: "true"
  DURAMEN_LISTEN__KAFKA: 0.0.0.0:9092
  DURAMEN_LISTEN__KAFKA_EXTERNAL: 0.0.0.0:9094
  DURAMEN_ARCHIVE__URL: s3://duramen/compose?endpoint=http://minio:9000&path_style=true&allow_http=true
  DURAMEN_ARCHIVE: s3://duramen/compose?endpoint=http://minio:9000&path_style=true&allow_http=true
  AWS_REGION: us-east-1
  AWS_ACCESS_KEY_ID: duramen-compose
  AWS_SECRET_ACCESS_KEY: duramen-compose-secret

services:
  duramen:
    environment:
      <<: *cluster
      DURAMEN_NODE__ID: "1"
      DURAMEN_LISTEN__ADVERTISE_PEERS: duramen:7701

  duramen-2:
    <<: *node
    environment:
      <<: *environment
      DURAMEN_NODE__ID: "2"
      DURAMEN_LISTEN__ADVERTISE_PEERS: duramen-2:7701
      DURAMEN_LISTEN__ADVERTISE_KAFKA: duramen-2:9092
      DURAMEN_LISTEN__ADVERTISE_KAFKA_EXTERNAL: 127.0.0.1:9093
    ports: ["127.0.0.1:7720:7700", "127.0.0.1:7722:7702", "127.0.0.1:9093:9094"]
    volumes: ["duramen-2:/var/lib/duramen"]

  duramen-3:
    <<: *node
    environment:
      <<: *environment
      DURAMEN_NODE__ID: "3"
      DURAMEN_LISTEN__ADVERTISE_PEERS: duramen-3:7701
      DURAMEN_LISTEN__ADVERTISE_KAFKA: duramen-3:9092
      DURAMEN_LISTEN__ADVERTISE_KAFKA_EXTERNAL: 127.0.0.1:9094
    ports: ["127.0.0.1:7730:7700", "127.0.0.1:7732:7702", "127.0.0.1:9094:9094"]
    volumes: ["duramen-3:/var/lib/duramen"]

  prometheus:
    # Replaces the single-node configuration.
    volumes: ["./prometheus.cluster.yml:/etc/prometheus/prometheus.yml:ro"]

volumes:
  duramen-2: {}
  duramen-3: {}
