//! Recognizes the servers of well-known databases, and where they keep their files.

use std::path::Path;

use crate::{mount::Mount, parse, service::ServiceSpec};

const POSTGRES: &[&str] = &["postgres", "postgis", "pgvector", "timescaledb"];

/// Public images of data stores, by the last part of their names, with their data directories.
const STORES: &[(&[&str], &str)] = &[
    (POSTGRES, "/var/lib/postgresql"),
    (&["mysql", "mariadb", "percona-server"], "/var/lib/mysql"),
    (&["mongo"], "/data/db"),
    (&["couchdb"], "/opt/couchdb/data"),
    (&["cassandra"], "/var/lib/cassandra"),
    (&["clickhouse-server"], "/var/lib/clickhouse"),
    (&["elasticsearch"], "/usr/share/elasticsearch/data"),
    (&["neo4j"], "/data"),
];

/// Returns the data directory if the service runs a known data store, and not a client from its image.
#[must_use]
pub fn data_directory(spec: &ServiceSpec) -> Option<&str> {
    let container = &spec.task.container;
    let image = parse::image(&container.image).ok()?.name;
    let name = image.rsplit('/').next()?;
    let (_, directory) = STORES.iter().find(|(names, _)| names.contains(&name))?;
    let is_server = |first: &String| {
        first.starts_with('-')
            || ["postgres", "mysqld", "mariadbd", "mongod"].contains(&first.as_str())
    };
    // Bitnami's images have directories of their own.
    if spec.mode.is_job()
        || !container.entrypoint.is_empty()
        || !container.args.first().is_none_or(is_server)
        || image.contains("bitnami")
    {
        return None;
    }
    Some(
        container
            .env
            .iter()
            .find_map(|variable| variable.strip_prefix("PGDATA="))
            .unwrap_or(directory),
    )
}

/// Returns the mount that contains the [`data_directory`], and the path of that inside the mount. Returns `None` if
/// that is read-only or without a name, or the service may share its data.
#[must_use]
pub fn data_mount(spec: &ServiceSpec) -> Option<(&Mount, &Path)> {
    let directory = Path::new(data_directory(spec)?);
    let mounts = spec.task.container.mounts.iter();
    let containing = mounts.filter_map(|mount| {
        // Up to version 17, the images of PostgreSQL keep their files there.
        let is_data = directory.join("data") == Path::new(&mount.target);
        let inside = directory.strip_prefix(&mount.target).ok();
        Some((mount, inside.or(is_data.then_some(Path::new("")))?))
    });
    containing
        .max_by_key(|(mount, _)| Path::new(&mount.target).components().count())
        .filter(|(mount, _)| mount.is_exclusive() && !spec.shares_data())
}

/// Says why the service does not get the order start-first.
#[must_use]
pub fn start_first_warning(spec: &ServiceSpec) -> Option<String> {
    let (mount, _) = data_mount(spec)?;
    Some(format!(
        "the old task stops first despite start-first, because two databases would corrupt the \
         files in {}; remove start-first",
        mount.target
    ))
}

/// The lock file of PostgreSQL names a process id, which stops no server in another container.
#[must_use]
pub fn is_postgres(spec: &ServiceSpec) -> bool {
    parse::image(&spec.task.container.image).is_ok_and(|image| {
        image
            .name
            .rsplit('/')
            .next()
            .is_some_and(|name| POSTGRES.contains(&name))
    })
}
