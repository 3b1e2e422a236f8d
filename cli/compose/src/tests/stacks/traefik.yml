version: "3.8"

services:
  traefik:
    image: traefik:v3.1
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      - --certificatesresolvers.le.acme.email=${EMAIL:-admin@example.org}
      - --certificatesresolvers.le.acme.storage=/certificates/acme.json
    ports:
      - target: 80
        published: 80
        protocol: tcp
        mode: host
      - target: 443
        published: 443
        mode: host
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - certificates:/certificates
    networks: [public]
    logging:
      driver: json-file
      options:
        max-size: 10m
        max-file: 3
    deploy:
      placement:
        constraints: [node.role == manager]
      update_config: {parallelism: 1, delay: 10s, order: stop-first}
      labels:
        - traefik.enable=true
        - traefik.http.routers.dashboard.rule=Host(`traefik.example.org`)
        - traefik.http.routers.dashboard.middlewares=auth
        - traefik.http.middlewares.auth.basicauth.users=admin:$$apr1$$x$$y
        - traefik.http.services.dashboard.loadbalancer.server.port=8080

  whoami:
    image: traefik/whoami:v1.10
    networks: [public]
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.example.org`)

volumes:
  certificates: {}

networks:
  public:
    driver: overlay
    attachable: true
