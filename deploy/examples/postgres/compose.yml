# PostgreSQL that survives the loss of one of three hosts. Applications connect to `db`. README.md is the runbook.
x-member: &member
  image: ${PREFIX:-shop}/patroni:1.0.0
  init: true
  restart: always
  deploy:
    replicas: 3
    placement: {max_replicas_per_node: 1}

services:
  db:
    <<: *member
    build: .
    hostname: "db-{{.Task.Slot}}"
    environment: {POSTGRES_USER: app, POSTGRES_DB: app}
    secrets: [db_password, admin_password]
    networks: [default, etcd]
    volumes: ["member:/var/lib/postgresql/data"]
    shm_size: 256m
    stop_grace_period: 2m
    depends_on: {etcd: {condition: service_healthy}}
    # Patroni restarts PostgreSQL itself. A task must stay while it copies the data or waits for etcd.
    healthcheck: {disable: true}
    x-muster:
      ready: {cmd: [is-ready]}
      primary: {http: 8008/primary}
      max_unavailable: 1

  etcd:
    <<: *member
    command: start-etcd
    hostname: "etcd-{{.Task.Slot}}"
    networks: [etcd]
    volumes: ["etcd:/var/lib/etcd-data"]
    x-muster:
      ready: {http: 2379/health}
      max_unavailable: 1

# etcd has no passwords, so only the database reaches it.
networks:
  etcd:

volumes:
  member: {name: "{{.Service.Name}}-{{.Task.Slot}}"}
  etcd: {name: "{{.Service.Name}}-state-{{.Task.Slot}}"}

secrets:
  db_password: {file: secrets/db_password}
  admin_password: {file: secrets/admin_password}
