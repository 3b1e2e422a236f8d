//! Applies one command to the state. This is total and deterministic: no request, report or plan
//! can make it panic, because a committed entry that panics kills every manager at every restart.
//! Each command is checked again although its proposer has checked it. An invalid one results
//! in a [`crate::rejection::Rejection`].
//!
//! The manager's state machine calls this module with every committed entry, in order. It stops
//! before an entry whose format this version does not know.

mod access;
mod attach;
mod clock;
mod credentials;
mod deployment_guard;
mod dns;
mod execute;
mod file;
mod file_pins;
mod image;
mod image_volumes;
mod job;
mod keys;
mod network;
mod node;
mod operation;
mod report;
mod revocation;
mod routing;
mod run;
mod service;
mod stack;
mod standby;
mod steer;
#[cfg(test)]
mod tests;
mod touched;
mod trust;
mod volume;

use muster_types::{event::Event, id::NodeId, time::Timestamp, version::Version};

pub(crate) use self::{
    keys::note_departure,
    node::void_until,
    operation::interrupt_operations,
    stack::{interrupt_deployments, is_held_by_tasks},
};
pub use self::{report::is_recorded as is_report_recorded, touched::TouchedObjects};
use crate::{
    cluster::events,
    command::{Command, CommandEntry},
    formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
    migrate,
    rejection::Rejection,
    state::{CommandOutcome, LogPosition, State},
    volumes::{backup_settings, owners},
};

/// Position and time of the entry that is being applied.
#[derive(Clone, Copy, Debug)]
struct EntryStamp {
    position: LogPosition,
    at: Timestamp,
}

impl EntryStamp {
    fn version(self) -> Version {
        Version(self.position.index)
    }
}

pub fn apply(
    state: &mut State,
    at: LogPosition,
    entry: &CommandEntry,
) -> (CommandOutcome, TouchedObjects) {
    apply_with_events(state, at, entry, &mut Vec::new())
}

/// Like [`apply`], and adds the events for users to `events`. Their time is [`State::stamped`].
pub fn apply_with_events(
    state: &mut State,
    at: LogPosition,
    entry: &CommandEntry,
    emitted: &mut Vec<Event>,
) -> (CommandOutcome, TouchedObjects) {
    let stamp = EntryStamp {
        position: at,
        at: entry.at.max(state.stamped),
    };
    let is_new_leader = at.term != state.applied.term;
    state.applied = at;
    state.stamped = stamp.at;
    begin_format(state, entry.format);
    if is_new_leader {
        emitted.extend(events::of_leader(state, at.term));
    }
    if let Some(first) = entry.request.and_then(|id| state.requests.outcome(id)) {
        return (first, TouchedObjects::default());
    }
    let mut touched = TouchedObjects::default();
    let before = events::PriorRows::of(state, &entry.command);
    let is_revocation = revocation::is_in(state, &entry.command);
    let outcome = match dispatch(state, stamp, &entry.command, &mut touched) {
        Ok(outcome) => {
            state.files.collect();
            if is_revocation {
                revocation::note(state);
            }
            if std::mem::take(&mut touched.backup_labels) {
                backup_settings::follow_labels_in_format_16(state);
                owners::follow_mounts(state);
            }
            touched.nodes_that_follow_labels(state, stamp.version());
            before.compare(state, emitted);
            emitted.append(&mut touched.events);
            outcome
        }
        Err(rejection) => {
            touched = TouchedObjects::default();
            CommandOutcome::Rejected(rejection)
        }
    };
    if let Some(id) = entry.request {
        state.requests.remember(id, outcome.clone());
    }
    (outcome, touched)
}

/// Records that the log has an entry of this format, and derives what the rules of a new format add to the state.
pub(crate) fn begin_format(state: &mut State, format: u16) {
    if format > state.newest_entry && migrate::is_recorded(format) {
        state.newest_entry = format;
        backup_settings::follow_labels_in_format_16(state);
        owners::follow_mounts(state);
    }
}

