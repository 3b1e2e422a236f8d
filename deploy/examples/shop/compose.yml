# A shop as a team would run it on three hosts: HTTPS -> nginx -> Python -> PostgreSQL and Redis.
# images.sh builds the images. README.md has the commands.
x-api: &api
  image: ${PREFIX:-shop}/api:${VERSION:-1.0.0}
  environment:
    DB_PASSWORD_FILE: /run/secrets/db_password
  secrets: [db_password]
  networks: [back]

services:
  web:
    image: ${PREFIX:-shop}/nginx:1.0.0
    ports: ["8080:80"]
    networks: [front]
    configs:
      - {source: site.conf, target: /etc/nginx/sites-enabled/site.conf}
    healthcheck:
      test: curl -fsS http://localhost/
      interval: 5s
    depends_on: [api]
    deploy:
      replicas: 2
    x-muster:
      routes: ["shop.test:80"]

  api:
    <<: *api
    networks: [front, back]
    depends_on:
      migrate: {condition: service_completed_successfully}
      cache: {condition: service_healthy}
    deploy:
      replicas: 3
      # The image declares a VOLUME, in which the API keeps nothing.
      labels: {muster.image_volumes: scratch}
      resources:
        limits: {memory: 256M}
    x-muster:
      routes: ["api.shop.test:8000"]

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

# nginx reaches only the API.
networks:
  front:
  back:

volumes:
  db:
  cache:

configs:
  site.conf: {file: config/site.conf}

secrets:
  db_password: {file: secrets/db_password}
