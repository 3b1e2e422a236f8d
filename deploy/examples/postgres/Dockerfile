ARG BASE=debian:bookworm-slim
FROM $BASE
RUN groupadd -r -g 999 postgres && useradd -r -u 999 -g postgres -d /var/lib/postgresql -s /bin/bash postgres
RUN mkdir /etc/postgresql-common && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf \
 && apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    -o Dpkg::Options::=--force-confold postgresql patroni python3-etcd etcd-server etcd-client curl \
 && ln -s /usr/lib/postgresql/*/bin /usr/lib/postgresql/bin && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \
 && install -d -o postgres -g postgres /var/run/postgresql /var/lib/postgresql/data /var/lib/etcd-data
ENV PATH=/usr/local/bin:/usr/lib/postgresql/bin:/usr/bin:/bin LANG=C.UTF-8
COPY patroni.yml /etc/patroni/config.yml
COPY bin/ /usr/local/bin/
USER postgres
CMD ["as-member", "patroni", "/etc/patroni/config.yml"]
