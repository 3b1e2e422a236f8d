//! The default backups, the stored settings of labels, and the backup that follows a revocation.

use std::time::Duration;

use muster_core::{
    command::{AccessChange, AccessCommand, Command, OperationCommand},
    state::BackupSubject,
    volumes::{
        backup_settings,
        operations::{default_backups, default_backups::DefaultBackup},
    },
};
use muster_types::backup;

use super::{Lab, add_store};
use crate::world::node_id;

impl Lab {
    /// Does what the leader does after the last node's upgrade.
    fn begin_defaults(&mut self) {
        assert!(default_backups::are_due(&self.world.state));
        self.world
            .commit(OperationCommand::BeginDefaultBackups.into());
    }

    fn default_backup(&self) -> Option<DefaultBackup> {
        default_backups::all(&self.world.state, self.world.now).remove("data")
    }

    /// Lets the leader act at the beginning and at the end of this time.
    fn pass(&mut self, span: Duration) {
        self.run(2);
        self.world.run_until(self.world.now + span);
        self.run(10);
    }

    fn backups_of(&self, volumes: &[&str]) -> usize {
        let finished = self.world.state.operations().finished.iter();
        finished.filter(|row| row.spec.volumes == volumes).count()
    }

    fn set_label(&mut self, key: &str, value: &str) {
        let service = self.world.state.service_named("db").expect("a service");
        let mut spec = Box::new(service.spec.clone());
        spec.labels
            .insert(backup::label("data", key), value.to_owned());
        self.world.commit(Command::UpdateService {
            id: service.id,
            version: service.version,
            spec,
        });
    }

    fn stored_schedule(&self) -> Option<String> {
        let volume = self.world.state.volumes().get("data")?;
        Some(volume.backup.clone()?.policy.schedule?.cron)
    }
}

#[test]
fn data_without_a_schedule_is_backed_up_daily_once_a_store_exists() {
    for labels in [&[][..], &[("store", "nas")]] {
        let mut lab = Lab::new(&[], labels);
        lab.begin_defaults();
        assert_eq!(lab.default_backup(), Some(DefaultBackup::NoStore));
        add_store(&mut lab.world);
        lab.pass(Duration::from_mins(5));
        assert_eq!(lab.backups_of(&["data"]), 1, "{labels:?}");
        lab.pass(Duration::from_hours(24));
        assert_eq!(lab.backups_of(&["data"]), 2, "{labels:?}");
        let Some(DefaultBackup::Daily(policy)) = lab.default_backup() else {
            panic!("no default backups");
        };
        assert_eq!(policy.keep.to_string(), "daily=7,weekly=4");
    }
}

#[test]
fn a_default_backup_is_a_dump_only_if_that_can_be_loaded() {
    let dump = [
        ("store", "nas"),
        ("command", "pg_dump"),
        ("restore_command", "psql"),
    ];
    for (labels, method) in [
        (&[("store", "nas")][..], "snapshot"),
        (&[("store", "nas"), ("method", "stop")][..], "snapshot"),
        (&dump[..2], "snapshot"),
        (&dump[..], "command"),
    ] {
        let mut lab = Lab::new(&[], labels);
        lab.begin_defaults();
        add_store(&mut lab.world);
        let Some(DefaultBackup::Daily(policy)) = lab.default_backup() else {
            panic!("no default backups");
        };
        assert_eq!(policy.method.name(), method);
    }
}

#[test]
fn a_volume_with_a_schedule_or_with_none_gets_no_default_backup() {
    for labels in [
        &[("schedule", "none")][..],
        &[("store", "nas"), ("schedule", "@yearly")],
    ] {
        let mut lab = Lab::new(&[], labels);
        lab.begin_defaults();
        add_store(&mut lab.world);
        lab.pass(Duration::from_hours(25));
        assert_eq!(lab.default_backup(), None);
        assert_eq!(lab.backups_of(&["data"]), 0, "{labels:?}");
    }
}

#[test]
fn the_default_backups_begin_a_day_after_the_upgrade_of_the_last_node() {
    let mut lab = Lab::new(&[], &[]);
    let run_version = |lab: &mut Lab, version: &str| {
        let node = lab.world.state.node(node_id(3)).expect("a node").clone();
        let mut description = Box::new(node.description.expect("a description"));
        version.clone_into(&mut description.muster_version);
        lab.world.commit(Command::DescribeNode {
            id: node.id,
            description,
            address: node.address,
        });
    };
    run_version(&mut lab, "0.3.0");
    add_store(&mut lab.world);
    lab.pass(Duration::from_hours(48));
    assert!(!default_backups::are_due(&lab.world.state));
    assert_eq!(lab.default_backup(), None);

    run_version(&mut lab, "0.4.0");
    lab.begin_defaults();
    lab.pass(Duration::from_hours(23));
    assert!(matches!(
        lab.default_backup(),
        Some(DefaultBackup::Announced { .. })
    ));
    lab.pass(Duration::from_hours(1));
    assert_eq!(lab.backups_of(&["data"]), 0);
    lab.pass(Duration::from_mins(5));
    assert_eq!(lab.backups_of(&["data"]), 1);
}

#[test]
fn commands_carry_the_settings_of_labels_and_unreadable_labels_end_no_backups() {
    let mut lab = Lab::new(&[], &[("store", "nas"), ("schedule", "@daily")]);
    add_store(&mut lab.world);
    lab.begin_defaults();
    lab.set_label("schedule", "@weekly");
    let stored = lab.stored_schedule();
    assert_eq!(stored.as_deref(), Some("@daily"), "apply reads no label");
    lab.run(1);
    assert_eq!(lab.stored_schedule().as_deref(), Some("@weekly"));

    // As after a change of the parser.
    lab.set_label("keep", "fortnightly=2");
    lab.run(1);
    assert_eq!(lab.stored_schedule().as_deref(), Some("@weekly"));
    assert!(!backup_settings::all(&lab.world.state)["data"].is_paused);
}

#[test]
fn a_revocation_backs_up_the_state_at_once() {
    let mut lab = Lab::new(&[], &[("schedule", "none")]);
    lab.begin_defaults();
    add_store(&mut lab.world);
    lab.run(10);
    let narrowed = AccessChange {
        allowed: Some(Vec::new()),
        ..AccessChange::default()
    };
    let removal = Command::RemoveNode {
        id: node_id(3),
        departure: Default::default(),
    };
    for revocation in [AccessCommand::Configure(narrowed).into(), removal] {
        let before = lab.backups_of(&[]);
        lab.world.commit(revocation);
        lab.run(10);
        assert_eq!(lab.backups_of(&[]), before + 1);
    }
    let subject = BackupSubject::State("nas".to_owned());
    let record = lab.world.state.operations().record(&subject);
    assert!(record.is_some_and(|record| !record.lacks_revocation));
}
