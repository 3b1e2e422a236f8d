//! The commands that wait for the last manager of an upgrade.
//!
//! A manager of the previous release would misread them, and so derive another state. Their entries have
//! [`LOG_FORMAT`], and a leader rejects them until every manager reads that format. All other entries have
//! [`PREVIOUS_LOG_FORMAT`].
//!
//! The next release that needs a format of its own empties the lists in this file, and adds its own commands.

use muster_types::{backup, network::NetworkSpec, service::ServiceSpec, standby};

use super::{AccessCommand, Command, OperationCommand, ReleaseSource, StackCommand, VolumeCommand};
use crate::{
    formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
    state::ReleasePart,
};

impl Command {
    /// Returns the format of this command's entry.
    #[must_use]
    pub fn format(&self) -> u16 {
        if waits_for_last_manager(self) {
            LOG_FORMAT
        } else {
            PREVIOUS_LOG_FORMAT
        }
    }
}

/// The matches have no wildcard, so the author of a new command has to decide.
fn waits_for_last_manager(command: &Command) -> bool {
    match command {
        Command::AdoptFormat(format) => *format >= LOG_FORMAT,
        Command::UpdateCluster { spec, .. } => {
            spec.are_backups_optional || spec.standby_max_loss.is_some()
        }
        Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } => {
            is_new_spec(spec)
        }
        Command::CreateNetwork { spec, .. } => is_new_network(spec),
        Command::SetClockBack { .. } | Command::Stack(StackCommand::Home { .. }) => true,
        Command::Stack(command) => release_parts(command).iter().any(is_new_part),
        Command::Access(command) => matches!(**command, AccessCommand::ConfirmToken { .. }),
        Command::Volumes(command) => is_new_volume_command(command),
        Command::AttachContainer { joins_project, .. } => *joins_project,
        Command::CreateCluster { .. }
        | Command::SetUnlockKey(_)
        | Command::RollbackService { .. }
        | Command::RemoveService { .. }
        | Command::RemoveNetwork { .. }
        | Command::DetachContainer { .. }
        | Command::CreateFile { .. }
        | Command::UpdateFile { .. }
        | Command::RemoveFile { .. }
        | Command::StoreCredentials { .. }
        | Command::RemoveCredentials { .. }
        | Command::SteerRollout { .. }
        | Command::AdmitNode { .. }
        | Command::CertifyNode { .. }
        | Command::RemoveNode { .. }
        | Command::CreateToken { .. }
        | Command::RotateRoot { .. }
        | Command::FinishRootRotation
        | Command::ChangeRole { .. }
        | Command::UpdateNode { .. }
        | Command::DescribeNode { .. }
        | Command::NoteLastSeen { .. }
        | Command::NoteMemory(_)
        | Command::NoteExec { .. }
        | Command::Routing(_)
        | Command::Keys(_)
        | Command::Images(_)
        | Command::Run { .. }
        | Command::ReportTasks { .. }
        | Command::MoveTasks { .. }
        | Command::Execute { .. } => false,
    }
}

fn is_new_spec(spec: &ServiceSpec) -> bool {
    backup::decline_default(&spec.labels)
        || backup::have_restore_command(&spec.labels)
        || has_standby_label(spec)
        || spec.is_stopped()
        || spec.has_fixed_address()
        || spec.shares_aliases()
        || !spec.volume_sources().is_empty()
}

fn has_standby_label(spec: &ServiceSpec) -> bool {
    let mut labels = spec.labels.keys();
    labels.any(|label| label.starts_with(standby::LABEL))
}

fn is_new_network(spec: &NetworkSpec) -> bool {
    !spec.reserved_addresses().is_empty()
}

fn is_new_part(part: &ReleasePart) -> bool {
    matches!(part, ReleasePart::Service(service) if is_new_spec(&service.spec))
        || matches!(part, ReleasePart::Network(spec) if is_new_network(spec))
}

fn release_parts(command: &StackCommand) -> &[ReleasePart] {
    if let StackCommand::Upload { parts, .. } = command {
        parts
    } else if let StackCommand::Begin(begin) = command
        && let ReleaseSource::New { parts, .. } = &begin.source
    {
        parts
    } else {
        &[]
    }
}

fn is_new_volume_command(command: &VolumeCommand) -> bool {
    match command {
        VolumeCommand::KeepImageVolumes { .. } | VolumeCommand::Standby(_) => true,
        VolumeCommand::Operation(command) => is_new_operation_command(command),
        VolumeCommand::Begin
        | VolumeCommand::Confirm
        | VolumeCommand::Report { .. }
        | VolumeCommand::Create { .. }
        | VolumeCommand::Remove { .. }
        | VolumeCommand::Replace { .. }
        | VolumeCommand::NoteAgent { .. }
        | VolumeCommand::Accept { .. }
        | VolumeCommand::NoteReturn { .. } => false,
    }
}

fn is_new_operation_command(command: &OperationCommand) -> bool {
    match command {
        OperationCommand::FollowLabels(_) | OperationCommand::BeginDefaultBackups => true,
        OperationCommand::Begin(spec) if spec.restore_options().is_some() => true,
        OperationCommand::Advance { output, .. } => output.command_output.is_some(),
        OperationCommand::Begin(spec) => spec
            .backup_parts()
            .iter()
            .any(|part| part.policy.is_default || part.policy.declines_default),
        OperationCommand::SetBackups(changes) => changes
            .iter()
            .filter_map(|(_, settings)| settings.as_ref())
            .any(|settings| {
                settings.policy.declines_default || !settings.policy.restore_command.is_empty()
            }),
        OperationCommand::SetCursor { .. }
        | OperationCommand::Drain { .. }
        | OperationCommand::ForgetCopy(_)
        | OperationCommand::PutStore { .. }
        | OperationCommand::Return(_)
        | OperationCommand::ReplaceOriginal
        | OperationCommand::Progress { .. }
        | OperationCommand::Fail { .. }
        | OperationCommand::RemoveStore { .. }
        | OperationCommand::NoteOverdue(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use muster_types::id::ServiceId;

    use super::*;

    #[test]
    fn only_what_the_previous_release_would_misread_has_the_new_format() {
        let create = Command::CreateService {
            id: ServiceId::from_bits(1),
            spec: Box::new(ServiceSpec::new("web", "app:1")),
        };
        assert_eq!(create.format(), PREVIOUS_LOG_FORMAT);
        assert_eq!(Command::NOTHING.format(), PREVIOUS_LOG_FORMAT);
        let begin_default_backups = Command::from(OperationCommand::BeginDefaultBackups);
        assert_eq!(begin_default_backups.format(), LOG_FORMAT);
    }
}
