version: "3.8"

services:
  db:
    image: postgres:16.4
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
      PGDATA: /var/lib/postgresql/data/pgdata
    secrets:
      - source: db_password
        mode: 0400
        uid: "999"
    volumes:
      - type: volume
        source: data
        target: /var/lib/postgresql/data
        volume:
          nocopy: true
      - type: tmpfs
        target: /dev/shm
        tmpfs: {size: 268435456}
      - /var/backups
    sysctls:
      net.ipv4.tcp_keepalive_time: 60
    ulimits:
      nofile: {soft: 65536, hard: 65536}
      memlock: -1
    stop_grace_period: 2m
    stop_signal: SIGINT
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -U postgres"]
    deploy:
      restart_policy: {condition: any, delay: 5s}
      resources: {limits: {memory: 1g}}

volumes:
  data:
    driver: local
    driver_opts:
      type: nfs
      o: "addr=10.0.0.5,rw,nfsvers=4,soft"
      device: ":/export/{{.Service.Name}}"
    labels:
      backup: nightly

secrets:
  db_password:
    external: true
    name: db_password_v2
