//! Recognizes the servers of well-known databases, and where they keep their files.

use std::path::Path;

use crate::{mount::Mount, parse, service::ServiceSpec};

const POSTGRES_HOME: &str = "/var/lib/postgresql";

/// Public images of data stores, by the last part of their names, with their data directories.
const STORES: &[(&[&str], &str)] = &[
    (
        &["postgres", "postgis", "pgvector", "timescaledb"],
        POSTGRES_HOME,
    ),
    (&["mysql", "mariadb", "percona-server"], "/var/lib/mysql"),
    (&["mongo"], "/data/db"),
    (&["couchdb"], "/opt/couchdb/data"),
    (&["cassandra"], "/var/lib/cassandra"),
    (&["clickhouse-server"], "/var/lib/clickhouse"),
    (&["elasticsearch"], "/usr/share/elasticsearch/data"),
    (&["neo4j"], "/data"),
];

/// Returns the usual data directory of the image, which is the same for the images of one database.
#[must_use]
pub fn usual_directory(spec: &ServiceSpec) -> Option<&'static str> {
    let image = parse::image(&spec.task.container.image).ok()?.name;
    let name = image.rsplit('/').next()?;
    let (_, directory) = STORES.iter().find(|(names, _)| names.contains(&name))?;
    // Bitnami's images have directories of their own.
    (!image.contains("bitnami")).then_some(directory)
}

/// Returns the data directory if the service runs a known data store, and not a client from its image.
#[must_use]
pub fn data_directory(spec: &ServiceSpec) -> Option<&str> {
    let (container, usual) = (&spec.task.container, usual_directory(spec)?);
    let is_server = |first: &String| {
        first.starts_with('-')
            || ["postgres", "mysqld", "mariadbd", "mongod"].contains(&first.as_str())
    };
    if spec.mode.is_job()
        || !container.entrypoint.is_empty()
        || !container.args.first().is_none_or(is_server)
    {
        return None;
    }
    let in_args = |flag: &str| {
        let mut args = container.args.iter();
        let rest = args.find_map(|arg| arg.strip_prefix(flag))?;
        rest.strip_prefix('=')
            .or_else(|| args.next().map(String::as_str))
    };
    let chosen = if usual == POSTGRES_HOME {
        let mut variables = container.env.iter();
        in_args("-D").or_else(|| variables.find_map(|one| one.strip_prefix("PGDATA=")))
    } else {
        in_args("--datadir").or_else(|| in_args("--dbpath"))
    };
    Some(chosen.filter(|path| path.starts_with('/')).unwrap_or(usual))
}

/// Returns the major version of PostgreSQL if the image keeps the files of each in a directory of its own, as it does
/// from version 18 on.
#[must_use]
pub fn version_directory(spec: &ServiceSpec) -> Option<u32> {
    let (mount, _) = data_mount(spec)?;
    let image = parse::image(&spec.task.container.image).ok()?;
    let major = image.tag?.split(['.', '-']).next()?.parse().ok()?;
    let is_home = |path: &str| Path::new(path) == Path::new(POSTGRES_HOME);
    (major >= 18 && is_home(data_directory(spec)?) && is_home(&mount.target)).then_some(major)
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
    usual_directory(spec) == Some(POSTGRES_HOME)
}
