//! Data has one stack or one single service as its writer, and a writer has one task on it, whatever its image is.

use std::{collections::BTreeMap, path::Path, time::Duration};

use muster_core::{
    admission,
    admission::change::Change,
    command::Command,
    stacks::{Conflict, PlanNote},
};
use muster_types::{
    parse,
    service::ServiceSpec,
    stack::{RevisionStatus, owner},
    task::Task,
    task_state::TaskState,
};
use proptest::{prelude::*, sample::select};

use super::harness::{StackFile, StackWorld, service};
use crate::{properties::config, world::node_id};

fn world() -> StackWorld {
    StackWorld::new()
}

/// A line is a name, words of the scenarios, and `mount=` with the value of `--mount`. The name's prefix is the stack.
fn spec(line: &str) -> ServiceSpec {
    let (mounts, words): (Vec<&str>, Vec<&str>) =
        line.split(' ').partition(|word| word.starts_with("mount="));
    let mut spec = service(&words.join(" ")).spec;
    for mount in mounts {
        let mount = parse::mount(&format!("target=/data,{}", &mount["mount=".len()..]));
        spec.task.container.mounts.push(mount.expect("a mount"));
    }
    match spec.name.split_once('_').map(|(stack, _)| stack.to_owned()) {
        Some(stack) => crate::spec::set(&mut spec, &format!("stack={stack}")),
        None => spec.labels.retain(|key, _| key.starts_with("muster.")),
    }
    spec
}

/// Creates a service without an admission, as an earlier version did.
fn create(world: &mut StackWorld, line: &str) {
    let id = world.world.next_service_id();
    let spec = Box::new(spec(line));
    world.world.commit(Command::CreateService { id, spec });
    world.run_for(Duration::from_secs(2));
}

fn verdict(world: &StackWorld, change: &Change) -> String {
    match admission::admit(&world.world.state, change, None) {
        Ok(()) => "ok".to_owned(),
        Err(denials) => denials[0].to_string(),
    }
}

#[track_caller]
fn check(world: &StackWorld, before: Option<&str>, after: &str, expected: &str) {
    let change = Change::of_service(before.map(spec).as_ref(), &spec(after));
    let verdict = verdict(world, &change);
    let is_expected = if expected == "ok" {
        verdict == "ok"
    } else {
        verdict.contains(expected)
    };
    assert!(is_expected, "{before:?} to {after}: {verdict}");
}

const NFS: &str = "volume-opt=type=nfs,volume-opt=o=addr=nas,volume-opt=device=";

#[test]
fn data_has_one_stack_or_one_single_service_as_its_writer() {
    let table = "\
        prod_kv pinned=a|shop_kv pinned=a image=other|a beside service prod_kv
        prod_kv pinned=a|prod_cron pinned=a|ok
        prod_kv pinned=a|kv pinned=a|a beside service prod_kv
        kv pinned=a|kv2 pinned=a|a beside service kv
        kv pinned=a|seed pinned=a job=1|a beside service kv
        kv pinned=a|kv2 pinned=b|ok
        kv pinned=a|kv2 pinned=a replicas=0|ok
        kv pinned=a replicas=0|kv2 pinned=a|ok
        kv pinned=a shares-data|kv2 pinned=a|ok
        kv pinned=a|kv2 pinned=a shares-data|ok
        kv pinned=a|kv2 pinned=a held|ok
        kv bind=/srv/a|backup reads=/srv/a|ok
        kv bind=/srv/a|kv2 bind=/srv/a/part|/srv/a/part beside service kv
        kv bind=/srv/a|kv2 bind=/srv|/srv beside service kv
        kv bind=/srv/a|kv2 bind=/srv/a2|ok
        kv bind=/run/a|kv2 bind=/run/a|ok
        kv bind=/srv/a|kv2 bind=/srv/a global|/srv/a beside service kv
        kv volume=a|kv2 volume=a|a beside service kv
        kv pinned=a# replicas=2|kv2 pinned=a2|a2 beside service kv
        kv pinned=a# replicas=2|kv2 pinned=a3|ok
        kv mount=source={{.Service.Name}}|kv2 mount=source={{.Service.Name}}|ok
        kv mount=source={{.Task.ID}}|kv2 mount=source={{.Task.ID}}|ok
        kv bind=/a avoid=n2 avoid=n3|kv2 bind=/a avoid=n1|ok
        kv bind=/a avoid=n2 avoid=n3|kv2 bind=/a constraint=zone:later|beside service kv
        kv mount=source=a,NFS:/db avoid=n2 avoid=n3\
            |kv2 mount=source=b,NFS:/db/base avoid=n1|nas:/db/base beside service kv
        kv mount=source=a,NFS:/db|kv2 mount=source=b,NFS:/other|ok";
    for row in table.replace("NFS", NFS).lines() {
        let cells: Vec<&str> = row.trim().split('|').collect();
        let mut world = world();
        create(&mut world, cells[0]);
        check(&world, None, cells[1], cells[2]);
    }
}

