# Everything that a playbook for Docker Swarm creates. A second run must find nothing to change.
- hosts: localhost
  connection: local
  gather_facts: false
  module_defaults:
    group/community.docker.docker:
      timeout: 60
  tasks:
    - name: Read the nodes
      community.docker.docker_swarm_info:
        nodes: true
      register: swarm

    - name: Check what the cluster says about itself
      ansible.builtin.assert:
        that:
          - swarm.docker_swarm_manager
          - swarm.nodes | map(attribute='Hostname') | sort | list == hostnames.split(',')

    - name: Label a node
      community.docker.docker_node:
        hostname: host1
        labels: {disk: fast}
        availability: active

    - name: Make a secret
      community.docker.docker_secret:
        name: password
        data: hello
      register: secret

    - name: Make a config
      community.docker.docker_config:
        name: settings
        data: "level = info"
      register: config

    - name: Make a network
      community.docker.docker_network:
        name: back
        driver: overlay
        attachable: true
        labels: {team: a}

    - name: Make a service
      community.docker.docker_swarm_service:
        name: web
        image: alpine:3.10
        command: sleep 1000
        replicas: 2
        env: {LEVEL: info}
        labels: {team: a, muster.shares_data: "true", muster.accept: empty-volume}
        container_labels: {part: web}
        networks: [back]
        publish:
          - {published_port: 18083, target_port: 80}
        secrets:
          - {secret_id: "{{ secret.secret_id }}", secret_name: password, filename: /run/secrets/password}
        configs:
          - {config_id: "{{ config.config_id }}", config_name: settings, filename: /etc/web.conf}
        mounts:
          - {source: data, target: /data, type: volume}
        limits: {cpus: 0.5, memory: 64M}
        reservations: {memory: 16M}
        placement:
          constraints: [node.role == manager]
        restart_config: {condition: on-failure, delay: 1s, max_attempts: 3, window: 10s}
        update_config: {parallelism: 1, delay: 1s, monitor: 100ms, order: start-first, failure_action: rollback}
        healthcheck:
          test: [CMD, "true"]
          interval: 10s
          retries: 3
        stop_grace_period: 1s
        resolve_image: false

    - name: Deploy a stack
      community.docker.docker_stack:
        name: app
        compose: ["{{ stack }}"]
        resolve_image: never
