//! The sockets for Docker's API: their paths, and who may open them.
//!
//! They are beside the daemon's own socket. A daemon whose socket is in the directory of Docker Engine's uses other
//! names there, so it never takes the place of Docker's.
//!
//! Containers that mount Docker's socket get a socket of their own, which belongs to the group of Docker's. Stacks
//! name that group for clients that do not run as root. Its directory is closed, so the group gains nothing on the
//! host.

use std::{
    fs::{self, DirBuilder, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{self, Path, PathBuf},
};

use anyhow::Context;
use muster_agent::ApiSockets;
use muster_docker_api::Access;
use nix::unistd::{Gid, Group};

use crate::{
    settings::Settings,
    transport::socket::{self, Listener},
};

const NAME: &str = "docker.sock";
/// Name of the daemon's own socket, without its extension, unless a flag gives it another.
const OWN_NAME: &str = "muster";
/// Group of Docker Engine's socket, for the time before the engine has started.
const DOCKER_GROUP: &str = "docker";

/// Opens the sockets. This precedes the start of the agent, whose containers mount them. A socket that the user has
/// named must be free. The others are only missed by those who use them.
pub(crate) fn bind(
    settings: &Settings,
    group: Option<Gid>,
) -> anyhow::Result<Vec<(Listener, Access)>> {
    let paths = of_containers(settings);
    let mut sockets = Vec::new();
    let mut add = |bound: anyhow::Result<Listener>, access, is_named| match bound {
        Ok(listener) => {
            sockets.push((listener, access));
            Ok(())
        }
        Err(error) if is_named => Err(error),
        Err(error) => {
            tracing::warn!("a socket for Docker's API is missing: {error:#}");
            Ok(())
        }
    };
    let named = settings.docker_api_socket.clone();
    let is_named = named.is_some();
    let full = named.unwrap_or_else(|| usual_path(settings));
    add(socket::open(settings, &full, group), Access::Full, is_named)?;
    let is_named = settings.docker_api_read_only_socket.is_some();
    if !is_named {
        // A bind mount of the path creates an empty directory there if the socket is missing.
        drop(fs::remove_dir(&paths.read_only));
    }
    let read_only = socket::open(settings, &paths.read_only, group);
    add(read_only, Access::ReadOnly, is_named)?;
    let private = bind_private(settings, &paths.full, docker_group(settings).or(group));
    add(private, Access::Full, false)?;
    Ok(sockets)
}

/// Returns the sockets that containers get.
pub(crate) fn of_containers(settings: &Settings) -> ApiSockets {
    let own = settings.socket.file_stem().unwrap_or_default();
    let prefix = if own == OWN_NAME && !is_beside_docker(settings) {
        String::new()
    } else {
        // Several daemons can have their sockets in one directory.
        format!("{}-", own.to_string_lossy())
    };
    let inside = |directory: &str| {
        let directory = format!("{prefix}{directory}");
        settings.socket.with_file_name(directory).join(NAME)
    };
    let absolute = |path: PathBuf| path::absolute(&path).unwrap_or(path);
    let named = settings.docker_api_read_only_socket.clone();
    ApiSockets {
        full: absolute(inside("services")),
        read_only: absolute(named.unwrap_or_else(|| inside("read-only"))),
    }
}

/// Opens a socket that only the daemon's user and mounts can reach.
fn bind_private(settings: &Settings, path: &Path, group: Option<Gid>) -> anyhow::Result<Listener> {
    let directory = path.parent().unwrap_or(path);
    DirBuilder::new()
        .recursive(true)
        .create(directory)
        .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(0o700)))
        .with_context(|| format!("cannot create {}", directory.display()))?;
    socket::open(settings, path, group)
}

fn docker_group(settings: &Settings) -> Option<Gid> {
    // Other users cannot give a file to every group.
    if !nix::unistd::geteuid().is_root() {
        return None;
    }
    match fs::metadata(&settings.docker_socket) {
        Ok(socket) => Some(Gid::from_raw(socket.gid())),
        Err(_) => Some(Group::from_name(DOCKER_GROUP).ok()??.gid),
    }
}

fn is_beside_docker(settings: &Settings) -> bool {
    let directory = |path: &Path| path.parent().and_then(|parent| parent.canonicalize().ok());
    directory(&settings.socket) == directory(&settings.docker_socket)
}

/// Returns the path of the socket that needs no flag.
fn usual_path(settings: &Settings) -> PathBuf {
    if !is_beside_docker(settings) {
        return settings.socket.with_file_name(NAME);
    }
    let own = settings.socket.file_stem().unwrap_or_default();
    let own = own.to_string_lossy();
    settings.socket.with_file_name(format!("{own}-{NAME}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_of_docker_engine_is_never_taken() {
        let directory = tempfile::tempdir().unwrap();
        let beside = |docker: &Path| {
            let settings = Settings {
                socket: directory.path().join("muster.sock"),
                docker_socket: docker.to_owned(),
                ..Settings::for_tests(directory.path(), "127.0.0.1:1")
            };
            [usual_path(&settings), of_containers(&settings).read_only]
        };
        let paths = |names: [&str; 2]| names.map(|name| directory.path().join(name));
        let elsewhere = tempfile::tempdir().unwrap();
        assert_eq!(
            beside(&elsewhere.path().join(NAME)),
            paths([NAME, "read-only/docker.sock"])
        );
        let link = elsewhere.path().join("link");
        std::os::unix::fs::symlink(directory.path(), &link).unwrap();
        for docker in [directory.path().join(NAME), link.join(NAME)] {
            assert_eq!(
                beside(&docker),
                paths(["muster-docker.sock", "muster-read-only/docker.sock"])
            );
        }
    }
}
