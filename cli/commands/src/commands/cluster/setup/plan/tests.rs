//! Tests of the plans and the rejections of `cluster setup`.

use super::*;

const VERSION: Version = Version::new(0, 4, 0);

fn empty(number: u8) -> InspectedHost {
    InspectedHost {
        name: format!("h{number}"),
        url: format!("ssh://h{number}"),
        facts: HostFacts {
            identity: number.to_string(),
            ssh_address: Some([10, 0, 0, number].into()),
            ..HostFacts::default()
        },
        daemon_version: None,
        member: None,
        requested_address: None,
    }
}

fn installed(number: u8) -> InspectedHost {
    let mut host = empty(number);
    host.facts.version = Some(VERSION);
    host.facts.is_running = true;
    host.daemon_version = Some(VERSION);
    host
}

fn member(number: u8, role: Role) -> InspectedHost {
    InspectedHost {
        member: Some(v1::Member {
            cluster_id: "c1".to_owned(),
            node_id: format!("n{number}"),
            advertise_addr: format!("10.0.0.{number}:7377"),
            manager: role == Role::Manager,
            ..v1::Member::default()
        }),
        ..installed(number)
    }
}

/// Returns the steps or the rejection, for a cluster that has only the named members. `+` marks an installation.
fn outcome(hosts: &[InspectedHost], package: Option<Version>, managers: Option<usize>) -> String {
    let members = || hosts.iter().filter_map(|host| host.member.as_ref());
    let size = ClusterSize {
        nodes: members().count(),
        managers: members().filter(|member| member.manager).count(),
    };
    let plan =
        find_manager(hosts).and_then(|manager| make(hosts, manager, size, package, managers));
    match plan {
        Ok(plan) => plan.hosts.iter().map(word).collect::<Vec<_>>().join(" "),
        Err(error) => error.to_string(),
    }
}

fn word(host: &HostPlan) -> String {
    let step = match &host.step {
        Step::Keep { .. } => "keep".to_owned(),
        Step::Promote { .. } => "promote".to_owned(),
        Step::Init { .. } => "init".to_owned(),
        Step::Join { role, .. } => role.to_string(),
    };
    format!("{}{step}", if host.needs_package { "+" } else { "" })
}

fn usual(hosts: &[InspectedHost]) -> String {
    outcome(hosts, Some(VERSION), None)
}

#[track_caller]
fn assert_says(message: &str, expected: &str) {
    assert!(message.contains(expected), "{message}");
}

#[test]
fn three_hosts_or_more_get_three_managers() {
    let hosts = [1, 2, 3, 4].map(empty);
    assert_eq!(usual(&hosts[..1]), "+init");
    assert_eq!(usual(&hosts[..2]), "+init +worker");
    assert_eq!(usual(&hosts), "+init +manager +manager +worker");
}

#[test]
fn the_number_of_managers_can_be_chosen() {
    let hosts = [1, 2, 3].map(installed);
    assert_eq!(outcome(&hosts, None, Some(1)), "init worker worker");
    assert_says(&outcome(&hosts, None, Some(5)), "at most 3 managers");
    let managers = [1, 2, 3].map(|number| member(number, Role::Manager));
    assert_says(&outcome(&managers, None, Some(1)), "node demote");
}

#[test]
fn a_repeated_run_continues() {
    let mut interrupted = installed(3);
    interrupted.facts.is_interrupted = true;
    let hosts = [member(1, Role::Manager), installed(2), interrupted];
    assert_eq!(usual(&hosts), "keep manager +manager");
}

#[test]
fn roles_change_only_when_a_host_is_added() {
    let mut hosts = [member(1, Role::Manager), member(2, Role::Worker), empty(3)];
    assert_eq!(usual(&hosts), "keep promote +manager");
    hosts[2] = member(3, Role::Worker);
    assert_eq!(usual(&hosts), "keep keep keep");
}

