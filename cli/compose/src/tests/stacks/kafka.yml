version: "3.8"

x-kafka: &kafka
  image: confluentinc/cp-kafka:7.7.1
  networks: [kafka]
  environment: &environment
    KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
    KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE

services:
  zookeeper:
    image: confluentinc/cp-zookeeper:7.7.1
    environment: {ZOOKEEPER_CLIENT_PORT: 2181}
    networks: [kafka]
    volumes:
      - zookeeper:/var/lib/zookeeper/data

  kafka1:
    <<: *kafka
    hostname: kafka1
    environment:
      <<: *environment
      KAFKA_BROKER_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka1:9092,OUTSIDE://node1.example.org:9094
    ports: [{target: 9094, published: 9094, mode: host}]
    volumes:
      - kafka1:/var/lib/kafka/data
    deploy:
      placement: {constraints: ["node.labels.kafka == 1"]}

  kafka-ui:
    image: provectuslabs/kafka-ui:v0.7.2
    networks: [kafka]
    ports: ["8080:8080"]
    depends_on: [kafka1]
    deploy:
      resources:
        reservations:
          generic_resources:
            - discrete_resource_spec: {kind: SSD, value: 1}

networks:
  kafka:
    driver: overlay
    driver_opts: {encrypted: "true"}

volumes:
  zookeeper:
  kafka1:
    driver: rexray/ebs
    driver_opts: {size: 50, volumetype: gp3}