#[test]
fn a_writer_has_one_task_on_its_data() {
    const REPLICAS: &str = "several of its tasks would write to";
    const ORDER: &str = "with start-first";
    let world = world();
    for (line, expected) in [
        ("pinned=a", "ok"),
        ("pinned=a replicas=2", REPLICAS),
        ("bind=/srv/a replicas=2", REPLICAS),
        ("volume=a replicas=2", REPLICAS),
        ("volume=a replicas=2 max-per-node=1", "ok"),
        ("volume=a replicas=4 max-per-node=2", REPLICAS),
        ("pinned=a# replicas=2", "ok"),
        ("reads=/srv/a replicas=2", "ok"),
        ("pinned=a replicas=2 shares-data", "ok"),
        ("pinned=a global", "ok"),
        ("pinned=a job=3", REPLICAS),
        ("pinned=a job=3 at-once=1", "ok"),
        ("mount=source=a,volume-scope=shared global", REPLICAS),
        (
            "mount=source=a,volume-driver=ceph replicas=2 max-per-node=1",
            REPLICAS,
        ),
        ("mount=source=a,NFS:/db replicas=2 max-per-node=1", REPLICAS),
        ("mount=source=a{{.Task.Slot}},NFS:/db replicas=2", REPLICAS),
        (
            "mount=source=a{{.Task.Slot}},NFS:/db/{{.Task.Slot}} replicas=2",
            "ok",
        ),
        ("pinned=a order=start-first", ORDER),
        ("pinned=a# rollback-order=start-first", ORDER),
        ("pinned=a order=start-first shares-data", "ok"),
        (
            "mount=source={{.Task.ID}} order=start-first replicas=2",
            "ok",
        ),
    ] {
        check(
            &world,
            None,
            &format!("kv {}", line.replace("NFS", NFS)),
            expected,
        );
    }
}

#[test]
fn writers_that_run_together_can_be_updated_but_get_no_further_task() {
    const KV: &str = "kv pinned=a replicas=2";
    const ORDERED: &str = "web pinned=b order=start-first";
    let mut world = world();
    for line in [KV, "kv2 pinned=a", ORDERED] {
        create(&mut world, line);
    }
    for (before, after, expected) in [
        (KV, "kv pinned=a replicas=2 image=v2", "ok"),
        (KV, "kv pinned=a", "ok"),
        (KV, "kv pinned=a replicas=3", "several of its tasks"),
        (KV, "kv pinned=a pinned=b", "b beside service web"),
        (
            "kv pinned=a replicas=0",
            "kv pinned=a",
            "a beside service kv2",
        ),
        (
            "kv pinned=a shares-data",
            "kv pinned=a",
            "a beside service kv2",
        ),
        (ORDERED, "web pinned=b order=start-first force", "ok"),
        (
            ORDERED,
            "web pinned=b order=start-first image=v2",
            "with start-first",
        ),
    ] {
        check(&world, Some(before), after, expected);
    }
    check(&world, None, "kv3 pinned=a", "a beside service kv");
    let rollback = Change {
        is_rollback: true,
        ..Change::of_service(Some(&spec("kv pinned=a replicas=2 shares-data")), &spec(KV))
    };
    assert_eq!(verdict(&world, &rollback), "ok");

    let set_version = |description: &mut muster_types::node::NodeDescription| {
        "0.3.0".clone_into(&mut description.muster_version);
    };
    world.world.describe(node_id(3), set_version);
    check(
        &world,
        Some(ORDERED),
        "web pinned=b order=start-first image=v2",
        "ok",
    );
    check(
        &world,
        Some(KV),
        "kv pinned=a replicas=3",
        "several of its tasks",
    );
}

