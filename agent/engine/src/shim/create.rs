//! Creates and starts the container.

use std::{
    fs::{self, File},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::Path,
    sync::Arc,
};

use libcontainer::{container::builder::ContainerBuilder, syscall::syscall::SyscallType};
use nix::{
    fcntl::OFlag,
    unistd::{Pid, getpid, pipe2},
};
use rustix::process::{PidfdFlags, pidfd_open};

use super::{OCI, mounts, prepare};
use crate::{
    Definition, Error, Network, Result, StartedContainer, cgroup, containers, devices,
    init::Reaper,
    ipc, network, ports, rlimits, root, spec, stdio, sysctls,
    terminal::Console,
    users::{self, UserIds},
    workload::{self, Workload},
};

/// Adjustment of this process when memory is short. `libcontainer` writes the container's here.
const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// A running container.
pub(super) struct CreatedContainer {
    pub(super) process: Pid,
    /// Standard output and standard error, or a terminal.
    pub(super) output: Vec<OwnedFd>,
    /// The shim of the container whose network this one shares.
    pub(super) network_owner: Option<OwnedFd>,
    /// Files that stay open as long as the container runs.
    pub(super) _kept: Vec<OwnedFd>,
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::failed("cannot create the container", error)
}

pub(super) fn create(definition: &Definition, dir: &Path) -> Result<CreatedContainer> {
    prepare::write_own_files(definition, dir).map_err(failed)?;
    let (mut kept, ports) = match definition.network {
        Network::Own(_) => ports::reserve(&definition.ports)?,
        Network::Host | Network::Shared(_) => Default::default(),
    };
    let network_owner = match &definition.network {
        Network::Shared(owner) => Some(network::join(dir, owner)?),
        Network::Host | Network::Own(_) => None,
    };
    if let Some(group) = &definition.ipc_group {
        let joined = ipc::join(dir, group);
        kept.push(joined.map_err(|error| Error::failed("cannot share the IPC namespace", error))?);
    }
    rlimits::check(&definition.rlimits)?;
    root::enter_namespace()?;
    let root = root::mount_layers(definition, dir)?;
    prepare::complete_image(&root).map_err(|error| failed(workload::causes(&error)))?;
    let late = mounts::attach_all(definition, &root, dir)?;
    mounts::make_workdir(definition, &root)?;
    if let Network::Own(interfaces) = &definition.network {
        network::enter(interfaces, definition.dns_gateway)?;
        sysctls::set_for_network(definition)?;
    }
    let ids = users::find(&root, &definition.user, &definition.groups)?;
    let config = spec::container(definition, &root, &late, &ids).map_err(failed)?;
    containers::write_json(&dir.join("config.json"), &config).map_err(failed)?;

    let score = fs::read_to_string(OOM_SCORE).map_err(failed)?;
    let started = start(definition, dir, ports, &ids, &mut kept);
    fs::write(OOM_SCORE, score).map_err(failed)?;
    let (process, output) = started?;
    Ok(CreatedContainer {
        process,
        output,
        network_owner,
        _kept: kept,
    })
}

fn start(
    definition: &Definition,
    dir: &Path,
    ports: Vec<crate::PortReservation>,
    ids: &UserIds,
    kept: &mut Vec<OwnedFd>,
) -> Result<(Pid, Vec<OwnedFd>)> {
    let this = rustix::process::getpid();
    let workload = Workload {
        reaper: definition.init.then_some(Reaper::Init),
        shim: Some(Arc::new(
            pidfd_open(this, PidfdFlags::empty()).map_err(failed)?,
        )),
        ..Workload::restricted(definition)
    };
    let builder = ContainerBuilder::new(definition.id.clone(), SyscallType::default())
        .with_root_path(dir.join(OCI))
        .map_err(|error| workload::error(&error))?
        .with_executor(workload);
    let others = kept.len();
    let (builder, mut output, console) = connect(definition, dir, builder, ids, kept)?;
    let mut input = kept.get(others).map(AsRawFd::as_raw_fd);
    // The library fails if another first container creates it at the same time.
    if cgroup::is_unified() {
        fs::create_dir_all(Path::new(cgroup::ROOT).join(cgroup::PARENT)).map_err(failed)?;
    }
    let built = builder
        .as_init(dir)
        .with_systemd(false)
        .with_detach(true)
        .build();
    let mut container = built.map_err(|error| workload::error(&error))?;
    if cgroup::is_unified()
        && let Some(own) = cgroup::dirs(&definition.id).first()
    {
        devices::restrict(own, &definition.host)
            .map_err(|error| Error::failed("cannot set the device rules", error))?;
        if definition.limits.memory_bytes > 0 {
            cgroup::forbid_swap(own)
                .map_err(|error| Error::failed("cannot set the swap limit", error))?;
        }
    }
    let process = container
        .pid()
        .ok_or_else(|| failed("it has no process"))?
        .as_raw();
    if let Some(console) = console {
        let terminal = console.accept().map_err(failed)?;
        stdio::give_terminal(&terminal, process, ids).map_err(failed)?;
        input = definition.stdin_open.then(|| terminal.as_raw_fd());
        output.push(terminal);
    }
    let number = |pid: i32| u32::try_from(pid).unwrap_or_default();
    let started = StartedContainer {
        boot_id: containers::boot_id(),
        shim: number(getpid().as_raw()),
        process: number(process),
        ports,
        input,
    };
    // Before the command runs, so nobody takes the container for one that never ran.
    containers::write_json(&dir.join("started.json"), &started).map_err(failed)?;
    container.start().map_err(|error| workload::error(&error))?;
    Ok((Pid::from_raw(process), output))
}

/// Gives the container's command its input and output. Returns the ends that this process reads, and keeps the
/// one that it could write to.
fn connect(
    definition: &Definition,
    dir: &Path,
    builder: ContainerBuilder,
    ids: &UserIds,
    kept: &mut Vec<OwnedFd>,
) -> Result<(ContainerBuilder, Vec<OwnedFd>, Option<Console>)> {
    if definition.terminal {
        let console = Console::listen(dir).map_err(failed)?;
        let builder = builder.with_console_socket(Some(console.path.clone()));
        return Ok((builder, Vec::new(), Some(console)));
    }
    let pipe = || {
        let pipe = pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
        stdio::give_pipe(pipe.0.as_fd(), ids).map_err(failed)?;
        Ok::<_, Error>(pipe)
    };
    let stdout = pipe()?;
    let stderr = pipe()?;
    let builder = builder.with_stdout(stdout.1).with_stderr(stderr.1);
    let builder = if definition.stdin_open {
        let stdin = pipe()?;
        kept.push(stdin.1);
        builder.with_stdin(stdin.0)
    } else {
        builder.with_stdin(File::open("/dev/null").map_err(failed)?)
    };
    Ok((builder, vec![stdout.0, stderr.0], None))
}
