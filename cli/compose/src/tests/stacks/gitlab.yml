version: "3.6"

services:
  gitlab:
    image: gitlab/gitlab-ce:17.5.1-ce.0
    hostname: gitlab.example.org
    ports:
      - "22:22"
      - "80:80"
      - "443:443"
    shm_size: 256m
    volumes:
      - $GITLAB_HOME/data:/var/opt/gitlab
      - $GITLAB_HOME/logs:/var/log/gitlab
      - $GITLAB_HOME/config:/etc/gitlab
    environment:
      GITLAB_OMNIBUS_CONFIG: "from_file('/omnibus_config.rb')"
    configs:
      - source: gitlab
        target: /omnibus_config.rb
    secrets:
      - gitlab_root_password

  gitlab-runner:
    image: gitlab/gitlab-runner:alpine-v17.5.3
    tty: true
    stdin_open: true
    group_add: ["998"]
    deploy:
      mode: replicated
      replicas: 4

configs:
  gitlab:
    file: ./gitlab.rb

secrets:
  gitlab_root_password:
    file: ./root_password.txt