#[test]
fn no_path_starts_a_second_writer_on_the_data_of_another_stack() {
    const DB: &str = "shop_db bind=/srv/data";
    let mut world = world();
    for line in [DB, "shop_db bind=/srv/other"] {
        assert_eq!(
            world.deploy(&StackFile::new(&[line])),
            RevisionStatus::Deployed
        );
    }
    create(&mut world, "prod_db bind=/srv/data image=other");
    let mut deploy = |line: &str| world.plan(&StackFile::new(&[line])).expect("a plan").change;
    let update = deploy(DB);
    let creation = deploy("shop_exporter bind=/srv/data image=exporter");
    let stack_rollback = world.plan_rollback(Some(1)).change;
    let present = world.service("shop_db");
    let command = Command::RollbackService {
        id: present.id,
        version: present.version,
    };
    let service_rollback = Change::of_command(&world.world.state, &command);
    for change in [&update, &creation, &stack_rollback, &service_rollback] {
        let verdict = verdict(&world, change);
        assert!(
            verdict.contains("/srv/data beside service prod_db"),
            "{verdict}"
        );
    }
    world.update_by_hand("prod_db", "replicas=0");
    assert_eq!(verdict(&world, &creation), "ok");
}

#[test]
fn start_first_goes_with_the_label_that_ends_the_stop_in_isolation() {
    let mut spec = spec("web");
    spec.task.on_isolation = muster_types::isolation::OnIsolation::Stop;
    spec.update.order = muster_types::rollout::UpdateOrder::StartFirst;
    assert!(muster_types::validate::service_spec(&spec, 0).is_err());
    spec.labels
        .insert("muster.on_isolation".to_owned(), "keep".to_owned());
    assert_eq!(muster_types::validate::service_spec(&spec, 0), Ok(()));
}

#[test]
fn data_stays_with_a_stack_that_may_return_to_it() {
    let mut world = world();
    world.deploy(&StackFile::new(&["shop_db pinned=a"]));
    let plan = world.plan(&StackFile::new(&["shop_db pinned=b"]));
    world.begin(plan.expect("a plan"));
    for volume in ["a", "b"] {
        check(
            &world,
            None,
            &format!("kv pinned={volume}"),
            "beside service shop_db",
        );
    }
    assert_eq!(world.finish(), RevisionStatus::Deployed);
    check(&world, None, "kv pinned=a", "ok");
}

#[test]
fn only_the_services_of_the_current_files_write_together() {
    const OLD: &str = "shop_kv bind=/srv/data";
    let mut world = world();
    world.deploy(&StackFile::new(&[OLD]));
    for renamed in [
        "shop_cache bind=/srv/data image=other",
        "shop_cache bind=/srv/data/part",
    ] {
        let conflicts = world
            .plan(&StackFile::new(&[renamed]))
            .expect_err("a conflict");
        assert!(
            matches!(conflicts[..], [Conflict::TakenByLeftover { .. }]),
            "{conflicts:?}"
        );
    }
    let renamed = StackFile::new(&["shop_cache bind=/srv/data/part"]).pruning();
    assert_eq!(world.deploy(&renamed), RevisionStatus::Deployed);
    assert_eq!(world.writers_max, 1);

    let both = StackFile::new(&[OLD, "shop_cache bind=/srv/data/part"]);
    let plan = world.plan(&both).expect("a plan");
    assert_eq!(verdict(&world, &plan.change), "ok");
    world.carry_out(plan);
    let notes = world.plan(&StackFile::new(&[OLD])).expect("a plan").notes;
    assert!(
        notes
            .iter()
            .any(|note| matches!(note, PlanNote::SharedVolume { .. })),
        "{notes:?}"
    );
}

