# bin/as-member adds the member's name and the passwords.
scope: db
etcd3: {hosts: "etcd-1:2379,etcd-2:2379,etcd-3:2379"}
restapi: {listen: "0.0.0.0:8008"}
log: {level: WARNING}

# Read once, for a new cluster. `patronictl edit-config` changes these settings later.
bootstrap:
  initdb: [data-checksums, {encoding: UTF8}]
  post_bootstrap: create-database
  dcs:
    # A lost primary holds its lock for ttl seconds. It must be at least 20, and loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    # A commit is acknowledged once a standby has it on disk, and only that standby can be promoted.
    synchronous_mode: true
    synchronous_mode_strict: true
    # The WAL for an absent member is kept this long.
    member_slots_ttl: 1d
    postgresql:
      use_pg_rewind: true
      parameters:
        # A member that stays away must not fill the disks of the others.
        max_slot_wal_keep_size: 4GB
        # Keeps the replication from cancelling a dump on a standby.
        hot_standby_feedback: "on"

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data/member
  bin_dir: /usr/lib/postgresql/bin
  pgpass: /tmp/pgpass
  use_unix_socket: true
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: /var/run/postgresql}
  pg_hba:
    - local all all peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
