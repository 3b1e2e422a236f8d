services:
  app:
    image: nextcloud:30-apache
    restart: unless-stopped
    depends_on:
      db: {condition: service_healthy}
      redis: {condition: service_started}
    environment:
      MYSQL_HOST: db
      REDIS_HOST: redis
      MYSQL_PASSWORD_FILE: /run/secrets/db_password
    ports: ["8080:80"]
    volumes:
      - nextcloud:/var/www/html
      - ./apps:/var/www/html/custom_apps:z
      - type: bind
        source: ./data
        target: /srv/data
        bind: {create_host_path: true}
    tmpfs: [/tmp]
    secrets: [db_password]
    extra_hosts: ["host.docker.internal:10.0.0.1"]
    oom_score_adj: -200

  cron:
    image: nextcloud:30-apache
    entrypoint: /cron.sh
    volumes:
      - nextcloud:/var/www/html

  db:
    image: mariadb:11.4
    command: --transaction-isolation=READ-COMMITTED --log-bin=binlog
    volumes:
      - type: volume
        source: db
        target: /var/lib/mysql
        volume:
          labels: [tier=data]
    healthcheck:
      test: ["CMD", "healthcheck.sh", "--connect", "--innodb_initialized"]
    environment: {MARIADB_RANDOM_ROOT_PASSWORD: "1"}

  redis:
    image: redis:7.4-alpine
    sysctls:
      - net.core.somaxconn=1024
    volumes: [/data]

volumes:
  nextcloud:
    driver_opts:
      type: none
      o: bind
      device: ./html
  db: {}

secrets:
  db_password: {environment: DB_PASSWORD}
