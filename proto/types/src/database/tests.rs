//! Commands and mounts as people write them.

use super::*;

/// `|` separates the image, the entrypoint, the arguments, the variables and the mount's target, and `,` their words.
fn container(line: &str) -> ContainerSpec {
    let cells = Vec::from_iter(line.split(" | ").map(str::trim));
    let words = |at: usize| -> Vec<String> {
        let cell = cells.get(at).filter(|cell| **cell != "-");
        let all = cell.into_iter().flat_map(|cell| cell.split(','));
        all.map(|word| word.replace("NEWLINE", "\n")).collect()
    };
    let mut container = ServiceSpec::new("db", cells[0]).task.container;
    (container.entrypoint, container.args, container.env) = (words(1), words(2), words(3));
    let mount = |target| parse::mount(&format!("source=db,target={target}")).expect("a mount");
    container.mounts = words(4).iter().map(mount).collect();
    container
}

fn check(table: &str, server: fn(&ContainerSpec) -> Option<Server>) {
    for row in table.replace("HOME", POSTGRES_HOME).lines() {
        let (line, wanted) = row.split_once(" => ").expect("a row");
        let found = server(&container(line)).map(|server| server.directory);
        assert_eq!(found, (wanted != "none").then(|| wanted.into()), "{line}");
    }
}

#[test]
fn a_server_is_known_by_its_image_or_its_command() {
    let table = "\
        postgres:17 => HOME
        postgres | - | -c,fsync=on,-D/d => /d
        postgres | - | postgres,-D,/my data => /my data
        postgres | - | - | PGDATA=/old,PGDATA=/d => /d
        postgres | - | --version => none
        postgres | - | pg_dump,-U,postgres => none
        postgres | psql,-h | postgres => none
        postgres | - | sh,-c,until psql -h postgres; do sleep 1; done => none
        postgres | - | sh,-c,gosu postgres psql => none
        postgres | - | sudo,-u,postgres,pg_basebackup,-D,/d => none
        postgres | - | su,-,postgres,-c,psql => none
        postgres | - | pg_ctl,reload => none
        postgres | - | postgres,-C,max_connections => none
        bitnami/postgresql:16 => /bitnami/postgresql/data
        bitnamilegacy/mariadb-galera => /bitnami/mariadb/data
        bitnami/postgresql | - | - | POSTGRESQL_DATA_DIR=/d => /d
        bitnami/postgresql | - | postgres => /bitnami/postgresql/data
        bitnami/redis => none
        own => none
        own | - | -c,fsync=on => none
        own | - | /usr/lib/postgresql/15/bin/postgres => HOME
        own | /wrapper | postgres,--single => HOME
        own | tini,--,docker-entrypoint.sh | mysqld,--datadir=/d => /d
        own | - | /opt/bitnami/scripts/mongodb/run.sh => /bitnami/mongodb/data
        own | bash,-ec | chown postgres /key && exec docker-entrypoint.sh postgres -D \"/d\" => /d
        own | - | sh,-c,postgres -VNEWLINEA=1 nice -n 5 postgres \\NEWLINE -D $PGDATA | PGDATA=/d => /d
        own | - | su,postgres,-c,pg_ctl --pgdata=/d start => /d
        own | - | sh,-c,su - postgres -c 'pg_ctl start' => HOME
        own | - | su,-c,postgres,postgres => HOME
        own | - | runuser,-u,postgres,--,postgres => HOME
        own | - | timeout,3s,stdbuf,-oL,ionice,-c3,gosu,999,postgres => HOME
        own | - | bash,-eo,pipefail,-c,test -s PG_VERSION ||initdb; exec postgres => HOME
        own | - | sh,-c,test -s PG_VERSION ||{ initdb && pg_ctl start && pg_ctl stop; } => none
        own | - | sh,-c,if empty; then pg_ctl start; fi => none
        own | - | sh,-c,[ -d mysql ] ||mysqld --initialize-insecure => none
        own | - | sh,-c,exec mongod --dbpath /data/db/$HOSTNAME => none
        own | - | sh,-c,export PGDATA=/d/$HOSTNAME; exec postgres => none
        own | - | sudo,-iu,postgres,pgbackrest => none
        own | - | runuser,-l,postgres,-c,pgbackrest backup => none
        own | - | su,-s,/bin/bash,postgres,-c,psql => none
        own | su | -s,/bin/bash,postgres,-c,psql => none
        own | gosu | postgres,psql => none
        own | - | su,-c,pgbackrest backup,postgres => none
        own | - | sh,-c,su -c 'pgbackrest backup' postgres => none
        own | - | setpriv,--reuid,postgres,--regid,postgres,--init-groups,psql => none
        own | - | cassandra,-f => /var/lib/cassandra
        own | - | echo,postgres => none";
    check(table, Server::of);
}

#[test]
fn a_server_is_presumed_where_something_writes_to_its_usual_directory() {
    let table = "\
        own | - | - | - | HOME/data => HOME
        own | /start.sh | - | - | /logs,/var/lib/mysql/ => /var/lib/mysql
        own | - | - | - | /bitnami/postgresql => /bitnami/postgresql/data
        own | - | - | PGDATA=/d | /d => /d
        own | - | - | PGDATA=/data/postgres | /data => none
        neo4j | /start.sh | - | - | /data => /data
        own | - | - | - | /data => none
        own | - | - | - | HOME/archive => none
        own | - | - | - | /bitnami/redis/data => none";
    check(table, Server::presumed);
}

proptest::proptest! {
    #[test]
    fn any_script_is_read_without_a_panic(script in "(postgres|su|-c|-D|[ ;&'\"=/\n\\\\é]){0,12}") {
        let mut container = container("own");
        for args in [vec!["sh", "-c", &script], script.split(' ').collect()] {
            container.args = args.into_iter().map(str::to_owned).collect();
            let is_server = Server::of(&container).is_some();
            proptest::prop_assert!(!is_server || script.contains("postgres"));
        }
    }
}
