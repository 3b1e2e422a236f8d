//! Runs `scenarios/*.txt`. A command is followed by `----` and the complete trace that it leads
//! to, if there is any. `UPDATE_EXPECT=1` rewrites the traces. Read the difference before you
//! commit it.
//!
//!     cluster [nodes=3] [history=5] [auto-rebalance]  [keep-for=30s]
//!     image NAME [exit=CODE after=1s] [never] [rejected] [missing=NODE]
//!         [prepare=1s] [start=1s] [stop=1s] [late=1s] [jitter=1ms]
//!     service create|update NAME key=…
//!     service scale NAME N
//!     network create NAME [SUBNET]
//!     network rm NAME
//!     network connect|disconnect NAME CONTAINER NODE [ALIAS...]
//!     secret create|update|again|rm NAME
//!     volume begin|confirm|show         (as the leader does after an upgrade)
//!     volume on|adopt NAME NODE         (`on`: the node reports data under the name)
//!     volume reset NAME
//!     service rollback|pause|resume|promote|rm NAME
//!     node N down|up|cut|unknown|reboot|drain|active|pause|rm|leave|new
//!     node N engine-off|engine-on|label=key:value|lacks=PATH
//!     node N shutdown|started           (its host begins to shut down; its daemon has started again)
//!     node N waits                      (shows whether the shutdown waits for successors)
//!     run 10s
//!     clock 20m                         (sets the clock forward, no time passes)
//!     leader                            (elects another one)
//!     rebalance [dry] [auto] [MOVES]
//!     show [NAME]

use std::{fs, path::Path};

use muster_core::{
    command::{Command, Departure, RolloutControl},
    state::CommandOutcome,
};
use muster_types::{
    cluster::ClusterSpec,
    file::{ContentChange, FileKind, FileSpec, SealedContent},
    id::{FileId, NodeId, TaskId},
    network::ForeignContainer,
    node::{Availability, EngineHealth, NodeSpec, NodeState},
    service::ServiceSpec,
};

use crate::{
    agents::ImageBehavior,
    spec, trace,
    world::{World, node_id},
};

#[test]
fn scenarios() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut files: Vec<_> = fs::read_dir(&dir)
        .expect("the scenarios")
        .map(|entry| entry.expect("a file").path())
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no scenario in {}", dir.display());
    let update = std::env::var_os("UPDATE_EXPECT").is_some();
    let mut differing = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("a scenario");
        println!("{}", file.display());
        let actual = play(&text);
        if actual == text {
            continue;
        }
        if update {
            fs::write(&file, &actual).expect("the scenario is written");
        } else {
            differing.push(format!(
                "{}\n{}",
                file.display(),
                first_difference(&text, &actual)
            ));
        }
    }
    assert!(
        differing.is_empty(),
        "{}\n`UPDATE_EXPECT=1 cargo test -p muster-core` writes them anew",
        differing.join("\n")
    );
}

fn first_difference(expected: &str, actual: &str) -> String {
    let line = expected
        .lines()
        .zip(actual.lines())
        .take_while(|(one, other)| one == other)
        .count();
    let at = |text: &str| {
        text.lines()
            .skip(line)
            .take(6)
            .collect::<Vec<_>>()
            .join("\n    ")
    };
    format!(
        "  line {}, expected\n    {}\n  and it was\n    {}",
        line + 1,
        at(expected),
        at(actual)
    )
}

/// Returns the scenario with the traces of this run.
fn play(text: &str) -> String {
    let mut world: Option<World> = None;
    let mut out = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            out.push_str(line);
            out.push('\n');
            continue;
        }
        out.push_str(line);
        out.push('\n');
        let said = command(&mut world, line);
        if lines.peek() == Some(&"----") {
            while lines.next_if(|line| !line.is_empty()).is_some() {}
        }
        if !said.is_empty() {
            out.push_str("----\n");
            for line in said {
                out.push_str(&line);
                out.push('\n');
            }
        }
    }
    out
}