#[derive(Clone, Debug)]
enum Step {
    /// Creates or updates a service outside of the stack `shop`.
    Apply(String),
    RollBack(&'static str),
    Remove(&'static str),
    /// The stack has one service, so each other name is a rename.
    Deploy {
        line: String,
        prunes: bool,
    },
    RollBackStack,
}

const NAMES: [&str; 3] = ["kv", "kv2", "prod_kv"];

fn line(names: &'static [&'static str]) -> impl Strategy<Value = String> {
    let images = select(&["redis", "postgres", "own", "broken"][..]);
    let mounts = select(
        &[
            "pinned=a",
            "pinned=a1",
            "pinned=a#",
            "volume=n",
            "bind=/srv/a",
            "bind=/srv/a/b",
        ][..],
    );
    let settings = select(
        &[
            "replicas=1",
            "replicas=1",
            "replicas=0",
            "replicas=2",
            "replicas=4",
            "order=start-first",
            "action=rollback",
        ][..],
    );
    (select(names), images, mounts, settings)
        .prop_map(|(name, image, mount, setting)| format!("{name} image={image} {mount} {setting}"))
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => line(&NAMES).prop_map(Step::Apply),
        1 => select(&NAMES[..]).prop_map(Step::RollBack),
        1 => select(&NAMES[..]).prop_map(Step::Remove),
        4 => (line(&["shop_kv", "shop_cache"]), any::<bool>()).prop_map(|(line, prunes)| Step::Deploy { line, prunes }),
        1 => Just(Step::RollBackStack),
    ]
}

fn take(world: &mut StackWorld, step: &Step) {
    let named = |name: &str| {
        world
            .world
            .state
            .service_named(name)
            .map(|found| (found.id, found.version))
    };
    let command = match step {
        Step::Apply(line) => {
            let spec = Box::new(spec(line));
            match named(&spec.name) {
                Some((id, version)) => Some(Command::UpdateService { id, version, spec }),
                None => Some(Command::CreateService {
                    id: world.world.next_service_id(),
                    spec,
                }),
            }
        }
        Step::RollBack(name) => {
            named(name).map(|(id, version)| Command::RollbackService { id, version })
        }
        Step::Remove(name) => named(name).map(|(id, _)| Command::RemoveService { id }),
        Step::Deploy { .. } | Step::RollBackStack => None,
    };
    if let Some(command) = command
        && verdict(world, &Change::of_command(&world.world.state, &command)) == "ok"
    {
        world.world.commit(command);
    }
    let plan = match step {
        Step::Deploy { line, prunes } => {
            let mut file = StackFile::new(&[line]);
            file.prunes = *prunes;
            world.plan(&file).ok()
        }
        Step::RollBackStack => world.plan_return(None, false).ok(),
        Step::Apply(_) | Step::RollBack(_) | Step::Remove(_) => None,
    };
    if let Some(plan) =
        plan.filter(|plan| plan.begin.is_some() && verdict(world, &plan.change) == "ok")
    {
        world.begin(plan);
    }
}

/// Returns two tasks that run on the same files of a node. It knows nothing of the rule's own types.
fn two_writers(world: &StackWorld) -> Option<String> {
    let source = |task: &Task| {
        let source = task.template.spec.container.mounts[0]
            .data_source()
            .expect("data");
        source.replace("{{.Task.Slot}}", &task.slot.to_string())
    };
    let mut on_nodes: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in world.world.state.tasks() {
        if (TaskState::Starting..=TaskState::Running).contains(&task.status.state) {
            let others = on_nodes.entry(task.node_id).or_default();
            for other in others.iter() {
                let sources = [source(task), source(other)];
                if Path::new(&sources[0]).starts_with(&sources[1])
                    || Path::new(&sources[1]).starts_with(&sources[0])
                {
                    let stacks =
                        [task, other].map(|task| owner(&task.template.spec.container.labels));
                    return Some(format!(
                        "{} and {} of {stacks:?} on {sources:?}",
                        task.name(),
                        other.name()
                    ));
                }
            }
            others.push(task);
        }
    }
    None
}

proptest! {
    #![proptest_config(config(800))]

    /// The next command may come while the last one is still in progress.
    #[test]
    fn an_erring_operator_starts_no_two_writers_of_the_same_data(
        steps in prop::collection::vec((step(), select(&[1_u64, 4, 60][..])), 1..12),
    ) {
        let mut world = world();
        for (step, ticks) in &steps {
            take(&mut world, step);
            for _ in 0..*ticks {
                world.run_for(Duration::from_millis(250));
                prop_assert_eq!(two_writers(&world), None);
            }
        }
    }
}
