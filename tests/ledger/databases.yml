services:
  app:
    image: ledger-python:1
    command: python3 /ledger.py
    restart: always
    ports: ["8080:80"]
    configs: [{source: ledger, target: /ledger.py}]
    volumes: ["db:/db", "uploads:/uploads"]
  postgres:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: ledger}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 3m}
  mariadb:
    image: ledger-mariadb:1
    command: --innodb-log-file-size=8M
    restart: always
    volumes: ["mariadb:/var/lib/mysql"]
    healthcheck: {test: mariadb-admin -h 127.0.0.1 -uledger -pledger ping, interval: 2s, start_period: 3m}
configs:
  ledger: {file: ledger.py}
volumes: {db: {}, uploads: {}, postgres: {}, mariadb: {}}