pub(crate) fn command(world: &mut Option<World>, line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (verb, rest) = words.split_first().expect("a command");
    if *verb == "cluster" {
        *world = Some(cluster(rest));
        return Vec::new();
    }
    let world = world.as_mut().expect("a scenario begins with `cluster`");
    match *verb {
        "image" => image(world, rest),
        "service" => world_says(world, |world| service(world, rest)),
        "network" => world_says(world, |world| network(world, rest)),
        "secret" => world_says(world, |world| secret(world, rest)),
        "volume" if rest == ["show"] => crate::volumes::show(&world.state),
        "volume" => world_says(world, |world| {
            rejection(world.commit(crate::volumes::command(rest)))
        }),
        "node" => world_says(world, |world| node(world, rest)),
        "run" => {
            let end = world.now + spec::duration(rest.first().expect("how long"));
            world_says(world, |world| {
                world.run_until(end);
                None
            })
        }
        "clock" => {
            let gap = spec::duration(rest.first().expect("how far"));
            world_says(world, |world| {
                world.step_clock(gap);
                None
            })
        }
        "leader" => world_says(world, |world| {
            world.new_leader();
            None
        }),
        "rebalance" => rebalance(world, rest),
        "show" => show(world, rest),
        other => panic!("a command: {other}"),
    }
}

/// Returns the response to a command, followed by the events that it caused.
fn world_says(world: &mut World, act: impl FnOnce(&mut World) -> Option<String>) -> Vec<String> {
    let response = act(world);
    world.settle();
    world.check();
    response
        .into_iter()
        .chain(std::mem::take(&mut world.trace))
        .collect()
}

fn cluster(words: &[&str]) -> World {
    let mut nodes = 3;
    let mut history = 5;
    let mut auto_rebalance = false;
    let mut keep_for = ClusterSpec::KEEP_FOR;
    for word in words {
        match word.split_once('=') {
            Some(("nodes", value)) => nodes = value.parse().expect("a number of nodes"),
            Some(("history", value)) => history = value.parse().expect("a number of tasks"),
            Some(("keep-for", value)) => keep_for = spec::duration(value),
            None if *word == "auto-rebalance" => auto_rebalance = true,
            Some(_) | None => panic!("an option of cluster: {word}"),
        }
    }
    let spec = ClusterSpec {
        task_history_limit: history,
        auto_rebalance,
        keep_for,
        ..ClusterSpec::default()
    };
    let mut world = World::new(spec, nodes);
    world.listener = trace::listen;
    world.settle();
    world
}

fn image(world: &mut World, words: &[&str]) -> Vec<String> {
    let (name, options) = words.split_first().expect("the image's name");
    let mut image = ImageBehavior::default();
    let mut after = std::time::Duration::from_secs(1);
    let mut code = None;
    for option in options {
        match option.split_once('=').unwrap_or((option, "")) {
            ("exit", value) => code = Some(value.parse().expect("an exit code")),
            ("after", value) => after = spec::duration(value),
            ("start", value) => image.start = Some(spec::duration(value)),
            ("prepare", value) => image.prepare = spec::duration(value),
            ("stop", value) => image.stop = spec::duration(value),
            ("late", value) => image.late = spec::duration(value),
            ("jitter", value) => image.jitter = spec::duration(value),
            ("never", _) => image.start = None,
            ("rejected", _) => image.rejected = true,
            ("missing", node) => image.missing_on = Some(node_id(node.parse().expect("a node"))),
            (other, _) => panic!("an option of image: {other}"),
        }
    }
    image.exit = code.map(|code| (after, code));
    world.agents.images.insert((*name).to_owned(), image);
    Vec::new()
}

