# Runs the shop on the replicated database. It goes after compose.yml and ../postgres/compose.yml.
services:
  db:
    build: ../postgres
    environment: {POSTGRES_USER: shop, POSTGRES_DB: shop}
    networks: !override [back, etcd]
