//! Recognizes the servers of well-known databases, and where they keep their files.

mod command;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use self::command::CommandLine;
use crate::{
    container::ContainerSpec, mount::Mount, parse, service::ServiceSpec, volume::SHARES_DATA_LABEL,
};

const POSTGRES_HOME: &str = "/var/lib/postgresql";
/// Bitnami's images keep their files in `NAME/data` below this.
const BITNAMI_HOME: &str = "/bitnami";
/// With these flags, a server only prints something, or rejects a directory that has files.
const HARMLESS: [&str; 8] = [
    "--help",
    "-?",
    "--version",
    "-V",
    "-C",
    "--validate-config",
    "--initialize",
    "--initialize-insecure",
];

#[derive(Debug, PartialEq, Eq)]
pub struct Database {
    /// Last parts of the names of public images.
    images: &'static [&'static str],
    /// The same of Bitnami, without a suffix such as `-galera`.
    bitnami: &'static [&'static str],
    /// They start the server.
    programs: &'static [&'static str],
    /// Where its images keep the files. The first is that of the official one.
    directories: &'static [&'static str],
    /// These two choose another directory.
    flags: &'static [&'static str],
    variables: &'static [&'static str],
}

const POSTGRES: Database = Database {
    images: &["postgres", "postgis", "pgvector", "timescaledb"],
    bitnami: &["postgresql"],
    programs: &["postgres", "postmaster", "pg_ctl"],
    directories: &[POSTGRES_HOME, "/home/postgres/pgdata"],
    flags: &["-D", "--pgdata"],
    variables: &["POSTGRESQL_DATA_DIR", "PGDATA"],
};

const DATABASES: [Database; 8] = [
    POSTGRES,
    Database {
        images: &["mysql", "mariadb", "percona-server"],
        bitnami: &["mysql", "mariadb"],
        programs: &["mysqld", "mariadbd", "mysqld_safe", "mariadbd-safe"],
        directories: &["/var/lib/mysql"],
        flags: &["--datadir"],
        variables: &[],
    },
    Database {
        images: &["mongo"],
        bitnami: &["mongodb"],
        programs: &["mongod"],
        directories: &["/data/db"],
        flags: &["--dbpath"],
        variables: &[],
    },
    Database::named(&["couchdb"], &["/opt/couchdb/data"]),
    Database::named(&["cassandra"], &["/var/lib/cassandra"]),
    Database {
        bitnami: &["clickhouse"],
        ..Database::named(&["clickhouse-server"], &["/var/lib/clickhouse"])
    },
    Database {
        programs: &["elasticsearch", "eswrapper"],
        ..Database::named(&["elasticsearch"], &["/usr/share/elasticsearch/data"])
    },
    Database::named(&["neo4j"], &["/data"]),
];

/// A database, and the directory in which an image keeps its files by default.
type Installation = (&'static Database, PathBuf);

impl Database {
    const fn named(names: &'static [&'static str], directories: &'static [&'static str]) -> Self {
        Self {
            images: names,
            bitnami: names,
            programs: names,
            directories,
            flags: &[],
            variables: &[],
        }
    }

    /// The lock file of PostgreSQL names a process id, which stops no server in another container.
    #[must_use]
    pub fn is_postgres(&self) -> bool {
        *self == POSTGRES
    }

    fn official(is_wanted: impl Fn(&&Self) -> bool) -> Option<Installation> {
        let database = DATABASES.iter().find(is_wanted)?;
        Some((database, database.directories.first()?.into()))
    }

    fn of_bitnami(name: &str) -> Option<Installation> {
        let mut plain = ["-repmgr", "-galera"].into_iter();
        let name = plain.find_map(|end| name.strip_suffix(end)).unwrap_or(name);
        let database = DATABASES.iter().find(|one| one.bitnami.contains(&name))?;
        Some((database, Path::new(BITNAMI_HOME).join(name).join("data")))
    }

    fn of_image(container: &ContainerSpec) -> Option<Installation> {
        let image = parse::image(&container.image).ok()?.name;
        let name = image.rsplit('/').next()?;
        if image.contains("bitnami") {
            Self::of_bitnami(name)
        } else {
            Self::official(|one| one.images.contains(&name))
        }
    }

    fn of_program(path: &str) -> Option<Installation> {
        let script = path.strip_prefix("/opt/bitnami/scripts/");
        match script.and_then(|script| script.strip_suffix("/run.sh")) {
            Some(name) => Self::of_bitnami(name),
            None => Self::official(|one| one.programs.contains(&command::file_name(path))),
        }
    }

    fn of_mount(mount: &Mount) -> Option<Installation> {
        let target = Path::new(&mount.target);
        let home = target.parent().filter(|_| target.ends_with("data"));
        let mut homes = [Some(target), home].into_iter().flatten();
        homes.find_map(|home| match home.strip_prefix(BITNAMI_HOME) {
            Ok(name) => Self::of_bitnami(name.to_str()?),
            // Many other images have this one.
            Err(_) if home == Path::new("/data") => None,
            Err(_) => {
                let is_known = |one: &&Self| one.directories.iter().any(|it| home == Path::new(it));
                Some((DATABASES.iter().find(is_known)?, home.to_owned()))
            }
        })
    }
}

/// The server that a container runs.
#[derive(Debug, PartialEq, Eq)]
pub struct Server {
    pub database: &'static Database,
    /// In the container.
    pub directory: PathBuf,
}

