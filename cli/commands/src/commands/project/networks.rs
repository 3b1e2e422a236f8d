//! Finds the containers that a project would lose, because they share a network of Docker Engine with it.
//!
//! A network of the cluster is another one than Docker's network of the same name. A proxy that stays under Docker
//! Compose therefore reaches the project's tasks only after it has joined the cluster's network too.

use muster_compose::{Stack, stack::StackNetwork};
use muster_proto::v1::{ComposeProject, compose_project::NetworkMember};
use muster_types::{
    network::{NetworkSpec, Subnet},
    show::shell_word,
};

use super::ClusterView;
use crate::{
    commands::stack::review::Review,
    connect::Daemon,
    error::Error,
    format::text::{listed, one_line},
};

/// Maximum number of containers that a message names.
const NAMES_MAX: usize = 10;

/// Returns the names of the stack's networks.
pub(super) fn names(stack: &Stack) -> Vec<String> {
    let networks = stack.networks.values();
    networks
        .map(|network| name_of(network).to_owned())
        .collect()
}

/// Returns the networks of the cluster, or none if Docker Engine has no network of the stack.
pub(super) async fn of_cluster(
    cluster: &ClusterView,
    daemon: &Daemon,
) -> Result<Vec<NetworkSpec>, Error> {
    let mut projects = cluster.project.nodes.values();
    if projects.all(|project| project.networks.is_empty()) {
        return Ok(Vec::new());
    }
    let networks = daemon.networks().await?;
    Ok(networks.into_iter().map(|network| network.spec).collect())
}

fn name_of(network: &StackNetwork) -> &str {
    match network {
        StackNetwork::External(name) => name,
        StackNetwork::Own(spec) => &spec.name,
    }
}

/// Adds an obstacle for each network of Docker Engine that the stack's new services would leave behind, and the subnets
/// that `docker compose down` releases. `existing` has the networks of the cluster.
pub(super) fn check(
    stack: &Stack,
    cluster: &ClusterView,
    existing: &[NetworkSpec],
    review: &mut Review,
) {
    for network in stack.networks.values() {
        let name = name_of(network);
        if !gets_new_service(stack, cluster, name) {
            continue;
        }
        let in_cluster = existing.iter().find(|spec| spec.name == name);
        let is_external = matches!(network, StackNetwork::External(_));
        for (node, project) in &cluster.project.nodes {
            let Some(in_docker) = project.networks.get(name) else {
                continue;
            };
            let strangers: Vec<&NetworkMember> = in_docker
                .members
                .iter()
                .filter(|member| member.project != stack.name)
                .collect();
            if !is_external && strangers.is_empty() && !review.running_projects.is_empty() {
                review
                    .takeover
                    .subnets
                    .extend_from_slice(&in_docker.subnets);
            }
            let cut_off: Vec<&NetworkMember> = strangers
                .into_iter()
                .filter(|member| !member.is_connected)
                .collect();
            let is_missing = is_external && in_cluster.is_none();
            if is_missing {
                review.takeover.missing_networks.push(name.to_owned());
            }
            let creation = creation_command(network);
            if !cut_off.is_empty() {
                let preparation = match in_cluster {
                    Some(spec) if spec.attachable => String::new(),
                    None if has_subnet_among(network, &in_docker.subnets) => {
                        "give the network another subnet in the file, because Docker's keeps this one, create it as \
                         `muster up` then prints, and "
                            .to_owned()
                    }
                    Some(_) => format!(
                        "remove the cluster's network, which is not attachable, with `muster network rm {name}`, run \
                         `{creation}`, and then "
                    ),
                    None => format!("run `{creation}`, and then "),
                };
                let obstacle = cut_off_obstacle(name, node, project, &cut_off, &preparation);
                review.obstacles.push(obstacle);
            } else if is_missing {
                review.obstacles.push(format!(
                    "the external network {name} exists only in Docker on node {node}, where no other container runs \
                     in it; create the cluster's own with `{creation}`"
                ));
            }
        }
    }
}

/// Returns whether the deployment brings a service into the network that is not in it yet.
fn gets_new_service(stack: &Stack, cluster: &ClusterView, network: &str) -> bool {
    stack.services.values().any(|service| {
        let deployed = cluster.service(&service.spec.name);
        service
            .spec
            .task
            .network_names()
            .any(|name| name == network)
            && deployed.is_none_or(|spec| spec.task.network_names().all(|name| name != network))
    })
}

