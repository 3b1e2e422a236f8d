ARG BASE=debian:trixie-slim
FROM $BASE
RUN groupadd -r -g 999 postgres && useradd -r -u 999 -g postgres -d /var/lib/postgresql -s /bin/bash postgres
RUN mkdir /etc/postgresql-common && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf \
 && apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    -o Dpkg::Options::=--force-confold postgresql patroni python3-etcd etcd-server etcd-client curl \
 && ln -s /usr/lib/postgresql/*/bin /usr/lib/postgresql/bin && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \
 && install -d -o postgres -g postgres /var/run/postgresql /var/lib/postgresql/data /var/lib/etcd-data
# With Debian 12's Patroni, a former primary can take its lock back after a partition, which loses commits (patroni#2689).
# Before 4.0.6, a primary can also step down for an outdated member of etcd (patroni#3318).
RUN dpkg --compare-versions "$(dpkg-query -Wf '${Version}' patroni)" ge 4.0.6 \
 || { echo 'Patroni is older than 4.0.6; use Debian 13 or later as BASE' >&2; exit 1; }
ENV PATH=/usr/local/bin:/usr/lib/postgresql/bin:/usr/bin:/bin LANG=C.UTF-8
COPY patroni.yml /etc/patroni/config.yml
COPY bin/ /usr/local/bin/
USER postgres
CMD ["as-member", "patroni", "/etc/patroni/config.yml"]
