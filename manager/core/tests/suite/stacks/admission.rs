//! Every path to a result gets the same verdict.

use std::{collections::BTreeSet, time::Duration};

use muster_core::{
    admission,
    admission::{Denial, MissingRight, change::Change},
    command::{AccessCommand, Command, RunCommand},
    stacks::{Conflict, PlanNote},
};
use muster_types::{
    access::{AccessRole, AccessToken, Grant, GrantKind, GuardedSetting, TokenKind},
    file::{ContentChange, FileKind, SealedContent},
    id::TokenId,
    privileges::Privilege,
    stack::{FailureReason, RevisionStatus},
    time::Timestamp,
    trust::Digest,
};
use proptest::prelude::*;

use super::harness::{StackFile, StackWorld, service};
use crate::properties::config;

type Verdict = Result<(), Vec<Denial>>;

fn token(role: AccessRole) -> AccessToken {
    AccessToken {
        id: TokenId::from_bits(1),
        kind: TokenKind::Token,
        name: "ci".to_owned(),
        role,
        stacks: ["shop".to_owned()].into(),
        hash: Digest([0; 32]),
        root: Digest([0; 32]),
        parent: None,
        created_at: Timestamp::EPOCH,
        expires_at: None,
        created_by: None,
        used_at: None,
        session_length: None,
    }
}

fn world() -> StackWorld {
    StackWorld::new()
}

fn deployed(files: &[StackFile]) -> StackWorld {
    let mut world = world();
    for file in files {
        assert_eq!(world.deploy(file), RevisionStatus::Deployed);
    }
    world
}

fn admit(world: &StackWorld, change: &Change, role: AccessRole) -> Verdict {
    admission::admit(&world.world.state, change, Some(&token(role)))
}

fn of_command(world: &StackWorld, command: &Command, role: AccessRole) -> Verdict {
    admit(
        world,
        &Change::of_command(&world.world.state, command),
        role,
    )
}

fn deployment(world: &mut StackWorld, file: &StackFile) -> Verdict {
    let plan = world.plan(file).expect("a plan");
    admit(world, &plan.change, AccessRole::Deployer)
}

fn service_rollback(world: &StackWorld, name: &str) -> Command {
    let service = world.service(name);
    let id = service.id;
    let version = service.version;
    Command::RollbackService { id, version }
}

fn secret_update(world: &StackWorld, name: &str, content: &str) -> Command {
    let file = world.world.state.file_named(FileKind::Secret, name);
    let file = file.expect("the secret");
    Command::UpdateFile {
        id: file.id,
        version: file.version,
        labels: file.spec.labels.clone(),
        content: ContentChange::New(SealedContent::new(content.as_bytes().to_vec())),
    }
}

fn said(verdict: Verdict) -> String {
    verdict.map_or_else(|denials| denials[0].to_string(), |()| "ok".to_owned())
}

fn words() -> impl Strategy<Value = String> {
    let all = vec![
        "image=v2",
        "reads=/srv",
        "cap=NET_ADMIN",
        "host-pid",
        "port=8000",
        "route=shop.test:80",
        "volume=blog_cache",
        "replicas=2",
    ];
    prop::sample::subsequence(all, 0..3).prop_map(|words| words.join(" "))
}

fn grants() -> impl Strategy<Value = BTreeSet<Grant>> {
    let all = vec![
        Grant::new(GrantKind::Bind, "/srv"),
        Grant::new(GrantKind::Capability, "NET_ADMIN"),
        Grant::new(GrantKind::Port, "8000"),
        GuardedSetting::HostPid.into(),
    ];
    prop::sample::subsequence(all, 0..=4)
        .prop_map(|grants| grants.into_iter().collect::<BTreeSet<_>>())
}