/// Checks a command that would be the first entry of [`LOG_FORMAT`]. An entry stays in the log even if
/// its command is rejected, and the cluster can then not go back to the previous version. Other commands
/// pass, because [`apply`] decides about them.
pub fn check_first(state: &State, command: &Command) -> Result<(), Rejection> {
    if command.format() < LOG_FORMAT || state.uses_current_format() {
        return Ok(());
    }
    let at = LogPosition {
        index: state.applied.index.saturating_add(1),
        ..state.applied
    };
    let entry = CommandEntry::new(state.stamped, None, command.clone());
    match apply(&mut state.clone(), at, &entry).0 {
        CommandOutcome::Rejected(rejection) => Err(rejection),
        CommandOutcome::Done { .. } | CommandOutcome::Partly { .. } => Ok(()),
    }
}

/// Rejects the removal of a network, secret or config that is in use, as `apply` would. A client repeats it until the
/// last task has stopped, and these attempts need no entries.
pub fn check_removal(state: &State, command: &Command) -> Result<(), Rejection> {
    if let Command::RemoveNetwork { id } = command
        && let Some(row) = state.network(*id)
    {
        network::check_unused(state, row)
    } else if let Command::RemoveFile { id } = command
        && let Some(row) = state.file(*id)
    {
        file::check_unused(state, row)
    } else {
        Ok(())
    }
}

/// Forgets what a removed node held in networks, and its successes in jobs. For a state that no planner
/// and no agent has seen yet, so nothing has to be marked as touched.
pub(crate) fn forget_node(state: &mut State, at: Timestamp, node: NodeId) {
    let stamp = EntryStamp {
        position: state.applied,
        at,
    };
    let mut touched = TouchedObjects::default();
    network::forget_node(state, stamp, node, &mut touched);
    job::forget_node(state, node, &mut touched);
    standby::forget_node(state, node, &mut touched);
}

