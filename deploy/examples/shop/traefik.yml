# Adds Traefik beside the routes, as a stack for Swarm has it. README.md has the commands.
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
    ports: ["8081:80", "8444:443"]
    networks: [front]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    configs: [tls.yml]
    secrets: [tls_certificate, tls_key]
    deploy:
      mode: global
      placement:
        constraints: [node.role==manager]

  web:
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.web.rule=PathPrefix(`/`)
        - traefik.http.routers.secure.rule=PathPrefix(`/`)
        - traefik.http.routers.secure.tls=true
        - traefik.http.services.web.loadbalancer.server.port=80

  api:
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.api.rule=Host(`api.shop.test`)
        - traefik.http.services.api.loadbalancer.server.port=8000

configs:
  tls.yml: {file: config/tls.yml}

secrets:
  tls_certificate: {file: secrets/tls.crt}
  tls_key: {file: secrets/tls.key}