proptest! {
    #![proptest_config(config(48))]

    #[test]
    fn what_one_path_is_denied_every_path_is_denied(
        wanted in words(),
        present in words(),
        grants in grants(),
        allows_pid in any::<bool>(),
    ) {
        let wanted = format!("shop_web replicas=1 {wanted}");
        let file = StackFile::new(&[&wanted]);
        let present = StackFile::new(&[&format!("shop_web replicas=1 label=later {present}")]);
        let mut world = deployed(&[file.clone(), present]);
        let stack = "shop".to_owned();
        world.world.commit(AccessCommand::Grant { stack, grants }.into());
        let privileges = Some(allows_pid.then_some(Privilege::HostPid).into_iter().collect::<BTreeSet<_>>());
        let change = muster_core::command::AccessChange { privileges, ..Default::default() };
        world.world.commit(AccessCommand::Configure(change).into());

        let web = world.service("shop_web");
        let id = web.id;
        let version = web.version;
        let spec = Box::new(service(&wanted).spec);
        let direct = of_command(&world, &Command::UpdateService { id, version, spec }, AccessRole::Deployer);
        prop_assert_eq!(&deployment(&mut world, &file), &direct);
        let rollback = service_rollback(&world, "shop_web");
        prop_assert_eq!(&of_command(&world, &rollback, AccessRole::Operator), &direct);
        let plan = world.plan_rollback(Some(1));
        prop_assert_eq!(&admit(&world, &plan.change, AccessRole::Operator), &direct);

        // A new service has nothing to keep, so it needs at least as much.
        world.deploy(&StackFile::new(&["shop_other"]).pruning());
        let create = admit(&world, &Change::of_service(None, &service(&wanted).spec), AccessRole::Deployer);
        prop_assert!(direct.is_ok() || create.is_err());
        prop_assert_eq!(&deployment(&mut world, &file), &create);
        let plan = world.plan_rollback(Some(1));
        prop_assert_eq!(&admit(&world, &plan.change, AccessRole::Operator), &create);
    }

    #[test]
    fn new_content_gets_one_verdict_on_every_path(words in words(), grants in grants()) {
        let web = format!("shop_web secret=shop_key {words}");
        let [wanted, present] = ["a", "b"].map(|content| StackFile::new(&[&web]).secret("shop_key", content));
        let mut world = deployed(&[wanted.clone(), present]);
        world.world.commit(AccessCommand::Grant { stack: "shop".to_owned(), grants }.into());
        let direct = of_command(&world, &secret_update(&world, "shop_key", "a"), AccessRole::Deployer);
        prop_assert_eq!(&deployment(&mut world, &wanted), &direct);
        prop_assert_eq!(&of_command(&world, &service_rollback(&world, "shop_web"), AccessRole::Operator), &direct);
        let plan = world.plan_rollback(Some(1));
        prop_assert_eq!(&admit(&world, &plan.change, AccessRole::Operator), &direct);
    }
}

#[test]
fn no_path_starts_a_service_that_swarm_runs() {
    let files = ["v1", "v2"].map(|image| StackFile::new(&[&format!("shop_db image={image}")]));
    let mut world = deployed(&files);
    let mut stale = world.plan_rollback(Some(1));
    world.update_by_hand("shop_db", "held");
    let held = Err(vec![Denial::Held("shop_db".to_owned())]);
    let rollback = service_rollback(&world, "shop_db");
    assert_eq!(of_command(&world, &rollback, AccessRole::Admin), held);
    let other = world.plan(&StackFile::new(&["shop_web"])).expect("a plan");
    assert_eq!(admit(&world, &other.change, AccessRole::Admin), held);
    // This one was admitted before the undo of the import, and by an earlier version.
    stale.begin.as_mut().expect("a change").known_services = None;
    assert_eq!(world.carry_out(stale), RevisionStatus::Failed);
    assert!(world.running().is_empty());
}

#[test]
fn a_deployment_does_not_undo_an_update_that_its_admission_has_missed() {
    let mut world = deployed(&[StackFile::new(&["shop_web reads=/srv"])]);
    let scale = world
        .plan(&StackFile::new(&["shop_web reads=/srv replicas=2"]))
        .expect("a plan");
    assert_eq!(admit(&world, &scale.change, AccessRole::Deployer), Ok(()));
    world.update_by_hand("shop_web", "image=reviewed");
    world.begin(scale);
    world.run_for(Duration::from_secs(30));
    assert_eq!(world.running(), ["shop_web.1 reviewed"]);
}

