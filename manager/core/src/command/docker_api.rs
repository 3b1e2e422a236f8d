//! The commands that need the log format [`crate::formats::DOCKER_API`] because of their contents.

use super::Command;

/// Returns whether the command has a spec with what a client of Docker's API wrote, or an unlock key.
pub(super) fn are_in(command: &Command) -> bool {
    if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = command {
        return !spec.as_written.is_empty();
    }
    if let Command::CreateNetwork { spec, .. } = command {
        return !spec.as_written.is_empty();
    }
    if let Command::CreateCluster { spec, trust, .. } = command {
        return !spec.as_written.is_empty() || trust.unlock_key.is_some();
    }
    if let Command::UpdateCluster { spec, .. } = command {
        return !spec.as_written.is_empty();
    }
    matches!(command, Command::UpdateNode { spec, .. } if !spec.as_written.is_empty())
}

impl Command {
    /// Forgets what a client of Docker's API wrote so that managers of the previous version can
    /// read the entry. Clients then read specs as Muster sees them.
    pub fn forget_as_written(&mut self) {
        if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = self {
            spec.as_written.0.clear();
        } else if let Command::CreateNetwork { spec, .. } = self {
            spec.as_written.0.clear();
        } else if let Command::CreateCluster { spec, .. } = self {
            spec.as_written.0.clear();
        } else if let Command::UpdateCluster { spec, .. } = self {
            spec.as_written.0.clear();
        } else if let Command::UpdateNode { spec, .. } = self {
            spec.as_written.0.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{id::ServiceId, service::ServiceSpec};

    use super::*;
    use crate::formats::{DOCKER_API, FIRST_RELEASE};

    #[test]
    fn older_managers_read_a_service_that_a_docker_client_wrote() {
        let mut spec = ServiceSpec::new("web", "web:1");
        spec.as_written.0 = "[]".to_owned();
        let mut command = Command::CreateService {
            id: ServiceId::from_bits(1),
            spec: Box::new(spec),
        };
        assert_eq!(command.format(), DOCKER_API);
        command.forget_as_written();
        assert_eq!(command.format(), FIRST_RELEASE);
    }
}