fn service(world: &mut World, words: &[&str]) -> Option<String> {
    let [verb, name, options @ ..] = words else {
        panic!("service VERB NAME")
    };
    let stored = world.state.service_named(name).cloned();
    let changed = |change: &dyn Fn(&mut ServiceSpec)| {
        let service = stored.clone().expect("a service of this name");
        let mut spec = service.spec;
        change(&mut spec);
        Command::UpdateService {
            id: service.id,
            version: service.version,
            spec: Box::new(spec),
        }
    };
    let command = match *verb {
        "create" => {
            let mut spec = spec::base(name);
            options.iter().for_each(|word| spec::set(&mut spec, word));
            Command::CreateService {
                id: world.next_service_id(),
                spec: Box::new(spec),
            }
        }
        "update" => changed(&|spec| options.iter().for_each(|word| spec::set(spec, word))),
        "scale" => {
            let word = format!("replicas={}", options.first().expect("how many"));
            changed(&|spec| spec::set(spec, &word))
        }
        "rollback" => {
            let service = stored.expect("a service of this name");
            Command::RollbackService {
                id: service.id,
                version: service.version,
            }
        }
        "pause" | "resume" | "promote" => {
            let service = stored.expect("a service of this name");
            let steer = match *verb {
                "pause" => RolloutControl::Pause,
                "resume" => RolloutControl::Resume,
                _ => RolloutControl::Promote,
            };
            Command::SteerRollout {
                id: service.id,
                version: service.version,
                steer,
            }
        }
        "rm" => Command::RemoveService {
            id: stored.expect("a service of this name").id,
        },
        other => panic!("a verb of service: {other}"),
    };
    rejection(world.commit(command))
}

fn network(world: &mut World, words: &[&str]) -> Option<String> {
    let [verb, name, options @ ..] = words else {
        panic!("network VERB NAME")
    };
    rejection(match *verb {
        "create" => world.create_network(name, options.first().copied()),
        "rm" => {
            let id = world.state.network_named(name).expect("a network").id;
            world.commit(Command::RemoveNetwork { id })
        }
        "connect" | "disconnect" => return attachment(world, verb, name, options),
        other => panic!("a verb of network: {other}"),
    })
}

/// Returns the address of the container, or the reason why it got none.
fn attachment(world: &mut World, verb: &str, network: &str, options: &[&str]) -> Option<String> {
    let [container, node, aliases @ ..] = options else {
        panic!("network {verb} NAME CONTAINER NODE [ALIAS...]")
    };
    let network = world.state.network_named(network).expect("a network").id;
    let number: u128 = node.trim_start_matches('n').parse().expect("a node");
    let node = NodeId::from_bits(number);
    let container = (*container).to_owned();
    if verb == "disconnect" {
        return rejection(world.commit(Command::DetachContainer {
            network,
            node,
            container,
        }));
    }
    let outcome = world.commit(Command::AttachContainer {
        network,
        node,
        task_id: TaskId::from_bits(u128::from(world.entries()) << 64),
        joins_project: false,
        container: Box::new(ForeignContainer {
            id: container.clone(),
            name: container.clone(),
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            name_servers: Vec::new(),
        }),
    });
    rejection(outcome).or_else(|| {
        let mut all = world.state.network(network)?.containers.iter();
        let other = all.find(|other| other.is(node, &container))?;
        Some(format!("{} {}", container, other.address))
    })
}

/// `again` moves services with an earlier revision to the newest one.
fn secret(world: &mut World, words: &[&str]) -> Option<String> {
    let [verb, name] = words else {
        panic!("secret VERB NAME")
    };
    let content = || SealedContent::new(b"sealed".to_vec());
    let stored = world.state.file_named(FileKind::Secret, name).cloned();
    let updated = |content| {
        let file = stored.clone().expect("a secret of this name");
        Command::UpdateFile {
            id: file.id,
            version: file.version,
            labels: file.spec.labels,
            content,
        }
    };
    let command = match *verb {
        "create" => Command::CreateFile {
            id: FileId::from_bits(world.state.files_of(FileKind::Secret).count() as u128 + 1),
            spec: Box::new(FileSpec {
                has_placeholders: false,
                kind: FileKind::Secret,
                name: (*name).to_owned(),
                labels: Default::default(),
            }),
            content: content(),
        },
        "update" => updated(ContentChange::New(content())),
        "again" => updated(ContentChange::RolledOut),
        "rm" => Command::RemoveFile {
            id: stored.expect("a secret of this name").id,
        },
        other => panic!("a verb of secret: {other}"),
    };
    rejection(world.commit(command))
}