fn dispatch(
    state: &mut State,
    stamp: EntryStamp,
    command: &Command,
    touched: &mut TouchedObjects,
) -> Result<CommandOutcome, Rejection> {
    if let Command::CreateCluster {
        id,
        spec,
        node_id,
        node,
        address,
        trust,
    } = command
    {
        let first = node::JoiningNode {
            id: *node_id,
            spec: node,
            address,
            certificate: &trust.certificate,
            log_format: trust.log_format,
        };
        let version = node::create_cluster(state, stamp, *id, spec, &first, trust, touched)?;
        return Ok(CommandOutcome::Done { version });
    }
    if state.cluster.is_none() {
        return Err(Rejection::NoCluster);
    }
    let version = match command {
        Command::CreateCluster { .. } => return Err(Rejection::ClusterExists),
        Command::CreateService { id, spec } => service::create(state, stamp, *id, spec, touched)?,
        Command::UpdateService { id, version, spec } => {
            service::update(state, stamp, *id, *version, spec, touched)?
        }
        Command::RollbackService { id, version } => {
            service::roll_back(state, stamp, *id, *version, touched)?
        }
        Command::SteerRollout { id, version, steer } => {
            steer::steer(state, stamp, *id, *version, *steer, touched)?
        }
        Command::RemoveService { id } => service::remove(state, stamp, *id, touched)?,
        Command::CreateNetwork { id, spec } => network::create(state, stamp, *id, spec)?,
        Command::RemoveNetwork { id } => network::remove(state, stamp, *id, touched)?,
        Command::AttachContainer {
            network,
            node,
            task_id,
            container,
            joins_project,
        } => {
            attach::check_attachable(state, *network, *node, *joins_project)?;
            attach::attach(state, stamp, *network, *node, *task_id, container, touched)?
        }
        Command::DetachContainer {
            network,
            node,
            container,
        } => attach::detach(state, stamp, *network, *node, container, touched)?,
        Command::CreateFile { id, spec, content } => {
            file::create(state, stamp, *id, spec, content)?
        }
        Command::UpdateFile {
            id,
            version,
            labels,
            content,
        } => file::update(state, stamp, *id, *version, labels, content, touched)?,
        Command::RemoveFile { id } => file::remove(state, stamp, *id)?,
        Command::StoreCredentials {
            registry,
            username,
            secret,
        } => credentials::store(state, stamp, registry, username, secret)?,
        Command::RemoveCredentials { registry } => credentials::remove(state, stamp, registry)?,
        Command::AdmitNode {
            id,
            spec,
            address,
            token,
            certificate,
            log_format,
        } => {
            let newcomer = node::JoiningNode {
                id: *id,
                spec,
                address,
                certificate,
                log_format: *log_format,
            };
            node::admit(state, stamp, &newcomer, *token, touched)?
        }
        Command::CertifyNode {
            id,
            certificate,
            log_format,
        } => node::certify(state, stamp, *id, certificate, *log_format, touched)?,
        Command::RemoveNode { id, departure } => {
            node::remove(state, stamp, *id, *departure, touched)?
        }
        Command::ChangeRole { id, version, role } => {
            node::change_role(state, stamp, *id, *version, *role, touched)?
        }
        Command::UpdateCluster { version, spec } => {
            node::update_cluster(state, stamp, *version, spec, touched)?
        }
        Command::SetUnlockKey(key) => trust::set_unlock_key(state, stamp, key.as_ref())?,
        Command::CreateToken { token, others } => {
            trust::create_token(state, stamp, token, *others)?
        }
        Command::RotateRoot { authority } => trust::rotate_root(state, stamp, authority, touched)?,
        Command::FinishRootRotation => trust::finish_rotation(state, stamp, touched)?,
        Command::UpdateNode { id, version, spec } => {
            node::update(state, stamp, *id, *version, spec, touched)?
        }
        Command::DescribeNode {
            id,
            description,
            address,
        } => node::describe(state, stamp, *id, description, address, touched)?,
        Command::NoteLastSeen { nodes } => node::note_last_seen(state, stamp, nodes),
        Command::SetClockBack { to, has_witness } => {
            clock::set_back(state, *to, *has_witness, touched);
            stamp.version()
        }
        Command::NoteMemory(estimates) => {
            crate::services::memory::commit(state, estimates);
            stamp.version()
        }
        Command::AdoptFormat(format) => {
            // Running tasks now pin their host storage.
            if *format == PREVIOUS_LOG_FORMAT {
                touched.every_service(state.services.keys().copied());
            }
            stamp.version()
        }
        Command::Stack(command) => stack::apply(state, stamp, command, touched)?,
        Command::Access(command) => access::apply(state, stamp, command, touched)?,
        Command::Keys(command) => keys::apply(state, stamp, command, touched)?,
        Command::Images(command) => image::apply(state, stamp, command)?,
        Command::Run { service, command } => run::apply(state, stamp, *service, command, touched)?,
        Command::Routing(command) => routing::apply(state, stamp, command, touched)?,
        Command::Volumes(command) => volume::apply(state, stamp, command, touched)?,
        Command::NoteExec { task, program } => {
            touched.events.push(events::exec(state, *task, program)?);
            stamp.version()
        }
        Command::ReportTasks { reports } => {
            return Ok(report::apply_all(state, stamp, reports, touched));
        }
        Command::MoveTasks { moves } => return Ok(execute::move_all(state, stamp, moves, touched)),
        Command::Execute { term, actions } => {
            return execute::apply_all(state, stamp, *term, actions, touched);
        }
    };
    // Routes use the newest content of their secrets.
    touched.ingress |= matches!(
        command,
        Command::CreateFile { .. } | Command::UpdateFile { .. } | Command::Stack(_)
    );
    if matches!(
        command,
        Command::RemoveService { .. } | Command::RemoveNetwork { .. } | Command::RemoveFile { .. }
    ) {
        stack::forget_empty(state);
    }
    Ok(CommandOutcome::Done { version })
}

/// Returns `Done`, or `Partly` if some items of a list were skipped.
fn outcome_of_list(stamp: EntryStamp, stale: Vec<(u32, Rejection)>) -> CommandOutcome {
    let version = stamp.version();
    if stale.is_empty() {
        CommandOutcome::Done { version }
    } else {
        CommandOutcome::Partly { version, stale }
    }
}
