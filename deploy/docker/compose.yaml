# One node with its archive on MinIO, monitored by Prometheus and Grafana:
#   docker compose -f deploy/docker/compose.yaml up --build
# The first start compiles Duramen and MinIO, which takes several minutes.
# Client port: http://127.0.0.1:7700. Admin port: http://127.0.0.1:7702 (web console: /ui). Grafana: http://127.0.0.1:3000 (admin, admin).
# Kafka bootstrap address: 127.0.0.1:9092 from the host, and duramen:9092 from other containers.
# For evaluation only: the passwords are public, and everything is on one disk.
name: duramen

services:
  minio:
    build:
      context: ../../tests/minio
      dockerfile: ../../deploy/docker/minio.Dockerfile
    # MinIO treats an existing directory as a bucket.
    entrypoint: ["/bin/sh", "-c", "mkdir -p /data/duramen && exec minio server --address :9000 /data"]
    environment:
      MINIO_ROOT_USER: duramen-compose
      MINIO_ROOT_PASSWORD: duramen-compose-secret
      MINIO_UPDATE: "off"
    volumes: ["minio:/data"]
    healthcheck:
      # Not health/ready, which succeeds before MinIO accepts requests. Docker may set proxy variables in every container.
      test: ["CMD", "curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:9000/minio/health/cluster"]
      interval: 2s
      retries: 30
    # Like the node, which would otherwise be left without its archive after a reboot.
    restart: unless-stopped

  duramen:
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      args: { DURAMEN_COMMIT: "${DURAMEN_COMMIT:-}" }
    image: duramen
    command: ["serve"]
    environment:
      # Listens on the container network. The ports are published only on the host's loopback address.
      DURAMEN_LISTEN__CLIENTS: 0.0.0.0:7700
      DURAMEN_LISTEN__ADMIN: 0.0.0.0:7702
      DURAMEN_LISTEN__ALLOW_INSECURE: "true"
      DURAMEN_LISTEN__CONSOLE: "true"
      # Kafka clients connect to the address that a port advertises, so containers and the host each need their own port.
      DURAMEN_LISTEN__KAFKA: 0.0.0.0:9092
      DURAMEN_LISTEN__ADVERTISE_KAFKA: duramen:9092
      DURAMEN_LISTEN__KAFKA_EXTERNAL: 0.0.0.0:9094
      DURAMEN_LISTEN__ADVERTISE_KAFKA_EXTERNAL: 127.0.0.1:9092
      DURAMEN_ARCHIVE__URL: s3://duramen/compose?endpoint=http://minio:9000&path_style=true&allow_http=true
      # For duramen-restore: docker compose exec duramen /usr/bin/duramen-restore list
      DURAMEN_ARCHIVE: s3://duramen/compose?endpoint=http://minio:9000&path_style=true&allow_http=true
      AWS_REGION: us-east-1
      AWS_ACCESS_KEY_ID: duramen-compose
      AWS_SECRET_ACCESS_KEY: duramen-compose-secret
    ports: ["127.0.0.1:7700:7700", "127.0.0.1:7702:7702", "127.0.0.1:9092:9094"]
    volumes: ["duramen:/var/lib/duramen"]
    depends_on:
      minio: { condition: service_healthy }
    restart: unless-stopped
    stop_grace_period: 90s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits: { nofile: 65536 }

  prometheus:
    image: prom/prometheus:v3.3.1
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../../grafana/alerts:/etc/prometheus/rules:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.0.1
    volumes:
      - ../../grafana/provisioning:/etc/grafana/provisioning:ro
      - ../../grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [prometheus]

volumes:
  minio: {}
  duramen: {}
  prometheus: {}
  grafana: {}
