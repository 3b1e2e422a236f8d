//! Runs docker, podman or buildah on this machine, without a shell.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use muster_compose::build::BuildCommand;
use tokio::{process::Command, time::timeout};

use super::archive::LocalImage;
use crate::{environment::CommandEnvironment, error::Error};

/// An engine that hangs must not stop a deployment.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct ImageBuilder {
    pub(crate) name: &'static str,
    path: PathBuf,
}

impl ImageBuilder {
    /// Returns those in `PATH` in the order of preference, or the one that `MUSTER_BUILDER` names.
    pub(crate) fn installed(environment: &dyn CommandEnvironment) -> Vec<Self> {
        let (paths, chosen) = (
            environment.variable("PATH").unwrap_or_default(),
            environment.variable("MUSTER_BUILDER").unwrap_or_default(),
        );
        let find = |name: &'static str| {
            let mut paths = std::env::split_paths(&paths)
                .filter(|dir| dir.is_absolute())
                .map(|dir| dir.join(name));
            Some(Self {
                name,
                path: paths.find(|path| crate::dial_stdio::is_other_program(path))?,
            })
        };
        ["docker", "podman", "buildah"]
            .into_iter()
            .filter(|name| chosen.is_empty() || chosen == *name)
            .filter_map(find)
            .collect()
    }

    fn command(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = Command::new(&self.path);
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn inspect(&self, image: &str, format: &str) -> Option<String> {
        let output = timeout(
            INSPECT_TIMEOUT,
            self.command(["inspect", "--type=image", "--format", format, "--", image])
                .output(),
        )
        .await
        .ok()?
        .ok()?;
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    pub(crate) async fn id(&self, image: &str) -> Option<String> {
        let id = self
            .inspect(
                image,
                if self.name == "buildah" {
                    "{{.FromImageID}}"
                } else {
                    "{{.Id}}"
                },
            )
            .await?;
        Some(format!("sha256:{}", id.trim_start_matches("sha256:")))
    }

    /// In milliseconds since 1970.
    pub(crate) async fn created_at(&self, image: &str) -> Option<u64> {
        let format = if self.name == "docker" {
            "{{.Created}}"
        } else if self.name == "podman" {
            "{{.Created.UnixMilli}}"
        } else {
            "{{.OCIv1.Created.UnixMilli}}"
        };
        let time = self.inspect(image, format).await?;
        time.parse().ok().or_else(|| {
            chrono::DateTime::parse_from_rfc3339(&time)
                .ok()?
                .timestamp_millis()
                .try_into()
                .ok()
        })
    }

    /// Returns whether no registry is known to have the image.
    pub(crate) async fn has_built(&self, image: &str) -> bool {
        if self.name == "docker" {
            self.inspect(image, "{{json .RepoDigests}}")
                .await
                .is_some_and(|digests| !digests.contains('@'))
        } else {
            self.id(&format!(
                "localhost/{}",
                image.trim_start_matches("localhost/")
            ))
            .await
            .is_some()
        }
    }

    /// Shows the builder's output as progress.
    async fn run(&self, mut command: Command) -> io::Result<()> {
        let status = command.stdout(io::stderr()).status().await?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!(
                "{} has failed ({status})",
                self.name
            )))
        }
    }

    pub(crate) async fn save(&self, name: &str, into: &mut LocalImage) -> Result<(), Error> {
        let saved = async {
            let dir = tempfile::tempdir()?;
            let path = dir.path().join("image.tar").display().to_string();
            self.run(if self.name == "buildah" {
                self.command(["push", "--quiet", name, &format!("docker-archive:{path}")])
            } else {
                self.command(["save", "--output", &path, name])
            })
            .await?;
            into.add(File::open(path)?, name)
        };
        saved.await.map_err(|error| {
            Error::Failed(format!(
                "cannot export image {name}: {error}; check that TMPDIR has room for it"
            ))
        })
    }

    /// `None` builds for this machine.
    pub(crate) async fn build(
        &self,
        name: &str,
        build: &BuildCommand,
        platform: Option<&str>,
    ) -> io::Result<()> {
        let (mut command, dir) = (self.command(["build", "--tag", name]), tempfile::tempdir()?);
        // An attestation has the time of its build.
        command
            .env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
            .args(&build.flags)
            .args(platform.map(|platform| format!("--platform={platform}")));
        if self.name != "docker" {
            // Without the cache each build differs, and the format of OCI has no health check.
            command.args(["--layers", "--format=docker"]);
        } else if build.flags.iter().any(|flag| {
            ["--secret", "--ssh", "--build-context"]
                .iter()
                .any(|name| flag.starts_with(name))
        }) {
            command.env("DOCKER_BUILDKIT", "1");
        }
        if let Some(text) = &build.inline_dockerfile {
            let file = dir.path().join("Dockerfile");
            fs::write(&file, text)?;
            command.arg("--file").arg(file);
        }
        command.arg("--").arg(&build.context);
        self.run(command).await
    }
}
