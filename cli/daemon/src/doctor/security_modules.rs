//! What the host's AppArmor and SELinux mean for containers.

use muster_agent::executor::embedded::apparmor::{
    Confinement, PROFILE, is_enabled, load, load_for_docker, probe,
};
use muster_proto::v1::{Finding, HostCheck, Severity};

use super::finding;
use crate::engine::EngineKind;

pub(super) fn apparmor(engine: EngineKind) -> Option<Finding> {
    match engine {
        EngineKind::Embedded => apparmor_of_embedded(),
        EngineKind::Docker => apparmor_of_docker(),
        EngineKind::Sim => None,
    }
}

fn has_profile() -> (Severity, String) {
    let message = format!("new containers get the AppArmor profile {PROFILE} (untested on Ubuntu)");
    (Severity::Ok, message)
}

fn apparmor_of_docker() -> Option<Finding> {
    let (severity, message) = match load_for_docker() {
        Ok(false) => return None,
        Ok(true) => has_profile(),
        Err(error) => (
            Severity::Warning,
            format!(
                "containers get Docker's AppArmor profile ({error}), which may keep their processes from signalling \
                 each other; install the package apparmor, and restart the services"
            ),
        ),
    };
    Some(finding(HostCheck::Kernel, severity, message))
}

fn apparmor_of_embedded() -> Option<Finding> {
    let (severity, message) = match is_enabled().then(load)?.map(|()| probe()) {
        Ok(Ok(Confinement::Plain)) => has_profile(),
        Ok(Ok(Confinement::Stacked(label))) => (
            Severity::Warning,
            format!(
                "containers get the AppArmor label {label}, so the host's profiles also apply to their programs; \
                 give the daemon CAP_MAC_OVERRIDE, and restart it and the services"
            ),
        ),
        Ok(Err(error)) => (
            Severity::Problem,
            format!(
                "containers cannot enter the AppArmor profile {PROFILE} ({error}), so no task starts; \
                 run the daemon without a profile of its own, or use Docker Engine"
            ),
        ),
        Err(error) => (
            Severity::Warning,
            format!(
                "containers get no AppArmor profile ({error}), so the host's profiles apply to their programs; \
                 install the package apparmor, and restart the services"
            ),
        ),
    };
    Some(finding(HostCheck::Kernel, severity, message))
}

pub(super) fn selinux(engine: EngineKind) -> Option<Finding> {
    std::fs::read("/sys/fs/selinux/enforce")
        .ok()
        .filter(|flag| flag.starts_with(b"1"))?;
    let effect = match engine {
        EngineKind::Embedded => "containers have no label of their own",
        EngineKind::Docker => {
            "if Docker Engine labels containers, they may be denied their secrets and configs"
        }
        EngineKind::Sim => return None,
    };
    let message = format!(
        "SELinux is enforcing, which is untested: {effect}; look for denials with `ausearch -m avc`"
    );
    Some(finding(HostCheck::Kernel, Severity::Warning, message))
}
