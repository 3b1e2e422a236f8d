//! The grants that mounts and volumes need.

use muster_types::{
    access::{Grant, GrantKind, GuardedSetting},
    backup,
    host_storage::is_path,
    mount::{BindOptions, Mount, MountSource, VolumeOptions, VolumePart, plain_path},
    service::ServiceSpec,
    stack::owner,
    volume::VolumeCopy,
};

use super::{PolicyCheck, SpecInUse, stack_of};
use crate::volumes::{
    host_storage,
    owners::{self, can_become, volume_name},
};

/// Placeholders whose values a deployer does not choose.
const SAFE_PLACEHOLDERS: [&str; 4] = [
    "{{.Task.Slot}}",
    "{{.Task.ID}}",
    "{{.Node.ID}}",
    "{{.Node.Hostname}}",
];

impl<'a> PolicyCheck<'a> {
    /// `is_written` is also true if only the task's node writes to the source.
    pub(super) fn mount(&mut self, service: &ServiceSpec, mount: &Mount, is_written: bool) {
        let Mount {
            source,
            read_only: _,
            target: _,
        } = mount;
        let stack = stack_of(service);
        match source {
            // Propagation has an effect only with CAP_SYS_ADMIN.
            MountSource::Bind {
                path,
                options:
                    BindOptions {
                        propagation: _,
                        create_source: _,
                    },
            } => {
                // The suffix keeps a path that ends in `:ro` apart from the grant of a read-only mount.
                let suffix = if !is_written {
                    ":ro"
                } else if path.contains(":ro") {
                    ":rw"
                } else {
                    ""
                };
                self.need(
                    stack,
                    Grant::new(GrantKind::Bind, &format!("{path}{suffix}")),
                );
            }
            MountSource::Tmpfs {
                options,
                size_bytes: _,
                mode: _,
            } => {
                self.need_if(
                    options.iter().any(|option| option == "dev"),
                    stack,
                    GuardedSetting::DeviceFiles,
                );
            }
            // The planner overwrites the stack in the labels.
            MountSource::Volume {
                name,
                options:
                    options @ VolumeOptions {
                        driver: _,
                        driver_options: _,
                        labels: _,
                        no_copy: _,
                        part,
                    },
            } => {
                // A container could turn a path in the volume into a link while the engine mounts it.
                let reaches_host =
                    !options.is_local() || matches!(part, Some(VolumePart::Below(_)));
                self.need_if(reaches_host, stack, GuardedSetting::VolumeDriver);
                if !name.is_empty() {
                    self.mounted_volume(stack, &volume_name(service, name), !is_written);
                }
            }
        }
    }

    pub(super) fn users_of(&self, volume: &str) -> Vec<SpecInUse<'a>> {
        let users = self
            .mounts
            .iter()
            .filter(|(name, _)| can_become(name, volume) || can_become(volume, name));
        users.map(|(_, spec)| *spec).collect()
    }

    /// Checks a volume that the request creates.
    pub fn volume(&mut self, stack: &str, name: &str) {
        self.mounted_volume(stack, name, false);
    }

    fn mounted_volume(&mut self, stack: &str, name: &str, is_read_only: bool) {
        if !self.is_own_volume(stack, name) {
            let suffix = if is_read_only { ":ro" } else { "" };
            self.need(
                stack,
                Grant::new(GrantKind::Volume, &format!("{name}{suffix}")),
            );
        }
    }

    /// Backup settings decide which backups are removed, so the grant to mount a volume does not include them.
    pub(super) fn backup_settings(&mut self, service: &ServiceSpec) {
        let stack = stack_of(service);
        for mount in &service.task.container.mounts {
            if let Some(name) = mount.data_source()
                && backup::LABEL_KEYS
                    .iter()
                    .any(|key| service.labels.contains_key(&backup::label(name, key)))
            {
                let is_foreign = if is_path(name) {
                    let pinned = self.state.volumes().pinned();
                    let name = plain_path(&volume_name(service, name));
                    let mut rows = pinned.filter(|row| {
                        row.storage
                            .as_ref()
                            .is_some_and(|own| can_become(&name, &own.path().replace(' ', "")))
                    });
                    mount.read_only || rows.any(|row| !self.token.covers(owner(&row.labels)))
                } else {
                    !self.is_own_volume(stack, &volume_name(service, name))
                };
                self.need_if(is_foreign, stack, GuardedSetting::ForeignBackups);
            }
        }
    }

    /// Also checks the options of a volume that exists. A name with placeholders stands for all
    /// volumes that begin as it does.
    fn is_own_volume(&mut self, stack: &str, name: &str) -> bool {
        let volumes = self.state.volumes();
        let mut names = vec![name];
        let mut is_own = true;
        if let Some((start, _)) = name.split_once("{{") {
            let known = volumes
                .pinned()
                .map(|volume| volume.name.as_str())
                .chain(volumes.reported_names());
            names.extend(known.filter(|known| known.starts_with(start)));
            let rest = SAFE_PLACEHOLDERS
                .iter()
                .fold(name.replace(' ', ""), |rest, safe| rest.replace(safe, ""));
            is_own = !rest.contains("{{");
        }
        for name in names {
            // An engine uses an existing volume with the options of its creation.
            self.need_if(
                host_storage::of(self.state, name).is_some()
                    || volumes.copies(name).any(|(_, copy)| {
                        copy.is_finding()
                            || matches!(copy, VolumeCopy::Remote | VolumeCopy::OnDevice)
                    }),
                stack,
                GuardedSetting::VolumeDriver,
            );
            is_own &= self.token.stacks.is_empty()
                || match (volumes.get(name), self.users_of(name).as_slice()) {
                    (Some(pinned), _) => self.token.covers(owner(&pinned.labels)),
                    (None, []) => {
                        let is_new = volumes.copies(name).next().is_none();
                        self.may_name(stack, name)
                            && (is_new || self.token.covers(owners::of(self.state, name)))
                    }
                    (None, users) => {
                        self.may_name(stack, name)
                            && users
                                .iter()
                                .all(|(user, _)| self.token.covers(owner(&user.labels)))
                    }
                };
        }
        is_own
    }
}
