//! Finds the breaking changes that may concern a cluster, from its specs and settings.
//!
//! The text of a change comes from [`release_notes`]. This module only has a rule for each change that a cluster can
//! show. `unobservable.txt` lists the other changes, which concern scripts, files and later commands. A test fails if
//! an entry of the release notes is in neither list, so nobody adds one without that decision.
//!
//! A rule names every object that the change can affect. The previous release reports neither the volumes of an image
//! nor what a path leads to, so the user reads the condition and decides.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::v1;
use muster_types::{
    endpoint::PortConfig,
    isolation::OnIsolation,
    mount::ApiSocket,
    service::ServiceSpec,
    show,
    stack::owner,
    writer::{SecondTask, WrittenData},
};

use super::release_notes::{self, BreakingChange};
use crate::{
    connect::Daemon,
    error::Error,
    format::text::one_line,
    view::{ClusterSummary, NodeView, ServiceView},
};

/// Maximum number of objects that are named for one change.
const NAMES_MAX: usize = 20;

/// The parts of a cluster that the rules read.
#[derive(Debug, Default)]
pub(super) struct ClusterFacts {
    services: Vec<ServiceSpec>,
    nodes: Vec<NodeView>,
    pinned_volumes: Vec<v1::Volume>,
    has_writable_store: bool,
    has_default_memory_limit: bool,
    routing: v1::RoutingSettings,
    webhooks: Vec<String>,
}

impl ClusterFacts {
    /// Uses only requests that the previous release knows.
    pub(super) async fn read(
        daemon: &Daemon,
        cluster: &ClusterSummary,
        nodes: &[NodeView],
    ) -> Result<Self, Error> {
        let listed = daemon
            .control()
            .list_services(v1::ListServicesRequest {})
            .await?;
        let mut services = Vec::new();
        for summary in listed.into_inner().services {
            if let Some(service) = summary.service {
                services.push(ServiceView::try_from(service)?.spec);
            }
        }
        let mut pinned_volumes = daemon.list_volumes(Vec::new(), false).await?;
        pinned_volumes.retain(|volume| !volume.id.is_empty());
        let stores = daemon
            .volumes()
            .list_backup_stores(v1::ListBackupStoresRequest {})
            .await?;
        let stores = stores.into_inner().stores;
        let webhooks = daemon
            .access()
            .list_webhooks(v1::ListWebhooksRequest {})
            .await?;
        let webhooks = webhooks.into_inner().webhooks;
        Ok(Self {
            services,
            nodes: nodes.to_vec(),
            pinned_volumes,
            has_writable_store: stores.iter().any(|store| !store.is_read_only),
            has_default_memory_limit: cluster.spec.default_memory_limit_bytes > 0,
            routing: daemon.routing_settings().await?,
            webhooks: webhooks.into_iter().map(|webhook| webhook.name).collect(),
        })
    }

    fn services_with(&self, is_affected: impl Fn(&ServiceSpec) -> bool) -> Subjects {
        let affected = self.services.iter().filter(|spec| is_affected(spec));
        affected
            .map(|spec| format!("service {}", spec.name))
            .collect()
    }

    /// Returns the stacks that have at least `count` such services.
    fn stacks_with(&self, count: usize, is_affected: impl Fn(&ServiceSpec) -> bool) -> Subjects {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for spec in self.services.iter().filter(|spec| is_affected(spec)) {
            if let Some(stack) = owner(&spec.labels) {
                *counts.entry(stack).or_default() += 1;
            }
        }
        counts.retain(|_, services| *services >= count);
        counts
            .keys()
            .map(|stack| format!("stack {stack}"))
            .collect()
    }

    fn volumes_with(&self, is_affected: impl Fn(&v1::Volume) -> bool) -> Subjects {
        let affected = self
            .pinned_volumes
            .iter()
            .filter(|volume| is_affected(volume));
        affected
            .map(|volume| format!("volume {}", volume.name))
            .collect()
    }

    fn nodes_with_engine(&self, engine: &str) -> Subjects {
        let affected = self.nodes.iter().filter(|node| {
            node.description
                .as_ref()
                .is_some_and(|description| description.engine == engine)
        });
        affected
            .map(|node| format!("node {}", node.hostname()))
            .collect()
    }

