//! Builds, inspects and exports images with the docker, podman or buildah on the user's machine.
//!
//! `image push`, the builds of a stack, and [`super::share`] call this module. It hides the differences between the
//! three programs, and knows nothing about the cluster.
//!
//! No shell interprets their arguments. The programs read no input, and are stopped if their future is dropped or, on
//! Linux, this process dies. Their output never reaches this command's standard output. The value of a build secret is
//! never part of a command line.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{fd::BorrowedFd, unix::ffi::OsStrExt},
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use muster_archive::LocalImage;
use muster_compose::{build::BuildCommand, stack::ContentSource};
use muster_types::rfc3339::UtcTime;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    process::{Child, Command},
    sync::mpsc,
    time::timeout,
};

use crate::{
    commands::{dial_stdio::is_other_program, registry::docker_config::may_select_builder},
    environment::CommandEnvironment,
    error::Error,
};

/// Maximum time for a query to a builder. An engine that hangs must not block a deployment.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The environment variable that makes `docker build` use `BuildKit`, and its value.
const ENABLE_BUILDKIT: (&str, &str) = ("DOCKER_BUILDKIT", "1");
/// Maximum length of a line of a build's output. A longer one is split.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Waits for the end of its input, and then runs its arguments. Its standard output stays open as descriptor 3.
const RUN_AFTER_INPUT: &str = r#"read -r line; exec "$@" 3>&1 >/dev/null"#;
/// The supported programs, in the order of preference.
const PROGRAMS: [&str; 3] = ["docker", "podman", "buildah"];

/// One of the [`PROGRAMS`] that is installed on this machine.
#[derive(Debug)]
pub(crate) struct ImageBuilder {
    pub(crate) name: &'static str,
    path: PathBuf,
}

/// Where the output of a build goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BuildOutput<'a> {
    /// To standard error, where the builder may draw on a terminal.
    Direct,
    /// To a queue, as whole lines that begin with the image's name. This is for builds that run together.
    Lines(&'a mpsc::Sender<String>),
}

/// Where an image in a builder's store has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImageOrigin {
    /// No registry is known to have the image.
    Built,
    /// The image was pulled from a registry or pushed to one.
    Registry,
    /// Only an export of the image shows its origin and the digest of its configuration.
    ///
    /// This is the case with Docker's containerd store. It lists a repository digest for every image, even for one that
    /// was built here. That digest is also the image's id, which is not the digest of its configuration.
    Unknown,
}

impl ImageBuilder {
    /// Returns the builders in `PATH`, in the order of preference. If `MUSTER_BUILDER` names one, returns at most that.
    pub(crate) fn installed(environment: &dyn CommandEnvironment) -> Vec<Self> {
        let search_path = environment.variable("PATH").unwrap_or_default();
        let requested = environment.variable("MUSTER_BUILDER").unwrap_or_default();
        PROGRAMS
            .into_iter()
            .filter(|name| requested.is_empty() || requested == *name)
            .filter_map(|name| Self::find(name, &search_path))
            .collect()
    }

    /// Looks for the program in the absolute directories of the search path. A link to muster itself does not count.
    fn find(name: &'static str, search_path: &str) -> Option<Self> {
        let path = std::env::split_paths(search_path)
            .filter(|directory| directory.is_absolute())
            .map(|directory| directory.join(name))
            .find(|path| is_other_program(path))?;
        Some(Self { name, path })
    }

    fn command(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = Command::new(&self.path);
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        #[cfg(target_os = "linux")]
        stop_with_this_process(&mut command);
        command
    }

