//! Commands about images and runs.

use muster_core::command::{Command, ImageCommand, PruneScope, RunCommand};
use muster_types::{
    cluster_image::ClusterImage, id::ServiceId, runs::RunResult, schedule::DueRun, time::Timestamp,
};

pub(super) fn command((id, choice, at): (ServiceId, u8, Timestamp)) -> Command {
    let name = "docker.io/a:1".to_owned();
    let digest = id.to_string();
    match choice {
        0 => ImageCommand::Push(ClusterImage {
            copy_of: None,
            unused_since: None,
            name,
            digest,
            variants: Vec::new(),
            size_bytes: 0,
            holders: [].into(),
            pushed_at: at,
        })
        .into(),
        1 if id.bits() % 2 == 0 => ImageCommand::Prune(PruneScope::Expired(at)).into(),
        1 => ImageCommand::Remove { names: vec![name] }.into(),
        2 => ImageCommand::ChangeHolders {
            digest,
            added: [].into(),
            removed: [].into(),
        }
        .into(),
        3 => RunCommand::Start { due: None, at }.of(id),
        4 => RunCommand::Miss {
            due: DueRun { due: at, next: at },
            at,
        }
        .of(id),
        5 => RunCommand::Finish {
            number: 1,
            result: RunResult::Running,
            detail: name,
            at,
        }
        .of(id),
        6 if id.bits() % 2 == 0 => RunCommand::Stop { at }.of(id),
        6 => RunCommand::SetPaused(true).of(id),
        7 => RunCommand::StartHook.of(id),
        _ => RunCommand::FinishHook {
            run: ServiceId::from_bits(1),
            error: None,
            task: None,
        }
        .of(id),
    }
}
