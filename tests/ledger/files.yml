services:
  app:
    image: ${IMAGE:-ledger-busybox:1}
    command: sh /ledger.sh
    restart: always
    environment: {RELEASE: "${RELEASE:-1}"}
    ports: ["8080:80"]
    configs: [{source: ledger, target: /ledger.sh}]
    volumes: ["db:/db", "${UPLOADS:-uploads}:/uploads"]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
configs:
  ledger: {file: ledger.sh}
volumes: {db: {}, uploads: {}}