impl Server {
    /// Returns the server if the command starts one, or the image is known and has its own command.
    #[must_use]
    pub fn of(container: &ContainerSpec) -> Option<Self> {
        let of_image = Database::of_image(container);
        let has_flags = |first: &String| first.starts_with('-');
        if container.entrypoint.is_empty() && container.args.first().is_none_or(has_flags) {
            return Self::started(container, of_image?, &CommandLine::of(&container.args));
        }
        command::programs(container).find_map(|(program, line)| {
            let is_control = command::file_name(&program) == "pg_ctl";
            let starts = !is_control || line.has_any(&["start", "restart"]);
            let started = Database::of_program(&program).filter(|_| starts)?;
            let installed = of_image.clone().filter(|(known, _)| *known == started.0);
            Self::started(container, installed.unwrap_or(started), &line)
        })
    }

    /// The same, but any other program counts as one if it writes where the images of a database keep their files. A
    /// script or an image of its own may hide the server.
    #[must_use]
    pub fn presumed(container: &ContainerSpec) -> Option<Self> {
        Self::of(container).or_else(|| {
            let mut written = container.mounts.iter().filter(|it| it.is_exclusive());
            let installed = written.find_map(Database::of_mount).or_else(|| {
                let named = variable(container, "PGDATA").filter(|it| container.has_target(it));
                let of_variable = named.map(|directory| (&POSTGRES, directory.into()));
                of_variable.or_else(|| Database::of_image(container))
            })?;
            Self::started(container, installed, &CommandLine::of(&[]))
        })
    }

    fn started(
        container: &ContainerSpec,
        (database, usual): Installation,
        line: &CommandLine,
    ) -> Option<Self> {
        let in_flags = database.flags.iter().filter_map(|flag| line.value(flag));
        let in_variables = database.variables.iter();
        let chosen = in_flags
            .chain(in_variables.filter_map(|name| variable(container, name)))
            .find(|path| path.starts_with('/'));
        // A shell may give each task another directory.
        let mut words = container.entrypoint.iter().chain(&container.args);
        let is_computed = chosen.is_some_and(|path| path.contains('$'))
            || words.any(|word| word.contains("PGDATA="));
        (!line.has_any(&HARMLESS) && !is_computed).then(|| Self {
            database,
            directory: chosen.map_or(usual, PathBuf::from),
        })
    }

    /// Returns the mount that contains the directory, and the path of that inside the mount. Returns `None` if that is
    /// read-only or without a name.
    #[must_use]
    pub fn mount<'a>(&self, container: &'a ContainerSpec) -> Option<(&'a Mount, PathBuf)> {
        // Up to version 17, the images of PostgreSQL keep their files there.
        let below = self.directory.join("data");
        let is_below = |mount: &Mount| below == Path::new(&mount.target);
        let has_own = container.mounts.iter().any(is_below);
        written_mount(container, if has_own { &below } else { &self.directory })
    }
}

/// Returns the value of an environment variable.
#[must_use]
pub fn variable<'a>(container: &'a ContainerSpec, name: &str) -> Option<&'a str> {
    let mut entries = container.env.iter().rev();
    entries.find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
}

/// The same as [`Server::mount`] for any directory of the container.
#[must_use]
pub fn written_mount<'a>(
    container: &'a ContainerSpec,
    directory: &Path,
) -> Option<(&'a Mount, PathBuf)> {
    let mounts = container.mounts.iter();
    let containing =
        mounts.filter_map(|mount| Some((mount, directory.strip_prefix(&mount.target).ok()?)));
    let (mount, inside) = containing.min_by_key(|(_, inside)| inside.components().count())?;
    mount.is_exclusive().then(|| (mount, inside.to_owned()))
}

/// Returns the data directory if the service runs a public image of a database, and not a client from that.
#[must_use]
pub fn data_directory(spec: &ServiceSpec) -> Option<PathBuf> {
    let container = &spec.task.container;
    Database::of_image(container)
        .filter(|_| !spec.mode.is_job() && container.entrypoint.is_empty())?;
    Some(Server::of(container)?.directory)
}

/// Returns the major version of PostgreSQL if the image keeps the files of each in a directory of its own, as it does
/// from version 18 on.
#[must_use]
pub fn version_directory(container: &ContainerSpec, server: &Server) -> Option<u32> {
    Database::of_image(container)?;
    let (mount, _) = server.mount(container)?;
    let image = parse::image(&container.image).ok()?;
    let major = image.tag?.split(['.', '-']).next()?.parse().ok()?;
    let home = Path::new(POSTGRES_HOME);
    (major >= 18 && server.directory == home && Path::new(&mount.target) == home).then_some(major)
}

/// Returns the [presumed](Server::presumed) server of a service that may not share its data, with its mount and the
/// path inside of that.
#[must_use]
pub fn data_mount(spec: &ServiceSpec) -> Option<(Server, &Mount, PathBuf)> {
    let container = &spec.task.container;
    if !container.mounts.iter().any(Mount::is_exclusive) || spec.shares_data() {
        return None;
    }
    let server = if spec.mode.is_job() {
        Server::of(container)
    } else {
        Server::presumed(container)
    }?;
    let (mount, path) = server.mount(container)?;
    Some((server, mount, path))
}

/// Says why the service does not get the order start-first.
#[must_use]
pub fn start_first_warning(spec: &ServiceSpec) -> Option<String> {
    let (_, mount, _) = data_mount(spec)?;
    Some(format!(
        "the old task stops first despite start-first, because two databases would corrupt the \
         files in {}; remove start-first",
        mount.target
    ))
}

/// Why a task or a command does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a task of service {holder} runs a database on the files in {volume}, and a second one would \
     corrupt them; connect with a client, use another volume, keep one service with one replica, \
     or update with `--update-order stop-first --force`; if this starts no server on those files, \
     set the service label {SHARES_DATA_LABEL}=true"
)]
pub struct SecondServer {
    pub holder: String,
    pub volume: String,
}