    /// Returns the output of the program's `inspect` with this Go template. Returns `None` after any failure, such as
    /// an unknown image or a timeout.
    async fn inspect(&self, image: &str, template: &str) -> Option<String> {
        let mut command =
            self.command(["inspect", "--type=image", "--format", template, "--", image]);
        let output = timeout(INSPECT_TIMEOUT, command.output())
            .await
            .ok()?
            .ok()?;
        if !output.status.success() {
            return None;
        }
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Returns the image's id as `sha256:…`, or `None` if the builder does not have the image.
    pub(crate) async fn id(&self, image: &str) -> Option<String> {
        let template = match self.name {
            "buildah" => "{{.FromImageID}}",
            _ => "{{.Id}}",
        };
        let id = self.inspect(image, template).await?;
        Some(with_algorithm(&id))
    }

    /// Returns when the image was built or got its name on this machine, in milliseconds since the Unix epoch.
    ///
    /// A build from the cache keeps an older time of creation, so the time of the last tagging counts too. Docker
    /// records one such time for all names of an image. It is therefore used only if the image has a single name.
    pub(crate) async fn built_at(&self, image: &str) -> Option<u64> {
        let template = match self.name {
            "docker" => {
                "{{.Created}} {{if eq (len .RepoTags) 1}}{{json .Metadata.LastTagTime}}{{end}}"
            }
            "podman" => "{{.Created.UnixMilli}}",
            _ => "{{.OCIv1.Created.UnixMilli}}",
        };
        let times = self.inspect(image, template).await?;
        times.split(' ').filter_map(parse_unix_millis).max()
    }

    /// Returns the origin of the image with this name and id, as far as the builder knows it without an export.
    pub(crate) async fn origin(&self, image: &str, id: &str) -> ImageOrigin {
        if self.name != "docker" {
            // Podman and buildah put the images that they build below `localhost/`.
            let local_name = format!("localhost/{}", image.trim_start_matches("localhost/"));
            return match self.id(&local_name).await {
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

    /// Runs the command until it exits. Its output goes to standard error, where the user sees it as progress.
    async fn run(&self, mut command: Command) -> io::Result<()> {
        let status = command.stdout(io::stderr()).status().await?;
        self.check(status)
    }

    /// Runs the command until it exits, and queues its output as lines that begin with `name`.
    async fn run_prefixed(
        &self,
        mut command: Command,
        name: &str,
        lines: &mpsc::Sender<String>,
    ) -> io::Result<()> {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let stdout = queue_lines(child.stdout.take(), name, lines);
        let stderr = queue_lines(child.stderr.take(), name, lines);
        tokio::try_join!(stdout, stderr)?;
        self.check(child.wait().await?)
    }

    fn check(&self, status: ExitStatus) -> io::Result<()> {
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!(
                "{} has failed ({status})",
                self.name
            )))
        }
    }

    /// Has docker's engine search a registry. Only that registry learns whether the request has arrived.
    pub(crate) async fn search(&self, term: &str) {
        let mut command = self.command(["search", "--", term]);
        drop(timeout(INSPECT_TIMEOUT, command.output()).await);
    }

    /// Gives an image of docker the further name `target`. Returns whether that has succeeded.
    pub(crate) async fn tag(&self, name: &str, target: &str) -> bool {
        let mut command = self.command(["tag", "--", name, target]);
        let output = timeout(INSPECT_TIMEOUT, command.output()).await;
        matches!(output, Ok(Ok(output)) if output.status.success())
    }

    /// Starts a process that removes the name `target` once the result is dropped, or this process exits in any way.
    ///
    /// It keeps the registry's socket open until then. So no other command uses the same name, and no other user
    /// receives the layers of a push that is being stopped.
    pub(crate) fn untag_later(&self, target: &str, registry: BorrowedFd<'_>) -> io::Result<Child> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", RUN_AFTER_INPUT, "sh"]).arg(&self.path);
        command.args(["rmi", "--no-prune", "--", target]);
        command.stdin(Stdio::piped()).stderr(Stdio::null());
        command.stdout(registry.try_clone_to_owned()?);
        // Ctrl-C stops the whole process group of this command.
        command.process_group(0).spawn()
    }

    /// Has docker's engine push the image with the name `target`. The output and the result are dropped, because the
    /// registry knows best what has arrived.
    pub(crate) async fn push(&self, target: &str) {
        let mut command = self.command(["push", "--quiet", "--", target]);
        command.env_remove("DOCKER_CONTENT_TRUST");
        drop(command.output().await);
    }

    /// Exports the image with this name from the builder, and adds it to `image`.
    pub(crate) async fn save(&self, name: &str, image: &mut LocalImage) -> Result<(), Error> {
        let archive = self.export_archive(name).await.map_err(|error| {
            Error::Failed(format!(
                "cannot export image {name}: {error}; read its output above, and check that TMPDIR has \
                 room, or send the image's file with `muster image push --archive FILE {name}`"
            ))
        })?;
        image.add(archive, name).map_err(|error| {
            Error::Failed(format!(
                "cannot read {}'s export of image {name}: {error}; build or pull the image again",
                self.name
            ))
        })
    }

    /// Exports the image to a temporary file. The file is deleted already, and lasts as long as it is open.
    async fn export_archive(&self, name: &str) -> io::Result<File> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("image.tar").display().to_string();
        let command = if self.name == "buildah" {
            self.command(["push", "--quiet", name, &format!("docker-archive:{path}")])
        } else {
            self.command(["save", "--output", &path, name])
        };
        self.run(command).await?;
        File::open(path)
    }

