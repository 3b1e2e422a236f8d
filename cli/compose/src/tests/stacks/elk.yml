version: '3.7'

services:
  elasticsearch:
    image: docker.elastic.co/elasticsearch/elasticsearch:8.15.3
    hostname: "es-{{.Task.Slot}}"
    environment:
      node.name: "es-{{.Task.Slot}}"
      discovery.seed_hosts: tasks.elasticsearch
      bootstrap.memory_lock: "true"
      ES_JAVA_OPTS: -Xms1g -Xmx1g
      ELASTIC_PASSWORD: changeme
    ulimits:
      memlock: {soft: -1, hard: -1}
      nofile: 65536
    cap_add: [IPC_LOCK]
    volumes:
      - type: volume
        source: elasticsearch
        target: /usr/share/elasticsearch/data
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      placement:
        max_replicas_per_node: 1
        preferences: [{spread: node.labels.zone}]

  logstash:
    image: docker.elastic.co/logstash/logstash:8.15.3
    ports: ["5044:5044", "12201:12201/udp"]
    configs:
      - source: pipeline
        target: /usr/share/logstash/pipeline/logstash.conf
    logging: {driver: none}

  app:
    image: example/app:4.2
    logging:
      driver: gelf
      options:
        gelf-address: udp://127.0.0.1:12201
        tag: "app/{{.Name}}"
        labels: com.docker.stack.namespace

configs:
  pipeline:
    content: "input { beats { port => 5044 } }"

volumes:
  elasticsearch:
    name: "elasticsearch-{{.Task.Slot}}"
