# A shop as a team would run it on three hosts: Traefik -> nginx -> Python -> PostgreSQL and Redis.
# images.sh builds the images. README.md has the commands.
x-api: &api
  image: ${PREFIX:-shop}/api:${VERSION:-1.0.0}
  environment:
    DB_PASSWORD_FILE: /run/secrets/db_password
  secrets: [db_password]
  networks: [back]

services:
  traefik:
    image: ${PREFIX:-shop}/traefik:1.0.0
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=shop_front
      - --providers.file.filename=/tls.yml
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      # Traefik cannot limit the age of a kept connection, and does not repeat a POST that crosses the close of a stopping task.
      - --serversTransport.maxIdleConnsPerHost=-1
      - --global.checkNewVersion=false
      - --log.level=INFO
    ports: ["80:80", "443:443"]
    networks: [front]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    configs: [tls.yml]
    secrets: [tls_certificate, tls_key]
    deploy:
      mode: global
      placement:
        constraints: [node.role==manager]

  web:
    image: ${PREFIX:-shop}/nginx:1.0.0
    ports: ["8080:80"]
    networks: [front, back]
    configs:
      - {source: site.conf, target: /etc/nginx/sites-enabled/site.conf}
    healthcheck:
      test: curl -fsS http://localhost/
      interval: 5s
    depends_on: [api]
    deploy:
      replicas: 2
      labels:
        - traefik.enable=true
        - traefik.http.routers.web.rule=PathPrefix(`/`)
        - traefik.http.routers.secure.rule=PathPrefix(`/`)
        - traefik.http.routers.secure.tls=true
        - traefik.http.services.web.loadbalancer.server.port=80

  api:
    <<: *api
    networks: [front, back]
    depends_on:
      migrate: {condition: service_completed_successfully}
      cache: {condition: service_healthy}
    deploy:
      replicas: 3
      resources:
        limits: {memory: 256M}
      labels:
        - traefik.enable=true
        - traefik.http.routers.api.rule=Host(`api.shop.test`)
        - traefik.http.services.api.loadbalancer.server.port=8000

  migrate:
    <<: *api
    command: python3 shop.py
    healthcheck: {disable: true}
    restart: "no"
    depends_on:
      db: {condition: service_healthy}

  worker:
    image: ${PREFIX:-shop}/worker:1.0.0
    networks: [back]
    deploy:
      resources:
        limits: {cpus: "1", memory: 400M}

  db:
    image: ${PREFIX:-shop}/postgres:1.0.0
    environment:
      POSTGRES_USER: shop
      POSTGRES_DB: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    ports: ["5432:5432"]
    networks: [back]
    volumes: ["db:/var/lib/postgresql/data"]
    shm_size: 256m
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U shop
      interval: 5s
      start_period: 60s

  cache:
    image: ${PREFIX:-shop}/redis:1.0.0
    networks: [back]
    volumes: ["cache:/data"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 5s

networks:
  front:
  back:

volumes:
  db:
  cache:

configs:
  site.conf: {file: config/site.conf}
  tls.yml: {file: config/tls.yml}

secrets:
  db_password: {file: secrets/db_password}
  tls_certificate: {file: secrets/tls.crt}
  tls_key: {file: secrets/tls.key}
