version: "3.9"

services:
  wordpress:
    image: wordpress:6.6-php8.3-fpm
    environment:
      WORDPRESS_DB_HOST: db:3306
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes:
      - content:/var/www/html:nocopy
    deploy:
      replicas: 2
      update_config: {order: start-first, failure_action: rollback}
      rollback_config: {parallelism: 1}

  nginx:
    image: nginx:1.27
    ports: ["80:80"]
    volumes:
      - content:/var/www/html:ro
    configs:
      - source: site
        target: /etc/nginx/conf.d/default.conf
        mode: 0440

  db:
    image: mysql:8.4
    command: ["--character-set-server=utf8mb4"]
    security_opt: [seccomp:unconfined]
    volumes:
      - db:/var/lib/mysql
    deploy:
      placement: {constraints: [node.labels.db == true]}

configs:
  site:
    file: site.conf
    template_driver: golang

secrets:
  db_password: {file: password.txt}

volumes:
  content:
    driver: local
    driver_opts:
      type: cifs
      o: username=web,password=geheim,vers=3.0
      device: //nas.example.org/web
  db:
    external: true
    driver: local
