//! Commands of the processes that run beside the daemon.

use std::{ffi::OsString, path::Path};

use muster_agent::executor::Identity;
use muster_process::{Command, OWN_BINARY};

use super::{EngineKind, HostSetup};

/// The first argument of the ingress process.
pub const INGRESS_PROCESS: &str = "ingress-process";

/// Returns the command that starts the network process. Simulated containers have no networks. The
/// process gets the node's key, which may be locked on the disk.
pub(crate) fn network(kind: EngineKind, data_dir: &Path, key: &str) -> Option<Command> {
    match kind {
        EngineKind::Sim => None,
        EngineKind::Docker | EngineKind::Embedded => Some(Command {
            program: OWN_BINARY.into(),
            args: vec![
                OsString::from("network-process"),
                OsString::from("--data-dir"),
                data_dir.into(),
            ],
            input: key.to_owned(),
        }),
    }
}

/// Returns the command that starts the ingress process. Simulated containers exit with the daemon, so their
/// ports need not outlive it.
pub(crate) fn ingress(kind: EngineKind, data_dir: &Path, key: &str) -> Option<Command> {
    network(kind, data_dir, key).map(|command| Command {
        args: vec![INGRESS_PROCESS.into(), data_dir.into()],
        ..command
    })
}

/// Returns the command that starts the guard. Simulated containers stop with the daemon and need no
/// guard.
pub(crate) fn guard(kind: EngineKind, place: &HostSetup, identity: Identity) -> Option<Command> {
    let mut args = vec![
        OsString::from("guard"),
        OsString::from("--agent-dir"),
        place.agent_dir.clone().into(),
        OsString::from("--docker-socket"),
        place.docker_socket.clone().into(),
        OsString::from("--cluster"),
        identity.cluster_id.to_string().into(),
        OsString::from("--node"),
        identity.node_id.to_string().into(),
    ];
    match kind {
        EngineKind::Sim => return None,
        EngineKind::Docker => {}
        EngineKind::Embedded => args.extend([
            OsString::from("--engine-dir"),
            place.engine_dir.clone().into(),
        ]),
    }
    Some(Command {
        program: OWN_BINARY.into(),
        args,
        input: String::new(),
    })
}