/// `dry` only shows the plan, `auto` runs the rebalance that the leader starts by itself, and a
/// number limits the moves.
fn rebalance(world: &mut World, words: &[&str]) -> Vec<String> {
    let most = words
        .iter()
        .find_map(|word| word.parse().ok())
        .unwrap_or(usize::MAX);
    let plan = if words.contains(&"auto") {
        world.rebalance_by_itself()
    } else {
        world.rebalance(most)
    };
    let said = trace::plan(&world.state, &plan);
    if words.contains(&"dry") {
        return said;
    }
    let followed = world_says(world, |world| rejection(world.move_tasks(&plan)));
    said.into_iter().chain(followed).collect()
}

fn rejection(outcome: CommandOutcome) -> Option<String> {
    match outcome {
        CommandOutcome::Rejected(rejection) => Some(format!("rejected: {rejection}")),
        CommandOutcome::Done { .. } | CommandOutcome::Partly { .. } => None,
    }
}

fn node(world: &mut World, words: &[&str]) -> Option<String> {
    let [number, verb] = words else {
        panic!("node N VERB")
    };
    let id = node_id(number.parse().expect("a node's number"));
    match *verb {
        "down" => world.set_liveness(id, NodeState::Down),
        "up" => world.reconnect(id),
        "unknown" => world.set_liveness(id, NodeState::Unknown),
        "reboot" => {
            world.agents.reboot(id, world.now);
            world.reconnect(id);
        }
        "drain" => return update_node(world, id, |spec| spec.availability = Availability::Drain),
        "pause" => return update_node(world, id, |spec| spec.availability = Availability::Pause),
        "rm" => return rejection(world.remove_node(id, Departure::TakenOut)),
        "leave" => return rejection(world.remove_node(id, Departure::Left)),
        "cut" => world.cut(id),
        "new" => {
            world.join(number.parse().expect("a node's number"));
            world.introduce(number.parse().expect("a node's number"), 4);
        }
        "engine-off" => world.describe(id, |node| {
            node.engine_health =
                EngineHealth::Unavailable("its engine does not respond".to_owned());
        }),
        lacks if lacks.starts_with("lacks=") => world.describe(id, |node| {
            node.missing_paths
                .insert(lacks["lacks=".len()..].to_owned());
        }),
        "shutdown" => world.set_shutting_down(id, true),
        "started" => world.set_shutting_down(id, false),
        "waits" => {
            let waits = muster_core::plan::shutdown::awaits_successors(&world.state, id);
            return Some(if waits { "waits" } else { "may shut down" }.to_owned());
        }
        "engine-on" => world.describe(id, |node| node.engine_health = EngineHealth::Ok),
        "active" => return update_node(world, id, |spec| spec.availability = Availability::Active),
        other => {
            let (key, value) = other
                .strip_prefix("label=")
                .and_then(|label| label.split_once(':'))
                .expect("a verb");
            return update_node(world, id, |spec| {
                spec.labels.insert(key.to_owned(), value.to_owned());
            });
        }
    }
    None
}

pub(crate) fn update_node(
    world: &mut World,
    id: NodeId,
    change: impl FnOnce(&mut NodeSpec),
) -> Option<String> {
    let node = world.state.node(id)?;
    let version = node.version;
    let mut spec = node.spec.clone();
    change(&mut spec);
    rejection(world.commit(Command::UpdateNode { id, version, spec }))
}

fn show(world: &World, words: &[&str]) -> Vec<String> {
    let wanted = words.first().copied();
    let services = world
        .state
        .services()
        .filter(|service| wanted.is_none_or(|name| service.spec.name == name));
    let services = services.flat_map(|service| trace::show(world, service));
    let files = world.state.files_of(FileKind::Secret);
    let files = files.filter(|_| wanted.is_none()).map(trace::file);
    services.chain(files).collect()
}
