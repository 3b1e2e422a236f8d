//! Finds the object that a user names by name, by id or by a prefix of its id. Pure.

use muster_core::{rejection::Rejection, state::State};
use muster_proto::v1;
use muster_raft::names::{NodeNames, hostname};
use muster_types::{
    file::{FileKind, StoredFile},
    id::{NodeId, ServiceId, TaskId},
    network::Network,
    node::Node,
    service::Service,
};
use tonic::Status;

use crate::{api::logs::LogScope, status};

/// Maximum candidates shown so that the message stays one sentence.
const CANDIDATES_SHOWN_MAX: usize = 5;

/// Words for one kind of object in messages.
struct ObjectKind {
    name: &'static str,
    /// Command that lists the objects.
    list: &'static str,
}

const SERVICE: ObjectKind = ObjectKind {
    name: "service",
    list: "muster service ls",
};
const NETWORK: ObjectKind = ObjectKind {
    name: "network",
    list: "muster network ls",
};
const SECRET: ObjectKind = ObjectKind {
    name: "secret",
    list: "muster secret ls",
};
const CONFIG: ObjectKind = ObjectKind {
    name: "config",
    list: "muster config ls",
};
const NODE: ObjectKind = ObjectKind {
    name: "node",
    list: "muster node ls",
};

pub(crate) fn service<'a>(state: &'a State, wanted: &str) -> Result<&'a Service, Status> {
    if let Some(named) = state.service_named(wanted) {
        return Ok(named);
    }
    if let Some(whole) = wanted.parse().ok().and_then(|id| state.service(id)) {
        return Ok(whole);
    }
    let by_id = state
        .services()
        .map(|service| (service.id.to_string(), service.spec.name.as_str(), service));
    by_prefix(&SERVICE, wanted, by_id)
}

pub(crate) fn network<'a>(state: &'a State, wanted: &str) -> Result<&'a Network, Status> {
    if let Some(named) = state.network_named(wanted) {
        return Ok(named);
    }
    let by_id = state
        .networks()
        .map(|network| (network.id.to_string(), network.spec.name.as_str(), network));
    by_prefix(&NETWORK, wanted, by_id)
}

pub(crate) fn file<'a>(
    state: &'a State,
    kind: FileKind,
    wanted: &str,
) -> Result<&'a StoredFile, Status> {
    if let Some(named) = state.file_named(kind, wanted) {
        return Ok(named);
    }
    let by_id = state
        .files_of(kind)
        .map(|file| (file.id.to_string(), file.spec.name.as_str(), file));
    let kind = match kind {
        FileKind::Secret => &SECRET,
        FileKind::Config => &CONFIG,
    };
    by_prefix(kind, wanted, by_id)
}

/// Also finds a removed service that still has tasks, by its full id.
pub(in crate::api) fn service_or_remains(state: &State, wanted: &str) -> Result<ServiceId, Status> {
    service(state, wanted)
        .map(|service| service.id)
        .or_else(|rejected| match wanted.parse::<ServiceId>() {
            Ok(id) if state.tasks_of_service(id).next().is_some() => Ok(id),
            Ok(_) | Err(_) => Err(rejected),
        })
}

/// Finds a node by hostname, by address with or without its port, or by a prefix of its id.
pub(crate) fn node<'a>(state: &'a State, wanted: &str) -> Result<&'a Node, Status> {
    let nodes = || state.nodes().filter(|_| !wanted.is_empty());
    // Each candidate is shown with the detail that distinguishes it from the others.
    let named = nodes().filter(|node| hostname(node) == wanted);
    let named: Vec<_> = named
        .map(|node| (node.id.to_string(), node.address.as_str(), node))
        .collect();
    let there = nodes().filter(|node| is_at(&node.address, wanted));
    let there: Vec<_> = there
        .map(|node| (node.id.to_string(), node.address.as_str(), node))
        .collect();
    match [named, there].into_iter().find(|found| !found.is_empty()) {
        Some(found) => only(&NODE, wanted, found),
        None => by_prefix(
            &NODE,
            wanted,
            state
                .nodes()
                .map(|node| (node.id.to_string(), hostname(node), node)),
        ),
    }
}

/// `address` is `host:port`, with an IPv6 address in brackets.
fn is_at(address: &str, wanted: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    [
        address,
        host,
        host.trim_start_matches('[').trim_end_matches(']'),
    ]
    .contains(&wanted)
}

/// Returns the node with exactly this id.
pub(in crate::api) fn member(state: &State, id: NodeId) -> Result<&Node, Status> {
    state
        .node(id)
        .ok_or_else(|| status::rejected(&Rejection::NoSuchNode(id)))
}

/// Returns the name of a node for messages.
pub(crate) fn name(state: &State, node: &Node) -> String {
    NodeNames::new(state).of(node)
}