#[test]
fn a_deployment_does_not_undo_a_removal_that_its_admission_has_missed() {
    let mut world = deployed(&[StackFile::new(&["shop_db", "shop_web reads=/srv"])]);
    world.update_by_hand("shop_db", "image=v2");
    let scale = StackFile::new(&["shop_db image=v2", "shop_web reads=/srv replicas=2"]);
    let scale = world.plan(&scale).expect("a plan");
    assert_eq!(admit(&world, &scale.change, AccessRole::Deployer), Ok(()));
    let id = world.service("shop_web").id;
    world.world.commit(Command::RemoveService { id });
    world.begin(scale);
    world.run_for(Duration::from_secs(30));
    assert_eq!(world.running(), ["shop_db.1 v2"]);
}

#[test]
fn only_the_undo_of_an_import_holds_a_service() {
    let world = deployed(&[StackFile::new(&["shop_web port=8000"])]);
    let before = &world.service("shop_web").spec;
    let undo = Change::of_service(Some(before), &before.clone().held());
    assert_eq!(admit(&world, &undo, AccessRole::Admin), Ok(()));
    assert!(said(admit(&world, &undo, AccessRole::Deployer)).contains("needs the role admin"));
    let mut labelled = before.clone();
    labelled.edit_labels(|all| all.insert("muster.import.held".to_owned(), "true".to_owned()));
    let change = Change::of_service(Some(before), &labelled);
    assert!(said(admit(&world, &change, AccessRole::Admin)).contains("only Muster sets"));
}

#[test]
fn only_the_import_creates_a_job_that_is_complete() {
    let world = deployed(&[StackFile::new(&["shop_web"])]);
    let plain = service("shop_seed job=1").spec;
    let mut spec = plain.clone();
    spec.edit_labels(|all| {
        all.insert(
            "muster.import.origin".to_owned(),
            r#"{"is_complete":true}"#.to_owned(),
        )
    });
    let create = Change::of_service(None, &spec);
    assert_eq!(admit(&world, &create, AccessRole::Admin), Ok(()));
    assert!(said(admit(&world, &create, AccessRole::Deployer)).contains("needs the role admin"));
    let stack = Some("shop".to_owned());
    for change in [
        Change { stack, ..create },
        Change::of_service(Some(&plain), &spec),
    ] {
        assert!(said(admit(&world, &change, AccessRole::Admin)).contains("only Muster sets"));
    }
}

#[test]
fn a_rollback_of_content_needs_the_grants_of_its_readers() {
    let file =
        |content| StackFile::new(&["shop_web reads=/srv secret=shop_c"]).secret("shop_c", content);
    let mut world = deployed(&[file("of ci"), file("reviewed")]);
    let denied = "token ci may not reach the host or another stack without a grant: service \
                  shop_web for volumes; an admin can run `muster stack allow shop --bind /srv:ro`";
    let update = secret_update(&world, "shop_c", "of ci");
    assert_eq!(
        said(of_command(&world, &update, AccessRole::Deployer)),
        denied
    );
    let plan = world.plan_rollback(Some(1));
    assert_eq!(
        said(admit(&world, &plan.change, AccessRole::Deployer)),
        denied
    );
}

#[test]
fn a_rollback_keeps_a_rotated_secret_unless_it_is_asked_for() {
    let file = |image| {
        let web = format!("shop_web image={image} secret=shop_pw");
        let report = "shop_report job=1 schedule=@yearly secret=shop_pw";
        StackFile::new(&[&web, report]).secret("shop_pw", "leaked")
    };
    let mut world = deployed(&[file("v1"), file("v2")]);
    let update = secret_update(&world, "shop_pw", "new");
    world.world.commit(update);
    world.run_for(Duration::from_secs(30));
    let rollback = service_rollback(&world, "shop_web");
    let verdict = of_command(&world, &rollback, AccessRole::Operator);
    assert!(said(verdict).contains("replaced content of secret shop_pw"));

    let plan = world.plan_rollback(None);
    assert_eq!(plan.notes, [PlanNote::SecretKept("shop_pw".to_owned())]);
    assert_eq!(admit(&world, &plan.change, AccessRole::Operator), Ok(()));
    assert_eq!(world.carry_out(plan), RevisionStatus::Deployed);
    assert_eq!(world.running(), ["shop_web.1 v1 new"]);

    let plan = world.plan_return(Some(2), true).expect("a plan");
    let denials = admit(&world, &plan.change, AccessRole::Operator).unwrap_err();
    assert!(matches!(
        denials[0],
        Denial::Token {
            lack: MissingRight::Role { .. },
            ..
        }
    ));
    assert_eq!(world.carry_out(plan), RevisionStatus::Deployed);
    assert_eq!(world.running(), ["shop_web.1 v2 leaked"]);
}

