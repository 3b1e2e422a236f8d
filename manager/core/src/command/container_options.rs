//! The commands that need the log format [`crate::formats::JOBS`] because of their contents.
//!
//! Commands that are new in this format as a whole are in [`Command::format`]. Its match has no wildcard,
//! so it has to name them, and a second list here could differ from it.

use muster_types::task::SettingsLevel;

use super::Command;

pub(super) fn are_in(command: &Command) -> bool {
    if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = command {
        return spec.settings() > SettingsLevel::First;
    }
    if let Command::CreateCluster { spec, .. } = command {
        return !spec.required.is_empty();
    }
    if let Command::UpdateCluster { spec, .. } = command {
        return !spec.required.is_empty();
    }
    if let Command::CreateFile { spec, .. } = command {
        return spec.has_placeholders;
    }
    matches!(command, Command::DescribeNode { description, .. } if description.settings > SettingsLevel::First)
}