pub(in crate::api) fn log_scope(
    state: &State,
    wanted: &v1::ServiceLogsRequest,
) -> Result<LogScope, Status> {
    if !wanted.stack.is_empty() {
        let scope = LogScope::Stack {
            name: wanted.stack.clone(),
            services: wanted.stack_services.iter().cloned().collect(),
        };
        if !scope.has_service(state) {
            return Err(Status::not_found(format!(
                "no such service in stack {:?}; `muster stack services` lists the services of a stack",
                wanted.stack
            )));
        }
        return Ok(scope);
    }
    let service = service_or_remains(state, &wanted.service_id)?;
    if !wanted.before_update_id.is_empty() {
        let mut hooks = muster_core::services::runs::hooks(state, service);
        let hook = hooks.find(|id| id.to_string() == wanted.before_update_id);
        return hook.map(LogScope::Service).ok_or_else(|| {
            Status::not_found(
                "that before_update is gone; `muster service logs SERVICE` has the last ones",
            )
        });
    }
    if wanted.task_id.is_empty() {
        return Ok(LogScope::Service(service));
    }
    let task = wanted
        .task_id
        .parse::<TaskId>()
        .ok()
        .and_then(|id| state.task(id));
    match task.filter(|task| task.service_id == service) {
        Some(task) => Ok(LogScope::Task(service, task.id)),
        None => Err(Status::not_found(format!(
            "no task {:?} in this service; `muster service ps SERVICE` lists its tasks",
            wanted.task_id
        ))),
    }
}

pub(in crate::api) fn node_id(state: &State, wanted: &str) -> Result<NodeId, Status> {
    node(state, wanted).map(|node| node.id)
}

fn by_prefix<'a, T>(
    kind: &ObjectKind,
    wanted: &str,
    all: impl Iterator<Item = (String, &'a str, &'a T)>,
) -> Result<&'a T, Status> {
    if wanted.is_empty() {
        let ObjectKind { name, list } = kind;
        return Err(Status::invalid_argument(format!(
            "no {name} was named; `{list}` lists them"
        )));
    }
    // All ids have the same length, so a full id is a prefix of itself only.
    only(
        kind,
        wanted,
        all.filter(|(id, ..)| id.starts_with(wanted)).collect(),
    )
}

/// Returns the only match. The error says that there is none, or lists the candidates.
fn only<'a, T>(
    kind: &ObjectKind,
    wanted: &str,
    found: Vec<(String, &str, &'a T)>,
) -> Result<&'a T, Status> {
    let ObjectKind { name, list } = kind;
    match found.as_slice() {
        [] => Err(Status::not_found(format!(
            "no {name} {wanted:?}; `{list}` lists them"
        ))),
        [(_, _, one)] => Ok(one),
        many => {
            let shown: Vec<String> = many
                .iter()
                .take(CANDIDATES_SHOWN_MAX)
                .map(|(id, label, _)| format!("{id} ({label})"))
                .collect();
            let more = match many.len().saturating_sub(CANDIDATES_SHOWN_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            Err(Status::invalid_argument(format!(
                "{wanted:?} can mean {} {name}s: {}{more}; write more of the id",
                many.len(),
                shown.join(", "),
            )))
        }
    }
}

/// Returns the name of the volume with this name or id.
pub(crate) fn volume_name(state: &State, wanted: String) -> String {
    let wanted = muster_types::mount::plain_path(&wanted);
    let id = wanted
        .parse()
        .ok()
        .filter(|_| state.volumes().get(&wanted).is_none());
    let by_id = id.and_then(|id| state.volumes().pinned().find(|volume| volume.id == id));
    by_id.map_or(wanted, |volume| volume.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct TestObject;

    fn find(wanted: &str, ids: &[&str]) -> String {
        let things = ids.iter().map(|id| ((*id).to_owned(), "web", &TestObject));
        match by_prefix(&SERVICE, wanted, things) {
            Ok(TestObject) => "found".to_owned(),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        }
    }

    #[test]
    fn a_prefix_that_only_one_has_is_enough() {
        assert_eq!(find("ab", &["abc", "bcd"]), "found");
        assert_eq!(find("abc", &["abc", "bcd"]), "found");
    }

    #[test]
    fn an_address_names_a_node_with_and_without_its_port() {
        for wanted in ["10.0.0.1:7377", "10.0.0.1"] {
            assert!(is_at("10.0.0.1:7377", wanted), "{wanted}");
        }
        for wanted in ["[fd00::1]:7377", "[fd00::1]", "fd00::1"] {
            assert!(is_at("[fd00::1]:7377", wanted), "{wanted}");
        }
        assert!(!is_at("10.0.0.10:7377", "10.0.0.1") && !is_at("10.0.0.1:7377", "7377"));
    }

    #[test]
    fn rejections_say_what_to_do() {
        let rejections = [
            find("x", &["abc"]),
            find("", &["abc"]),
            find("ab", &["abc", "abd", "bcd"]),
            find("a", &["aa", "ab", "ac", "ad", "ae", "af", "ag"]),
        ];
        expect_test::expect![[r#"
            NotFound: no service "x"; `muster service ls` lists them
            InvalidArgument: no service was named; `muster service ls` lists them
            InvalidArgument: "ab" can mean 2 services: abc (web), abd (web); write more of the id
            InvalidArgument: "a" can mean 7 services: aa (web), ab (web), ac (web), ad (web), ae (web) and 2 more; write more of the id"#]]
        .assert_eq(&rejections.join("\n"));
    }
}
