# Goes after deploy/examples/postgres/compose.yml. The notes are on no host's disk, so a power loss keeps them.
services:
  db:
    environment: {POSTGRES_USER: shop, POSTGRES_DB: shop}
  writer:
    image: shop/patroni:1.0.0
    command: sh -c 'exec python3 /notes/writer.py /notes/rows-$$HOSTNAME'
    hostname: "{{.Node.Hostname}}"
    init: true
    secrets: [db_password]
    volumes: [{type: bind, source: "$NOTES", target: /notes, x-muster: {scope: shared}}]
    depends_on: [db]
    deploy: {mode: global, labels: {muster.shares_data: "true"}}
