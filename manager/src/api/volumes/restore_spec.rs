//! Builds the spec of a restore from backups that have been chosen. Restores of volumes and of stacks share this.

use muster_core::{
    state::{
        DumpLoad, OperationKind, RepositoryAccess, RestoreOptions, RestoredPath, State,
        StoredBackup,
    },
    volumes::{backup_settings, operations::verification},
};
use muster_types::{
    backup::BackupPolicy, file::SealedContent, id::NodeId, parse::QuotedInput, show,
};
use tonic::Status;

use super::{backup::check_command, rejected};

/// Maximum length of a path in a volume, as in Linux.
const PATH_BYTES_MAX: usize = 4_096;

/// One volume of a restore.
#[derive(Clone, Debug)]
pub(super) struct RestorePart {
    pub(super) target: String,
    /// The volume whose backup is read.
    pub(super) source: String,
    pub(super) key: SealedContent,
    pub(super) backup: StoredBackup,
    pub(super) load: Option<DumpLoad>,
}

/// Returns the restore of these parts to the node `to`.
pub(super) fn kind(
    state: &State,
    to: NodeId,
    store: &str,
    parts: &[RestorePart],
    path: Option<RestoredPath>,
) -> Result<OperationKind, Status> {
    let (first, others) = parts
        .split_first()
        .ok_or_else(|| Status::internal("the restore has no volume"))?;
    let mut options = RestoreOptions {
        others_of: Vec::new(),
        loads: parts.iter().filter_map(|part| part.load.clone()).collect(),
        path,
    };
    if others.iter().any(|part| part.source != part.target) {
        options.others_of = others.iter().map(|part| part.source.clone()).collect();
    }
    let has_options = options != RestoreOptions::default();
    if has_options && !state.is_upgraded() {
        return Err(Status::failed_precondition(
            "this kind of restore needs the new version of muster on all nodes; finish the upgrade, or \
             restore each volume with `muster volume restore VOLUME --as NAME`",
        ));
    }
    let others = others.iter().map(|part| RepositoryAccess {
        key: Some(part.key.clone()),
        backup: Some(part.backup.clone()),
    });
    Ok(OperationKind::Restore {
        to,
        store: store.to_owned(),
        of: first.source.clone(),
        backup: first.backup.clone(),
        key: first.key.clone(),
        others: others.collect(),
        options: has_options.then(|| Box::new(options)),
    })
}

/// Returns how a dump of the volume `source` is loaded into `target`.
///
/// The command is the requested one, or else the `restore_command` of the target, or else that of the source. It always
/// runs in a service of the target.
pub(super) fn dump_load(
    state: &State,
    target: &str,
    source: &str,
    command: Option<&str>,
    service: Option<&str>,
) -> Result<DumpLoad, Status> {
    check_command(command)?;
    let settings = backup_settings::all(state);
    let configured = [target, source]
        .into_iter()
        .filter_map(|name| settings.get(name))
        .map(|settings| &settings.policy.restore_command)
        .find(|command| !command.is_empty());
    let command = match (command, configured) {
        (Some(command), _) => {
            BackupPolicy::parse_restore_command(command).map_err(Status::invalid_argument)?
        }
        (None, Some(configured)) => configured.clone(),
        (None, None) => {
            return Err(Status::failed_precondition(format!(
                "that backup has the output of a command, and volume {target} has no restore_command to load \
                 it; add x-muster.backup.restore_command, give it once with \
                 `muster volume restore {} --command COMMAND`, or get the file `dump` with \
                 `muster volume restore VOLUME --as NAME`",
                show::shell_word(target)
            )));
        }
    };
    let settings_source = settings.get(target).map(|settings| &settings.source);
    let service =
        verification::choose_service(state, target, service, settings_source).map_err(rejected)?;
    Ok(DumpLoad {
        volume: target.to_owned(),
        service: service.id,
        command,
    })
}

/// Returns a path in a volume without its leading slash, and without `.`.
pub(super) fn relative_path(path: &str) -> Result<String, Status> {
    let names: Vec<&str> = path
        .split('/')
        .filter(|name| !["", "."].contains(name))
        .collect();
    if names.is_empty()
        || names.contains(&"..")
        || path.contains('\0')
        || path.len() > PATH_BYTES_MAX
    {
        return Err(Status::invalid_argument(format!(
            "{} names nothing inside the volume; write a path from its root without .., or leave out --path",
            QuotedInput(path)
        )));
    }
    Ok(names.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_inside_its_volume() {
        for path in ["a/b", "/a/b", "./a//b/"] {
            assert_eq!(relative_path(path).expect("valid"), "a/b");
        }
        for path in ["", "/", ".", "..", "a/../../b"] {
            assert!(relative_path(path).is_err(), "{path}");
        }
    }
}