    fn has_several_nodes(&self) -> bool {
        self.nodes.len() > 1
    }
}

/// The objects that a change can affect, such as `service web`.
type Subjects = BTreeSet<String>;

type Rule = fn(&ClusterFacts) -> Subjects;

/// The first words of an entry in the release notes, and its rule.
const RULES: &[(&str, Rule)] = &[
    ("Data has one stack or one single service", second_writers),
    ("A writer needs the label", |facts| {
        facts.services_with(|spec| !spec.shares_data() && spec.data_of_start_first().is_some())
    }),
    ("A stack's writers on one node share", |facts| {
        facts.stacks_with(2, |spec| is_writer(spec) && !spec.has_private_ipc())
    }),
    ("A writer of shared storage gets", |facts| {
        facts.services_with(|spec| facts.has_several_nodes() && would_stop_in_isolation(spec))
    }),
    ("An image's `VOLUME` without a mount", |facts| {
        facts.services_with(|spec| {
            spec.may_have_undeclared_data() && spec.mode.replicas() == Some(1)
        })
    }),
    ("A service with several replicas, or a", |facts| {
        facts.services_with(|spec| {
            spec.may_have_undeclared_data() && spec.mode.replicas() != Some(1)
        })
    }),
    ("A pinned volume without a schedule", |facts| {
        facts.volumes_with(|volume| facts.has_writable_store && !has_schedule(volume))
    }),
    ("Data without a writable store", |facts| {
        facts.volumes_with(|_| !facts.has_writable_store)
    }),
    ("A new route at an unknown entry point", |facts| {
        let is_open =
            facts.routing.traefik_labels() && facts.routing.traefik_entry_points().is_empty();
        facts.services_with(|spec| is_open && spec.enables_traefik())
    }),
    ("`muster up` sets no default memory limit", |facts| {
        facts.services_with(|spec| {
            facts.has_default_memory_limit
                && spec.is_of_project()
                && spec.task.resources.limits.memory_bytes == 0
        })
    }),
    ("`muster stack deploy` rejects a stack", |facts| {
        facts.stacks_with(1, ServiceSpec::is_of_project)
    }),
    ("`muster up` no longer spreads", |facts| {
        facts.stacks_with(1, |spec| facts.has_several_nodes() && spec.is_of_project())
    }),
    ("An IPv6 client of any ingress port", |facts| {
        facts.services_with(|spec| spec.endpoint.ingress_ports().any(may_be_open_on_ipv6))
    }),
    ("Under `muster up`, a port with", |facts| {
        facts.services_with(|spec| {
            spec.is_of_project() && spec.endpoint.host_ports().any(may_be_open_on_ipv6)
        })
    }),
    ("With `--traefik-labels true`", |facts| {
        facts.stacks_with(1, |spec| {
            facts.routing.traefik_labels() && spec.is_of_project()
        })
    }),
    ("A drain moves all volumes of a project", |facts| {
        facts.stacks_with(2, |spec| {
            facts.has_several_nodes() && spec.is_of_project() && is_writer(spec)
        })
    }),
    ("Docker's API lists containers of other", |facts| {
        facts.services_with(|spec| api_sockets(spec).next().is_some())
    }),
    ("With the embedded engine, a container's id", |facts| {
        let is_embedded = !facts.nodes_with_engine("embedded").is_empty();
        facts.services_with(|spec| is_embedded && api_sockets(spec).next().is_some())
    }),
    ("Scheduled and default backups capture", |facts| {
        facts.stacks_with(2, |spec| facts.has_writable_store && is_writer(spec))
    }),
    ("A webhook gets the end of a problem", |facts| {
        facts
            .webhooks
            .iter()
            .map(|name| format!("webhook {name}"))
            .collect()
    }),
    ("A port in host mode that the host's", |facts| {
        facts.services_with(|spec| {
            spec.endpoint
                .host_ports()
                .any(|port| port.host_ip.is_none_or(|ip| ip.is_unspecified()))
        })
    }),
    ("Logs on Docker Engine keep", |facts| {
        facts.nodes_with_engine("docker")
    }),
    ("Viewers and operators see no commands", |facts| {
        facts.services_with(|spec| api_sockets(spec).any(|socket| socket == ApiSocket::ReadOnly))
    }),
];

