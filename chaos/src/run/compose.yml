services:
  pages:
    image: registry.test:5000/app:${VERSION}
    command: [web, site_pages]
    stop_signal: SIGQUIT
    secrets: [token]
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1/"]
      interval: 10s
    deploy:
      replicas: 2
      update_config: {parallelism: 2, monitor: 100ms}
    x-muster:
      routes:
        - {host: pages.test, port: 80, tls: "off"}
secrets:
  token: {file: token}
