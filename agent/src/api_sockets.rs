//! Gives Muster's Docker API to containers whose spec mounts Docker's socket.
//!
//! The source of the mount is replaced just before the engine creates the container, so it is the same for all
//! engines, and specs keep the path that their author wrote.

use std::{borrow::Cow, path::PathBuf, sync::Arc};

use muster_types::{
    assignment::Assignment,
    mount::{ApiSocket, MountSource},
};

/// Absolute paths of this daemon's sockets for containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiSockets {
    pub full: PathBuf,
    pub read_only: PathBuf,
}

impl ApiSockets {
    /// Returns the assignment with the sources that this host mounts.
    pub(crate) fn mounted_in<'a>(&self, assignment: &'a Assignment) -> Cow<'a, Assignment> {
        let mut mounted = Cow::Borrowed(assignment);
        let mounts = &assignment.template.spec.container.mounts;
        for (index, mount) in mounts.iter().enumerate() {
            let path = match mount.source.api_socket() {
                Some(ApiSocket::Full) => &self.full,
                Some(ApiSocket::ReadOnly) => &self.read_only,
                None => continue,
            };
            let template = Arc::make_mut(&mut mounted.to_mut().template);
            // The options are dropped, because one of them creates a directory in place of a missing socket.
            template.spec.container.mounts[index].source =
                MountSource::bind(path.to_string_lossy());
        }
        mounted
    }

    /// Returns the paths that this host bind-mounts into the task's container.
    pub(crate) fn bind_sources(&self, assignment: &Assignment) -> Vec<PathBuf> {
        let mounted = self.mounted_in(assignment);
        let mounts = mounted.template.spec.container.mounts.iter();
        mounts
            .filter_map(|mount| match &mount.source {
                // `/var/run` is a link to `/run`.
                MountSource::Bind { path, .. } if path.starts_with("/var/run/") => Some(
                    [path.as_str(), path.trim_start_matches("/var")]
                        .map(PathBuf::from)
                        .to_vec(),
                ),
                MountSource::Bind { path, .. } => Some(vec![PathBuf::from(path)]),
                _ => None,
            })
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_types::mount::{BindOptions, Mount};

    use super::*;

    #[test]
    fn only_the_well_known_paths_are_replaced() {
        let sockets = ApiSockets {
            full: "/d/full.sock".into(),
            read_only: "/d/read.sock".into(),
        };
        let created = |path: &str| MountSource::Bind {
            path: path.to_owned(),
            options: BindOptions {
                create_source: true,
                ..BindOptions::default()
            },
        };
        for (written, expected) in [
            ("/var/run/docker.sock", MountSource::bind("/d/full.sock")),
            ("//var/run/docker.sock", MountSource::bind("/d/full.sock")),
            ("/run/docker.sock", MountSource::bind("/d/full.sock")),
            (ApiSocket::READ_ONLY, MountSource::bind("/d/read.sock")),
            ("/var/run", created("/var/run")),
            (
                "/etc/docker/docker.sock",
                created("/etc/docker/docker.sock"),
            ),
        ] {
            let mount = |source| Mount {
                source,
                target: "/socket".to_owned(),
                read_only: true,
            };
            let mut assignment = Arc::unwrap_or_clone(crate::task::fixture::assignment(1));
            let template = Arc::make_mut(&mut assignment.template);
            template.spec.container.mounts = vec![mount(created(written))];
            let mounted = sockets.mounted_in(&assignment);
            assert_eq!(mounted.template.spec.container.mounts, [mount(expected)]);
        }
    }
}