#[test]
fn replaced_content_of_a_removed_secret_returns_only_on_request() {
    let file = StackFile::new(&["shop_web secret=shop_pw"]).secret("shop_pw", "leaked");
    let mut world = deployed(&[file]);
    let update = secret_update(&world, "shop_pw", "new");
    world.world.commit(update);
    world.run_for(Duration::from_secs(30));
    world.deploy(&StackFile::new(&["shop_web"]).pruning());
    let conflicts = world
        .plan_return(Some(1), false)
        .expect_err("it has leaked");
    assert_eq!(conflicts, [Conflict::ReplacedSecret("shop_pw".to_owned())]);
    assert!(world.plan_return(Some(1), true).is_ok());
    // The way through the revision with the new content keeps that content.
    for revision in [2, 1] {
        assert_eq!(world.roll_back(Some(revision)), RevisionStatus::Deployed);
        assert_eq!(world.newest_content("shop_pw"), "new");
    }
}

#[test]
fn a_single_run_of_a_job_gets_the_newest_secret_and_no_reservations() {
    let job = "shop_report job=1 schedule=@yearly image=v1 secret=shop_pw";
    let mut world = deployed(&[StackFile::new(&[job]).secret("shop_pw", "leaked")]);
    let update = secret_update(&world, "shop_pw", "new");
    world.world.commit(update);
    let id = world.world.next_service_id();
    let mut of = world.service("shop_report").clone();
    of.spec.task.resources.reservations.memory_bytes = 1 << 50;
    let spec = Box::new(muster_core::services::runs::single::detached(
        &world.world.state,
        &of,
        id,
    ));
    let expected = format!("{}.1 v1 new", spec.name);
    world.world.commit(Command::CreateService { id, spec });
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.running(), [expected]);
}

#[test]
fn only_what_a_deployment_changes_needs_grants() {
    let agent = "shop_agent cap=NET_ADMIN";
    let web = "shop_web port=8000 reads=/srv";
    let mut world = deployed(&[StackFile::new(&[agent, web])]);
    for (services, verdict) in [
        (&[agent, web, "shop_api"][..], "ok"),
        (&["shop_api"], "ok"),
        (&[agent, "shop_web port=8000 image=v2"], "ok"),
        (&["shop_agent cap=NET_ADMIN replicas=2"], "ok"),
        (&["shop_web port=8001"], "service shop_web for ports"),
        (
            &["shop_agent cap=NET_ADMIN image=v2"],
            "service shop_agent for cap_add",
        ),
    ] {
        let said = said(deployment(&mut world, &StackFile::new(services)));
        assert!(said.contains(verdict), "{services:?}: {said}");
        assert_eq!(said == "ok", verdict == "ok", "{services:?}: {said}");
    }
}

#[test]
fn a_service_stays_closed_while_a_failure_would_bring_its_mount_back() {
    let mut world = deployed(&[StackFile::new(&["shop_web reads=/srv volume=shop_spool"])]);
    let denial = said(deployment(
        &mut world,
        &StackFile::new(&["shop_web volume=shop_spool"]),
    ));
    assert!(
        denial.ends_with("let an admin make this one change"),
        "{denial}"
    );
    let web = world.service("shop_web");
    let id = web.id;
    let version = web.version;
    let spec = Box::new(service("shop_web image=v2").spec);
    let update = Command::UpdateService { id, version, spec };
    assert_eq!(of_command(&world, &update, AccessRole::Deployer), Ok(()));
    world.world.commit(update);
    let writer = Change::of_service(None, &service("shop_x volume=shop_spool").spec);
    assert!(said(admit(&world, &writer, AccessRole::Deployer)).contains("--bind /srv:ro"));
    world.run_for(Duration::from_secs(30));
    assert_eq!(admit(&world, &writer, AccessRole::Deployer), Ok(()));
}