#[test]
fn a_second_manager_is_not_added_without_a_third() {
    let size = ClusterSize {
        nodes: 2,
        managers: 1,
    };
    let hosts = [member(1, Role::Manager), empty(3)];
    let plan = make(&hosts, Some(0), size, Some(VERSION), None).unwrap();
    assert_eq!(word(&plan.hosts[1]), "+worker");
    assert_says(&plan.warning.unwrap(), "node promote");
}

#[test]
fn a_host_of_another_cluster_is_rejected() {
    assert_says(
        &usual(&[empty(1), member(2, Role::Manager)]),
        "name one of its managers first",
    );
    let mut foreign = member(2, Role::Worker);
    foreign.member.as_mut().unwrap().cluster_id = "c2".to_owned();
    assert_says(
        &usual(&[member(1, Role::Manager), foreign]),
        "h2 is in another cluster",
    );
}

#[test]
fn hosts_are_added_through_a_working_manager() {
    let mut locked = member(1, Role::Manager);
    locked.member.as_mut().unwrap().locked = true;
    assert_says(&usual(&[locked, empty(2)]), "muster -H ssh://h1 unlock");
    assert_says(&usual(&[member(1, Role::Worker), empty(2)]), "is a worker");
    let mut stopped = empty(1);
    stopped.facts.has_node_data = true;
    assert_says(&usual(&[stopped, empty(2)]), "does not respond");
}

#[test]
fn a_removed_manager_is_not_taken_for_a_cluster_without_a_leader() {
    let mut hosts = [1, 2].map(|number| member(number, Role::Manager));
    hosts[0].member.as_mut().unwrap().leaderless = true;
    assert_says(&usual(&hosts[..1]), "h1 reaches no leader");
    assert_eq!(find_manager(&hosts).unwrap(), Some(1));
    let rejection = |node_ids: &[&str]| check_members(&hosts, node_ids).unwrap_err().to_string();
    assert_says(&rejection(&["n2"]), "h1 was removed");
    assert_says(&rejection(&["n1", "n2"]), "h1 reaches no leader");
}

#[test]
fn only_a_single_host_may_have_a_loopback_address() {
    let mut hosts = [1, 2].map(empty);
    hosts[0].requested_address = Some(parse::address("127.0.0.1").unwrap());
    assert_eq!(usual(&hosts[..1]), "+init");
    assert_says(&usual(&hosts), "leads every host to itself");
}

#[test]
fn hosts_and_their_addresses_must_differ() {
    let mut twin = empty(1);
    twin.name = "alias".to_owned();
    assert_says(&usual(&[empty(1), twin]), "h1 and alias are the same host");
    let mut behind_nat = empty(2);
    behind_nat.facts.ssh_address = empty(1).facts.ssh_address;
    assert_says(&usual(&[empty(1), behind_nat]), "both have the address");
}

#[test]
fn new_hosts_get_the_version_of_the_cluster() {
    let hosts = [member(1, Role::Manager), empty(2)];
    let with = |minor| outcome(&hosts, Some(Version::new(0, minor, 0)), None);
    assert_says(&with(3), "older than the cluster's 0.4.0");
    assert_says(&with(5), "muster cluster upgrade");
    assert_says(&outcome(&hosts, None, None), "no package to install");
}

#[test]
fn the_flag_comes_before_the_address_that_ssh_has_reached() {
    let hosts = ["root@a", "b:2222"].map(|text| text.parse::<SshAddress>().unwrap());
    let flag = |host: &str| {
        let address = parse::address("10.1.0.1").unwrap();
        (host.parse::<SshAddress>().unwrap(), address)
    };
    assert!(requested_addresses(&hosts, &[flag("c")]).is_err());
    assert!(requested_addresses(&hosts, &[flag("a"), flag("root@a")]).is_err());

    let mut host = empty(2);
    host.facts.outward_address = Some([192, 0, 2, 2].into());
    assert_eq!(host.address().unwrap().host, "10.0.0.2");
    host.facts.ssh_address = Some([127, 0, 0, 1].into());
    assert_eq!(host.address().unwrap().host, "192.0.2.2");
    host.requested_address = requested_addresses(&hosts, &[flag("b")]).unwrap().remove(1);
    assert_eq!(host.address().unwrap().host, "10.1.0.1");
}