fn is_writer(spec: &ServiceSpec) -> bool {
    !spec.written_data().is_empty()
}

fn would_stop_in_isolation(spec: &ServiceSpec) -> bool {
    spec.task.on_isolation == OnIsolation::Keep
        && !spec.keeps_in_isolation()
        && !spec.shares_data()
        && !spec.mode.is_global()
        && spec
            .written_data()
            .iter()
            .any(|data| data.is_shared_storage)
}

fn has_schedule(volume: &v1::Volume) -> bool {
    volume
        .backup
        .as_ref()
        .is_some_and(|backup| !backup.schedule.is_empty() && !backup.is_paused)
}

fn may_be_open_on_ipv6(port: &PortConfig) -> bool {
    port.host_ip.is_none_or(|ip| ip.is_ipv6())
}

fn api_sockets(spec: &ServiceSpec) -> impl Iterator<Item = ApiSocket> + '_ {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter_map(|mount| mount.source.api_socket())
}

/// Returns the services with several tasks on some data, or with data that another owner writes to.
fn second_writers(facts: &ClusterFacts) -> Subjects {
    let mut written: Vec<(&ServiceSpec, WrittenData)> = Vec::new();
    for spec in facts.services.iter().filter(|spec| !spec.shares_data()) {
        written.extend(spec.written_data().into_iter().map(|data| (spec, data)));
    }
    // A name with placeholders stands for other data in each service.
    written.retain(|(_, data)| !data.name.as_str().contains(".Service."));
    let mut subjects = facts.services_with(|spec| {
        spec.second_tasks()
            .iter()
            .any(|second| matches!(second, SecondTask::Replicas(_)))
    });
    for (spec, data) in &written {
        let has_rival = written.iter().any(|(other, other_data)| {
            data.name.overlaps(&other_data.name) && spec.data_owner() != other.data_owner()
        });
        if has_rival {
            subjects.insert(format!("service {}", spec.name));
        }
    }
    subjects
}

/// A breaking change, and the objects of the cluster that it can affect.
#[derive(Debug)]
pub(super) struct Concern {
    entry: BreakingChange,
    subjects: Subjects,
}

/// Returns the changes that may concern the cluster, in the order of the release notes.
pub(super) fn concerns(facts: &ClusterFacts) -> Vec<Concern> {
    let mut concerns = Vec::new();
    for entry in release_notes::breaking_changes() {
        let Some((_, rule)) = RULES
            .iter()
            .find(|(opening, _)| entry.change.starts_with(opening))
        else {
            continue;
        };
        let subjects = rule(facts);
        if !subjects.is_empty() {
            concerns.push(Concern { entry, subjects });
        }
    }
    concerns
}

pub(super) fn lines(concerns: &[Concern]) -> Vec<String> {
    let mut lines = vec![if concerns.is_empty() {
        "the cluster's specs and settings show no breaking change".to_owned()
    } else {
        format!(
            "{} may concern this cluster:",
            show::counted(concerns.len(), "breaking change")
        )
    }];
    for Concern { entry, subjects } in concerns {
        let subjects: Vec<String> = subjects.iter().cloned().collect();
        lines.push(String::new());
        lines.push(format!(
            "  {}",
            one_line(&show::listed(&subjects, NAMES_MAX))
        ));
        lines.push(format!("    {}", entry.change));
        lines.extend(entry.advice.iter().map(|advice| format!("    {advice}")));
    }
    lines.push(String::new());
    lines.push(
        "other changes concern scripts, Compose files and later commands; read them in the release notes, \
         docs/releases.md"
            .to_owned(),
    );
    lines
}

#[cfg(test)]
mod tests {
    use muster_types::service::STACK_LABEL;

    use super::*;
    use crate::testing::objects;

    const UNOBSERVABLE: &str = include_str!("unobservable.txt");
    const SCRATCH: &str = "--label muster.image_volumes=scratch";