/// Returns whether the files give the network a subnet that overlaps one of these.
fn has_subnet_among(network: &StackNetwork, subnets: &[String]) -> bool {
    let StackNetwork::Own(spec) = network else {
        return false;
    };
    let Some(wanted) = spec.subnet else {
        return false;
    };
    subnets
        .iter()
        .filter_map(|subnet| subnet.parse::<Subnet>().ok())
        .any(|subnet| subnet.overlaps(wanted))
}

/// Returns the command that creates the network so that containers of Docker Engine can join it. It has the settings of
/// the files, because a deployment cannot change a network.
fn creation_command(network: &StackNetwork) -> String {
    let mut flags = vec!["--attachable".to_owned()];
    if let StackNetwork::Own(spec) = network {
        if spec.internal {
            flags.push("--internal".to_owned());
        }
        flags.extend(spec.subnet.map(|subnet| format!("--subnet {subnet}")));
        flags.extend(spec.gateway.map(|gateway| format!("--gateway {gateway}")));
        flags.extend(spec.ip_range.map(|range| format!("--ip-range {range}")));
        flags.extend(spec.mtu.map(|mtu| format!("--opt mtu={mtu}")));
        if !spec.encrypted {
            flags.push("--opt encrypted=false".to_owned());
        }
        for (key, value) in &spec.labels {
            let key = shell_word(&one_line(key));
            let value = shell_word(&one_line(value));
            flags.push(format!("--label {key}={value}"));
        }
    }
    format!(
        "muster network create {} {}",
        flags.join(" "),
        name_of(network)
    )
}

/// `preparation` has the steps that make the cluster's network attachable, and ends where the next step begins.
fn cut_off_obstacle(
    network: &str,
    node: &str,
    project: &ComposeProject,
    members: &[&NetworkMember],
    preparation: &str,
) -> String {
    // The managers hide the names from a token, which may not know of other projects.
    let is_hidden = members.iter().any(|member| member.name.is_empty());
    let names: Vec<String> = members
        .iter()
        .map(|member| one_line(&member.name))
        .collect();
    let containers = if is_hidden {
        "other containers".to_owned()
    } else {
        listed(&names, NAMES_MAX)
    };
    let next_step = if is_hidden {
        "have an admin run `muster up --dry-run`, which names them and the next step".to_owned()
    } else if project.runs_embedded_engine {
        "only Docker's engine can connect them, so start that node's daemon with --engine docker, or stop them and \
         deploy their projects with `muster up` too"
            .to_owned()
    } else {
        let commands: Vec<String> = members
            .iter()
            .map(|member| connection_command(network, member))
            .collect();
        format!(
            "{preparation}run {} on that node, and again whenever Docker recreates a container",
            listed(&commands, NAMES_MAX)
        )
    };
    format!(
        "Docker has a network {network} on node {node}, and the cluster's network of that name is another one, so \
         {containers} would be cut off from this project; {next_step}"
    )
}

fn connection_command(network: &str, member: &NetworkMember) -> String {
    let name = shell_word(&one_line(&member.name));
    if member.service.is_empty() || member.service == member.name {
        return format!("`muster network connect {network} {name}`");
    }
    // Other containers know it by the name of its service.
    let alias = shell_word(&one_line(&member.service));
    format!("`muster network connect --alias {alias} {network} {name}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_network_has_the_settings_of_the_files() {
        let mut spec = NetworkSpec::new("edge");
        spec.subnet = "172.30.0.0/24".parse().ok();
        spec.mtu = Some(1400);
        spec.labels.insert("team".to_owned(), "a b".to_owned());
        let network = StackNetwork::Own(Box::new(spec));
        assert_eq!(
            creation_command(&network),
            "muster network create --attachable --subnet 172.30.0.0/24 --opt mtu=1400 --label team='a b' edge"
        );
        assert!(has_subnet_among(&network, &["172.30.0.0/16".to_owned()]));
        assert!(!has_subnet_among(&network, &["172.18.0.0/16".to_owned()]));
    }
}
