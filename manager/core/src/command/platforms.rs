//! The commands that need the log format [`crate::formats::PLATFORMS`] because of their contents.

use muster_types::task::SettingsLevel;

use super::Command;

pub(super) fn are_in(command: &Command) -> bool {
    if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = command {
        return spec.settings() >= SettingsLevel::SecurityOptions
            || spec.credentials.is_some()
            || !spec.task.placement.platforms.is_empty();
    }
    if let Command::CreateCluster { spec, .. } = command {
        return !spec.no_new_privileges;
    }
    if let Command::UpdateCluster { spec, .. } = command {
        return !spec.no_new_privileges;
    }
    let level = SettingsLevel::SecurityOptions;
    matches!(command, Command::DescribeNode { description, .. } if description.settings >= level)
}