    /// Returns whether `docker build` has the flag `--load`, which is the case if it is buildx. Without that flag, some
    /// builders of buildx keep the result only in their cache.
    async fn has_load_flag(&self, needs_buildkit: bool) -> bool {
        let mut command = self.command(["build", "--help"]);
        command.envs(needs_buildkit.then_some(ENABLE_BUILDKIT));
        match timeout(INSPECT_TIMEOUT, command.output()).await {
            Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).contains("--load"),
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Returns whether builds may run together, which is the case with buildx.
    ///
    /// `BuildKit` runs a step that two builds share only once. Other builders would run it twice, and later use one of
    /// the two results for both images. An unchanged build would then replace tasks.
    pub(crate) async fn can_build_together(&self) -> bool {
        self.name == "docker" && self.has_load_flag(false).await
    }

    /// Builds one image under all `names`, and returns one of its [`LocalImage::ids`]. Without a `platform`, it builds
    /// for this machine.
    pub(crate) async fn build(
        &self,
        names: &[String],
        build: &BuildCommand,
        platform: Option<&str>,
        output: BuildOutput<'_>,
        environment: &dyn CommandEnvironment,
    ) -> io::Result<String> {
        let mut command = self.command(["build"]);
        for name in names {
            command.arg("--tag").arg(name);
        }
        let directory = tempfile::tempdir()?;
        // An attestation contains the time of its build, so two builds of the same content would differ.
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        command.args(&build.flags);
        if let Some(platform) = platform {
            command.arg(format!("--platform={platform}"));
        }
        add_secrets(&mut command, build);
        if self.name == "docker" {
            let needs_buildkit = needs_buildkit(build);
            command.envs(needs_buildkit.then_some(ENABLE_BUILDKIT));
            // The query starts buildx, which takes about as long as a small build. Builds run together only with
            // buildx, and the engine's own builder needs no flag.
            let is_buildx = matches!(output, BuildOutput::Lines(_));
            if is_buildx
                || (may_select_builder(environment) && self.has_load_flag(needs_buildkit).await)
            {
                command.arg("--load");
            }
        } else {
            // Without the cache of layers, each build would differ. The OCI format would drop the health check.
            command.args(["--layers", "--format=docker"]);
        }
        if let Some(content) = &build.inline_dockerfile {
            let dockerfile = directory.path().join("Dockerfile");
            fs::write(&dockerfile, content)?;
            command.arg("--file").arg(dockerfile);
        }
        let id_file = directory.path().join("id");
        command.arg("--iidfile").arg(&id_file);
        command.arg("--").arg(&build.context);
        match output {
            BuildOutput::Direct => self.run(command).await?,
            BuildOutput::Lines(lines) => self.run_prefixed(command, &names[0], lines).await?,
        }
        let id = fs::read_to_string(id_file)
            .map_err(|_| io::Error::other(format!("{} has named no image", self.name)))?;
        Ok(with_algorithm(id.trim()))
    }
}

/// Has the kernel send SIGTERM to the program when this process dies, even of SIGKILL.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the child itself can request the signal")]
fn stop_with_this_process(command: &mut Command) {
    use nix::{
        errno::Errno,
        sys::{prctl::set_pdeathsig, signal::Signal},
        unistd::{getpid, getppid},
    };

    let parent = getpid();
    let request_signal = move || -> io::Result<()> {
        set_pdeathsig(Signal::SIGTERM)?;
        if getppid() != parent {
            return Err(Errno::ESRCH.into());
        }
        Ok(())
    };
    // SAFETY: the closure makes two system calls. It neither allocates nor takes a lock.
    unsafe {
        command.pre_exec(request_signal);
    }
}

/// Reads a program's output to its end, and queues each line that is not empty with `name` before it.
async fn queue_lines(
    output: Option<impl AsyncRead + Unpin>,
    name: &str,
    lines: &mpsc::Sender<String>,
) -> io::Result<()> {
    let Some(output) = output else {
        return Ok(());
    };
    let mut reader = BufReader::new(output);
    loop {
        let mut line = Vec::new();
        let mut limited = (&mut reader).take(LINE_BYTES_MAX);
        if limited.read_until(b'\n', &mut line).await? == 0 {
            return Ok(());
        }
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        if !line.is_empty() {
            drop(lines.send(format!("{name} | {line}")).await);
        }
    }
}

/// Passes the secrets of a build to the builder, each as a file or in an environment variable.
fn add_secrets(command: &mut Command, build: &BuildCommand) {
    for (number, (id, source)) in build.secrets.iter().enumerate() {
        match source {
            ContentSource::Path(path) => {
                command.arg(format!("--secret=id={id},src={}", path.display()));
            }
            ContentSource::Bytes(bytes) => {
                // The name that the project uses for the variable could have a meaning for the builder.
                let variable = format!("MUSTER_BUILD_SECRET_{number}");
                command.arg(format!("--secret=id={id},env={variable}"));
                command.env(variable, OsStr::from_bytes(bytes));
            }
            ContentSource::External | ContentSource::Deployed => {}
        }
    }
}

/// Returns whether the build uses a feature that Docker's classic builder lacks.
fn needs_buildkit(build: &BuildCommand) -> bool {
    let has_buildkit_flag = build
        .flags
        .iter()
        .any(|flag| flag.starts_with("--ssh") || flag.starts_with("--build-context"));
    has_buildkit_flag || !build.secrets.is_empty()
}

/// Parses a time from a builder's output. It is either a number of milliseconds, or in the format of RFC 3339 with or
/// without quotes.
fn parse_unix_millis(time: &str) -> Option<u64> {
    if let Ok(millis) = time.parse() {
        return Some(millis);
    }
    UtcTime::parse(time.trim_matches('"'))?.unix_millis()
}

/// Adds the prefix `sha256:` to an id that lacks it, as those of podman and buildah do.
fn with_algorithm(id: &str) -> String {
    format!("sha256:{}", id.trim_start_matches("sha256:"))
}
