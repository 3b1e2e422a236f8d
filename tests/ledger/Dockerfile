# The images of the tests of standby copies. `tests/install` builds each stage on the images of the shop.

# Stand-ins for the two images of the README's project.
FROM shop/nginx:1.0.0 AS nginx
RUN echo 'server { listen 80; root /var/www/html; }' >/etc/nginx/conf.d/default.conf

FROM shop/postgres:1.0.0 AS postgres
ENV POSTGRES_USER=postgres POSTGRES_DB=ledger

FROM localhost/base AS mariadb
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y mariadb-server \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/lib/mysql \
 && install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
COPY start-mariadb /usr/local/bin/
VOLUME /var/lib/mysql
USER mysql
ENTRYPOINT ["start-mariadb"]

FROM localhost/base AS python
RUN apt-get update && apt-get install -y python3-psycopg python3-pymysql && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
