//! Chooses the AppArmor profile of a container.
//!
//! If the kernel restricts unconfined processes, it may stack Docker's profile on `unconfined`. The rules of that
//! profile match only its plain name, so the container's processes cannot signal each other. The rules of the embedded
//! engine's profile match both labels.

use std::io;

use bollard::models::HostConfig;
use muster_engine::apparmor;
use muster_types::privileges::Privileges;

/// Replaces Docker's profile, if this host needs that.
pub(super) async fn choose(config: &mut HostConfig, privileges: &Privileges) {
    if declares_profile(privileges) {
        return;
    }
    let loaded = tokio::task::spawn_blocking(apparmor::load_for_docker).await;
    match loaded.map_err(io::Error::other).flatten() {
        Ok(false) => {}
        Ok(true) => {
            let options = config.security_opt.get_or_insert_default();
            options.push(format!("apparmor={}", apparmor::PROFILE));
        }
        // `muster doctor` reports a host that cannot load the profile.
        Err(error) => tracing::warn!(%error, "a container gets Docker's AppArmor profile"),
    }
}

fn declares_profile(privileges: &Privileges) -> bool {
    let mut options = privileges.security_options.iter();
    privileges.is_privileged || options.any(|option| option.starts_with("apparmor="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_keeps_the_profile_that_it_declares() {
        for (option, is_privileged, is_declared) in [
            ("seccomp=unconfined", false, false),
            ("seccomp=unconfined", true, true),
            ("apparmor=unconfined", false, true),
            ("apparmor=docker-default", false, true),
        ] {
            let privileges = Privileges {
                security_options: [option.to_owned()].into(),
                is_privileged,
                ..Privileges::default()
            };
            assert_eq!(declares_profile(&privileges), is_declared, "{option}");
        }
    }
}