#[test]
fn a_schedule_stays_closed_while_its_run_has_the_mount() {
    let mut world = world();
    let job = "shop_cron job=1 schedule=@yearly";
    world.create_by_hand(&format!("{job} reads=/srv volume=shop_spool"), true);
    let id = world.service("shop_cron").id;
    let at = world.world.now;
    world
        .world
        .commit(RunCommand::Start { due: None, at }.of(id));
    world.run_for(Duration::from_secs(10));
    let version = world.service("shop_cron").version;
    let spec = Box::new(service(job).spec);
    world
        .world
        .commit(Command::UpdateService { id, version, spec });
    world.run_for(Duration::from_secs(10));
    let writer = Change::of_service(None, &service("shop_x volume=shop_spool").spec);
    assert!(said(admit(&world, &writer, AccessRole::Deployer)).contains("--bind /srv:ro"));
}

#[test]
fn a_short_name_or_host_name_stays_with_the_stack_that_had_it() {
    let mut world = world();
    for network in ["proxy", "front"] {
        world.world.create_network(network, None);
        let grants = [Grant::new(GrantKind::Network, network)].into();
        let stack = "shop".to_owned();
        world
            .world
            .commit(AccessCommand::Grant { stack, grants }.into());
    }
    world.create_by_hand("blog_ghost stack=blog hostname=cms network=proxy", true);
    world.create_by_hand("edge network=proxy network=front", false);
    for (line, is_denied) in [
        ("shop_ghost network=proxy", true),
        ("shop_cms network=proxy", true),
        ("shop_ghost network=front", true),
        ("shop_web network=proxy", false),
        ("shop_ghost", false),
    ] {
        let change = Change::of_service(None, &service(line).spec);
        let said = said(admit(&world, &change, AccessRole::Deployer));
        assert_eq!(said.contains("--setting aliases"), is_denied, "{line}");
        assert_eq!(said != "ok", is_denied, "{line}: {said}");
    }
    // An admin has let them share it.
    world.create_by_hand("shop_ghost network=proxy", true);
    let [before, after] =
        ["", "image=v2"].map(|word| service(&format!("shop_ghost network=proxy {word}")).spec);
    let change = Change::of_service(Some(&before), &after);
    assert_eq!(admit(&world, &change, AccessRole::Deployer), Ok(()));
}

#[test]
fn an_update_that_fits_on_no_node_fails_as_a_new_service_does() {
    let mut world = deployed(&[StackFile::new(&["web"])]);
    let running = world.running();
    let began = world.world.now;
    let typo = StackFile::new(&["web constraint=zone:typo"]);
    assert_eq!(world.deploy(&typo), RevisionStatus::RolledBack);
    let failure = world.latest().failure.as_deref().expect("a failure");
    assert_eq!(failure.reason, FailureReason::NoNode);
    assert!(failure.detail.contains("constraint"), "{}", failure.detail);
    // This is the clock of the fake cluster.
    assert!(world.world.now.since(began) < Duration::from_secs(60));
    assert_eq!(world.running(), running);
}

#[test]
fn a_migration_that_fits_on_no_node_fails_its_deployment() {
    for earlier in ["web", "other"] {
        let mut world = deployed(&[StackFile::new(&[earlier])]);
        let typo = StackFile::new(&["web image=v2 before-update constraint=zone:typo"]);
        let plan = world.plan(&typo).expect("a plan");
        world.begin(plan);
        world.run_for(Duration::from_secs(1));
        let id = world.service("web").id;
        world.world.commit(RunCommand::StartHook.of(id));
        world.run_for(Duration::from_secs(12));
        let failure = world.latest().failure.as_deref().expect(earlier);
        assert_eq!(failure.reason, FailureReason::NoNode);
        assert!(failure.detail.contains("constraint"), "{}", failure.detail);
    }
}
