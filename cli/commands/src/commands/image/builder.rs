//! Runs docker, podman or buildah on this machine, without a shell.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use muster_compose::{build::BuildCommand, stack::ContentSource};
use tokio::{process::Command, time::timeout};

use crate::{environment::CommandEnvironment, error::Error};
use muster_archive::LocalImage;

/// An engine that hangs must not stop a deployment.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
const BUILDKIT: (&str, &str) = ("DOCKER_BUILDKIT", "1");

#[derive(Debug)]
pub(crate) struct ImageBuilder {
    pub(crate) name: &'static str,
    path: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImageOrigin {
    /// No registry is known to have the image.
    Built,
    Registry,
    /// Docker's containerd store lists a digest for every image: its id, which is not the digest of its configuration.
    /// Only an export shows the origin and that digest.
    Unknown,
}

impl ImageBuilder {
    /// Returns those in `PATH` in the order of preference, or the one that `MUSTER_BUILDER` names.
    pub(crate) fn installed(environment: &dyn CommandEnvironment) -> Vec<Self> {
        let paths = environment.variable("PATH").unwrap_or_default();
        let chosen = environment.variable("MUSTER_BUILDER").unwrap_or_default();
        let find = |name: &'static str| {
            let mut paths = std::env::split_paths(&paths)
                .filter(|dir| dir.is_absolute())
                .map(|dir| dir.join(name));
            Some(Self {
                name,
                path: paths.find(|path| crate::commands::dial_stdio::is_other_program(path))?,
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
        Some(with_algorithm(&id))
    }

    /// Returns when the image was built or got its name on this machine, in milliseconds since 1970. A build from the
    /// cache keeps an older time of creation. Docker has one time for all names, so it counts only for the sole one.
    pub(crate) async fn built_at(&self, image: &str) -> Option<u64> {
        let format = match self.name {
            "docker" => {
                "{{.Created}} {{if eq (len .RepoTags) 1}}{{json .Metadata.LastTagTime}}{{end}}"
            }
            "podman" => "{{.Created.UnixMilli}}",
            _ => "{{.OCIv1.Created.UnixMilli}}",
        };
        let times = self.inspect(image, format).await?;
        let millis = |time: &str| {
            time.parse().ok().or_else(|| {
                muster_types::rfc3339::UtcTime::parse(time.trim_matches('"'))?.unix_millis()
            })
        };
        times.split(' ').filter_map(millis).max()
    }

    /// Returns what the builder says about the image with this name and id.
    pub(crate) async fn origin(&self, image: &str, id: &str) -> ImageOrigin {
        if self.name != "docker" {
            let local = format!("localhost/{}", image.trim_start_matches("localhost/"));
            return match self.id(&local).await {
                Some(_) => ImageOrigin::Built,
                None => ImageOrigin::Registry,
            };
        }
        match self.inspect(image, "{{json .RepoDigests}}").await {
            Some(digests) if digests.contains(id) => ImageOrigin::Unknown,
            Some(digests) if !digests.contains('@') => ImageOrigin::Built,
            Some(_) | None => ImageOrigin::Registry,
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
            File::open(path)
        };
        let archive = saved.await.map_err(|error| {
            Error::Failed(format!(
                "cannot export image {name}: {error}; read its output above, and check that TMPDIR has \
                 room, or send the image's file with `muster image push --archive`"
            ))
        })?;
        into.add(archive, name).map_err(|error| {
            Error::Failed(format!(
                "cannot read {}'s export of image {name}: {error}; build or pull the image again",
                self.name
            ))
        })
    }

    /// Returns whether `docker build` is buildx. Some of its builders keep the result in their cache by default.
    async fn has_load_flag(&self, needs_buildkit: bool) -> bool {
        let mut help = self.command(["build", "--help"]);
        help.envs(needs_buildkit.then_some(BUILDKIT));
        let help = timeout(INSPECT_TIMEOUT, help.output()).await;
        let help = help.ok().and_then(Result::ok);
        help.is_some_and(|help| String::from_utf8_lossy(&help.stdout).contains("--load"))
    }

    /// Builds the image and returns one of its [`LocalImage::ids`]. `None` builds for this machine.
    pub(crate) async fn build(
        &self,
        name: &str,
        build: &BuildCommand,
        platform: Option<&str>,
    ) -> io::Result<String> {
        let mut command = self.command(["build", "--tag", name]);
        let dir = tempfile::tempdir()?;
        // An attestation has the time of its build.
        command
            .env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
            .args(&build.flags)
            .args(platform.map(|platform| format!("--platform={platform}")));
        for (number, (id, source)) in build.secrets.iter().enumerate() {
            // The name of the project's variable could mean something to the builder.
            let variable = format!("MUSTER_BUILD_SECRET_{number}");
            match source {
                ContentSource::Path(path) => {
                    command.arg(format!("--secret=id={id},src={}", path.display()))
                }
                ContentSource::Bytes(bytes) => command
                    .arg(format!("--secret=id={id},env={variable}"))
                    .env(variable, OsStr::from_bytes(bytes)),
                ContentSource::External | ContentSource::Deployed => continue,
            };
        }
        if self.name == "docker" {
            let needs_buildkit = !build.secrets.is_empty()
                || build.flags.iter().any(|flag| {
                    ["--ssh", "--build-context"]
                        .iter()
                        .any(|name| flag.starts_with(name))
                });
            command.envs(needs_buildkit.then_some(BUILDKIT));
            command.args(self.has_load_flag(needs_buildkit).await.then_some("--load"));
        } else {
            // Without the cache each build differs, and the format of OCI has no health check.
            command.args(["--layers", "--format=docker"]);
        }
        if let Some(text) = &build.inline_dockerfile {
            let file = dir.path().join("Dockerfile");
            fs::write(&file, text)?;
            command.arg("--file").arg(file);
        }
        let id = dir.path().join("id");
        command.arg("--iidfile").arg(&id);
        command.arg("--").arg(&build.context);
        self.run(command).await?;
        let id = fs::read_to_string(id)
            .map_err(|_| io::Error::other(format!("{} has named no image", self.name)))?;
        Ok(with_algorithm(id.trim()))
    }
}

/// Podman and buildah print ids without it.
fn with_algorithm(id: &str) -> String {
    format!("sha256:{}", id.trim_start_matches("sha256:"))
}