    fn cluster(services: &[&str]) -> ClusterFacts {
        let specs = services
            .iter()
            .map(|flags| objects::create(&format!("{flags} image")).unwrap().0);
        ClusterFacts {
            services: specs.collect(),
            ..ClusterFacts::default()
        }
    }

    fn subjects(facts: &ClusterFacts, opening: &str) -> Vec<String> {
        let concerns = concerns(facts).into_iter();
        let matching = concerns.filter(|concern| concern.entry.change.starts_with(opening));
        matching.flat_map(|concern| concern.subjects).collect()
    }

    #[test]
    fn each_breaking_change_has_a_rule_or_is_listed_as_unobservable() {
        let entries = release_notes::breaking_changes();
        let mut openings: Vec<&str> = RULES.iter().map(|(opening, _)| *opening).collect();
        openings.extend(UNOBSERVABLE.lines().filter(|line| !line.starts_with('#')));
        for entry in &entries {
            let count = openings
                .iter()
                .filter(|opening| entry.change.starts_with(**opening))
                .count();
            assert_eq!(
                count, 1,
                "add a rule, or the first words to unobservable.txt: {}",
                entry.change
            );
            assert!(!entry.advice.is_empty(), "it has no step: {}", entry.change);
        }
        for opening in openings {
            let count = entries
                .iter()
                .filter(|entry| entry.change.starts_with(opening))
                .count();
            assert_eq!(
                count, 1,
                "one entry of the release notes must begin with: {opening}"
            );
        }
    }

    #[test]
    fn a_cluster_without_affected_objects_has_no_concern() {
        let facts = cluster(&[&format!("--name web {SCRATCH}")]);
        assert!(concerns(&facts).is_empty());
        assert!(lines(&[])[0].contains("no breaking change"));
    }

    #[test]
    fn writers_of_the_same_data_are_named_unless_they_are_one_stack_or_share_it() {
        let mount = "--mount type=volume,source=data,target=/data";
        let mut facts = cluster(&[&format!("--name a {mount}"), &format!("--name b {mount}")]);
        assert_eq!(subjects(&facts, "Data has one"), ["service a", "service b"]);

        for spec in &mut facts.services {
            spec.labels
                .insert(STACK_LABEL.to_owned(), "shop".to_owned());
        }
        assert!(subjects(&facts, "Data has one").is_empty());
        assert_eq!(subjects(&facts, "A stack's writers"), ["stack shop"]);

        let sharing = format!("--name b {mount} --label muster.shares_data=true");
        let facts = cluster(&[&format!("--name a {mount}"), &sharing]);
        assert!(subjects(&facts, "Data has one").is_empty());
    }

    #[test]
    fn volumes_are_named_by_their_store_and_schedule() {
        let volume = |name: &str, schedule: &str| v1::Volume {
            name: name.to_owned(),
            backup: Some(v1::BackupStatus {
                schedule: schedule.to_owned(),
                ..v1::BackupStatus::default()
            }),
            ..v1::Volume::default()
        };
        let mut facts = ClusterFacts {
            pinned_volumes: vec![volume("db", "0 3 * * *"), volume("files", "")],
            ..ClusterFacts::default()
        };
        assert_eq!(
            subjects(&facts, "Data without"),
            ["volume db", "volume files"]
        );
        assert!(subjects(&facts, "A pinned volume").is_empty());

        facts.has_writable_store = true;
        assert!(subjects(&facts, "Data without").is_empty());
        assert_eq!(subjects(&facts, "A pinned volume"), ["volume files"]);
    }

    #[test]
    fn a_concern_is_shown_with_its_objects_and_the_step_of_the_release_notes() {
        let facts = cluster(&["--name db", &format!("--name cache {SCRATCH}")]);
        let text = lines(&concerns(&facts)).join("\n");
        assert!(
            text.starts_with("1 breaking change may concern this cluster:\n\n  service db\n"),
            "{text}"
        );
        assert!(
            text.contains("    Add the label `muster.image_volumes=scratch`"),
            "{text}"
        );
    }
}
