version: "3.7"

x-default-logging: &logging
  driver: "local"
  options:
    max-size: "5m"
    tag: "{{.Name}}"

services:
  prometheus:
    image: prom/prometheus:v2.55.0
    command:
      - '--config.file=/etc/prometheus/prometheus.yml'
      - '--storage.tsdb.retention.time=${RETENTION:-15d}'
    configs:
      - source: prometheus
        target: /etc/prometheus/prometheus.yml
    volumes:
      - prometheus:/prometheus
    user: "65534"
    logging: *logging
    ports: ["9090:9090"]
    deploy:
      resources:
        limits: {cpus: '1.5', memory: 2G}
        reservations: {memory: 512M}

  node-exporter:
    image: prom/node-exporter:v1.8.2
    hostname: "{{.Node.Hostname}}"
    command:
      - '--path.rootfs=/host'
      - '--collector.filesystem.mount-points-exclude=^/(sys|proc|dev|host|etc)($$|/)'
    volumes:
      - '/:/host:ro,rslave'
    logging: *logging
    deploy: {mode: global}

  cadvisor:
    image: gcr.io/cadvisor/cadvisor:v0.49.1
    command: -logtostderr -docker_only
    privileged: true
    devices:
      - /dev/kmsg
    volumes:
      - /:/rootfs:ro
      - /var/run:/var/run
      - /sys:/sys:ro
      - /var/lib/docker/:/var/lib/docker:ro
    healthcheck:
      test: wget --quiet --tries=1 --spider http://localhost:8080/healthz || exit 1
      interval: 15s
      timeout: 15s
      retries: 5
      start_period: 30s
    deploy:
      mode: global
      resources: {limits: {memory: 128M}}

  grafana:
    image: grafana/grafana:11.3.0
    environment:
      - GF_SECURITY_ADMIN_USER=${ADMIN_USER:-admin}
      - GF_SECURITY_ADMIN_PASSWORD__FILE=/run/secrets/grafana_password
    secrets: [grafana_password]
    volumes:
      - grafana:/var/lib/grafana
    ports: ["3000:3000"]

configs:
  prometheus:
    template_driver: golang
    content: |
      global: {external_labels: {cluster: '{{ env "CLUSTER" }}'}}
      scrape_configs:
        - job_name: nodes
          dns_sd_configs: [{names: [tasks.node-exporter], type: A, port: 9100}]

secrets:
  grafana_password:
    external: true

volumes:
  prometheus: {}
  grafana: {}
