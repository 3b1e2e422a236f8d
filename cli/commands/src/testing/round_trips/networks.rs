//! Networks, and the networks of services.

use expect_test::expect;
use muster_proto::v1;
use muster_types::network::NetworkSpec;

use super::{
    super::{
        FakeEnvironment, NOW,
        fake::{DaemonState, run, run_within},
        objects::{id, rollout, service, task},
    },
    shown, world,
};

pub(super) fn network(name: &str, subnet: &str) -> v1::Network {
    let spec = NetworkSpec {
        labels: [("team".to_owned(), name.to_owned())].into(),
        ..NetworkSpec::new(name)
    };
    v1::Network {
        id: id(&format!("b{name}")),
        version: 5,
        created_at: NOW.millis() - 3_600_000,
        spec: Some((&spec).into()),
        subnet: subnet.to_owned(),
        number: 4_097,
        gateways: [(id("d1"), subnet.replace("0/20", "1"))].into(),
        containers: Vec::new(),
    }
}

/// Returns a cluster with the networks app, which the service db is in, and spare.
fn with_networks() -> DaemonState {
    let mut db = service("--name db --network name=app,alias=sql postgres:17");
    db.id = id("db");
    db.virtual_addresses = vec![v1::NetworkAddress {
        network_id: id("bapp"),
        address: "10.64.0.2".to_owned(),
    }];
    let task = |name: &str, address: &str, is_ready| v1::NetworkTask {
        task_id: id(name),
        node_id: id("d1"),
        address: address.to_owned(),
        is_ready,
        is_node_down: false,
        is_stopping: false,
        keep_for_ms: 0,
        is_member: false,
        names: Vec::new(),
        role: 0,
    };
    let mut world = world();
    world.services.push(db);
    world.networks = vec![
        network("spare", "10.64.16.0/20"),
        network("app", "10.64.0.0/20"),
    ];
    world.network_services = vec![v1::NetworkService {
        network_id: id("bapp"),
        service_id: id("db"),
        names: vec!["db".to_owned(), "sql".to_owned()],
        virtual_address: Some("10.64.0.2".to_owned()),
        tasks: vec![
            task("a5", "10.64.0.3", true),
            task("a6", "10.64.0.4", false),
        ],
        stack: String::new(),
        member_names: Vec::new(),
        has_fixed_address: false,
        awaits_successor: false,
    }];
    world
}

fn check(line: &str, expected: expect_test::Expect) -> DaemonState {
    let ran = run(with_networks(), line);
    expected.assert_eq(&shown(&ran));
    ran.world
}

#[test]
fn a_network_is_created() {
    let created = check(
        "network create app",
        expect![[r#"
        bapp000000000000000000000
        exit code 0
    "#]],
    );
    let expected = v1::NetworkSpec::from(&NetworkSpec::new("app"));
    assert_eq!(created.networks_created, [expected]);

    let ran = run(
        DaemonState {
            warnings: vec!["node host2 gets no tasks of networks: its kernel is old".to_owned()],
            ..world()
        },
        "network create -d overlay --scope swarm --subnet 10.9.0.0/24 --gateway 10.9.0.1 --ip-range 10.9.0.0/25 \
         --internal --attachable --label a=b -o encrypted=false --opt com.docker.network.driver.mtu=1400 app",
    );
    expect![[r#"
        bapp000000000000000000000
        stderr: warning: node host2 gets no tasks of networks: its kernel is old
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let expected = NetworkSpec {
        labels: [("a".to_owned(), "b".to_owned())].into(),
        subnet: "10.9.0.0/24".parse().ok(),
        gateway: "10.9.0.1".parse().ok(),
        ip_range: "10.9.0.0/25".parse().ok(),
        internal: true,
        attachable: true,
        encrypted: false,
        mtu: Some(1_400),
        ..NetworkSpec::new("app")
    };
    assert_eq!(ran.world.networks_created, [(&expected).into()]);
    for (option, is_plain) in [
        ("encrypted", false),
        ("encrypted=", false),
        ("encrypted=true", false),
        ("encrypted=0", true),
    ] {
        let ran = run(world(), &format!("network create --opt {option} app"));
        assert_eq!(ran.world.networks_created[0].plain, is_plain, "{option}");
    }
}

#[test]
fn a_container_is_connected_and_disconnected() {
    let world = check(
        "network connect --alias tools app shell",
        expect![[r#"
        10.64.0.9
        exit code 0
    "#]],
    );
    let expected = v1::ConnectContainerRequest {
        network: "app".to_owned(),
        container: "shell".to_owned(),
        aliases: vec!["tools".to_owned()],
    };
    assert_eq!(world.connected, [expected]);
    let ran = run(with_networks(), "network disconnect app shell");
    assert_eq!(ran.world.disconnected.len(), 1);
}

#[test]
fn containers_are_shown_with_their_network() {
    let mut world = with_networks();
    world.networks[1].containers = vec![v1::AttachedContainer {
        task_id: id("a9"),
        node_id: id("d1"),
        address: "10.64.0.9".to_owned(),
        container: Some(v1::ForeignContainer {
            id: "c0ffee".to_owned(),
            name: "shell".to_owned(),
            aliases: vec!["tools".to_owned()],
            name_servers: Vec::new(),
        }),
    }];
    let pretty = run(world.clone(), "network inspect --pretty app");
    expect![[r#"
        ID:                 bapp000000000000000000000
        Name:               app
        Labels:             team=app
        Created:            about an hour ago
        Subnet:             10.64.0.0/20
        Encrypted:          true
        MTU:                1450
        Gateways:
         host1:             10.64.0.1
        Service:            db
         Aliases:           sql
         Virtual address:   10.64.0.2
         Task:              10.64.0.3 (task a50000000000 on host1)
         Task:              10.64.0.4 (task a60000000000 on host1, not ready)
        Container:          shell
         Aliases:           tools
         Address:           10.64.0.9 (on host1)
        exit code 0
    "#]]
    .assert_eq(&shown(&pretty));
    let object = run(
        world,
        "network inspect --format '{{json .Containers.c0ffee}}' app",
    );
    expect![[r#"
        {"Name":"shell","Aliases":["tools"],"NodeID":"d100000000000000000000000","NodeName":"host1","IPv4Address":"10.64.0.9/20"}
        exit code 0
    "#]].assert_eq(&shown(&object));
}

#[test]
fn networks_that_cannot_be_are_not_sent() {
    let mut said = String::new();
    for flags in [
        "--driver bridge app",
        "--driver macvlan app",
        "--driver host app",
        "--driver weave app",
        "--scope local app",
        "--subnet 10.9.0.5/24 app",
        "--subnet fd00::/64 app",
        "--gateway 10.9.0.1 app",
        "--subnet 10.9.0.0/24 --gateway 10.8.0.1 app",
        "--opt encrypted=maybe app",
        "--opt mtu app",
        "--opt mtu=100 app",
        "--opt com.docker.network.bridge.name=br0 app",
        "--opt com.docker.network.driver.overlay.vxlanid_list=257 app",
        "host",
        "'a b'",
    ] {
        let ran = run(world(), &format!("network create {flags}"));
        assert!(
            ran.code == 2 && ran.world.networks_created.is_empty(),
            "{flags}: {}",
            shown(&ran)
        );
        said += ran.stderr.lines().next().unwrap_or_default();
        said += "\n";
    }
    expect![[r#"
        error: invalid value 'bridge' for '--driver <DRIVER>': such a network belongs to a single node's engine; leave it out for a network of the cluster, or use docker on that node
        error: invalid value 'macvlan' for '--driver <DRIVER>': such a network belongs to a single node's engine; leave it out for a network of the cluster, or use docker on that node
        error: invalid value 'host' for '--driver <DRIVER>': such a network belongs to a single node's engine; leave it out for a network of the cluster, or use docker on that node
        error: invalid value 'weave' for '--driver <DRIVER>': there is no such driver; write overlay, or leave it out
        error: invalid value 'local' for '--scope <SCOPE>': every network spans the whole cluster; leave it out
        error: invalid value '10.9.0.5/24' for '--subnet <SUBNET>': it does not begin with the first address of the subnet; write 10.9.0.0/24
        error: invalid value 'fd00::/64' for '--subnet <SUBNET>': networks have IPv4 addresses only; write it like 10.9.0.0/24
        muster: a gateway or a range of addresses needs a subnet; add one, like --subnet 10.9.0.0/24, or ipam in the Compose file
        muster: 10.8.0.1 is not an address for a host in 10.9.0.0/24; choose one between the first and the last address, or leave it out
        error: invalid value 'encrypted=maybe' for '--opt <OPTION>': it is neither true nor false; write true or false
        error: invalid value 'mtu' for '--opt <OPTION>': mtu has no value; write it like mtu=1400
        muster: packets cannot have a size of 100 bytes; use an MTU of 576 to 9000, or leave it out
        error: invalid value 'com.docker.network.bridge.name=br0' for '--opt <OPTION>': networks have no option "com.docker.network.bridge.name"; write encrypted=BOOL or mtu=N, or leave it out
        error: invalid value 'com.docker.network.driver.overlay.vxlanid_list=257' for '--opt <OPTION>': networks get their numbers by themselves; leave it out
        muster: the name host stands for a network of docker's own; choose another name
        muster: a network cannot be called "a b"; use up to 63 letters, digits, -, _ and dots, with a letter or digit at each end
    "#]].assert_eq(&said);
}

#[test]
fn lists() {
    check(
        "network ls",
        expect![[r#"
        NETWORK ID     NAME      DRIVER    SCOPE     SUBNET          ENCRYPTED
        bapp00000000   app       overlay   swarm     10.64.0.0/20    true
        bspare000000   spare     overlay   swarm     10.64.16.0/20   true
        exit code 0
    "#]],
    );
    check(
        "network ls --no-trunc --filter name=app",
        expect![[r#"
        NETWORK ID                  NAME      DRIVER    SCOPE     SUBNET         ENCRYPTED
        bapp000000000000000000000   app       overlay   swarm     10.64.0.0/20   true
        exit code 0
    "#]],
    );
    check(
        "network ls --format json --filter label=team=app",
        expect![[r#"
            {"ID":"bapp00000000","Name":"app","Driver":"overlay","Scope":"swarm","Subnet":"10.64.0.0/20","Encrypted":"true","Internal":"false","Attachable":"false","IPv6":"false","Labels":"team=app","CreatedAt":"2026-11-21T23:00:00.000Z"}
            exit code 0
        "#]],
    );
    check(
        "network list --quiet --filter driver=overlay --filter scope=swarm",
        expect![[r#"
            bapp00000000
            bspare000000
            exit code 0
        "#]],
    );
    check(
        "network ls --quiet --filter driver=bridge",
        expect![[r#"
        exit code 0
    "#]],
    );
    check(
        "network ls --filter size=1",
        expect![[r#"
        stderr: muster: there is no filter 'size'; this command has name, id, label, driver, scope
        exit code 2
    "#]],
    );
    check(
        r"network ls --format 'table {{.Name}}\t{{.Internal}}'",
        expect![[r#"
            NAME      INTERNAL
            app       false
            spare     false
            exit code 0
        "#]],
    );
}

#[test]
fn networks_in_full() {
    check(
        "network inspect app",
        expect![[r#"
            [
              {
                "ID": "bapp000000000000000000000",
                "Version": {
                  "Index": 5
                },
                "CreatedAt": "2026-11-21T23:00:00.000Z",
                "Name": "app",
                "Labels": {
                  "team": "app"
                },
                "Scope": "swarm",
                "Driver": "overlay",
                "IPAM": {
                  "Config": [
                    {
                      "Subnet": "10.64.0.0/20"
                    }
                  ]
                },
                "Internal": false,
                "Attachable": false,
                "Options": {
                  "encrypted": "true"
                },
                "Gateways": [
                  {
                    "NodeID": "d100000000000000000000000",
                    "NodeName": "host1",
                    "Addr": "10.64.0.1"
                  }
                ],
                "Services": {
                  "db": {
                    "ID": "db00000000000000000000000",
                    "VIP": "10.64.0.2",
                    "Aliases": [
                      "sql"
                    ],
                    "Tasks": [
                      {
                        "ID": "a500000000000000000000000",
                        "NodeID": "d100000000000000000000000",
                        "NodeName": "host1",
                        "Addr": "10.64.0.3",
                        "Ready": true
                      },
                      {
                        "ID": "a600000000000000000000000",
                        "NodeID": "d100000000000000000000000",
                        "NodeName": "host1",
                        "Addr": "10.64.0.4",
                        "Ready": false
                      }
                    ]
                  }
                },
                "Containers": {}
              }
            ]
            exit code 0
        "#]],
    );
    check(
        "network inspect --pretty app",
        expect![[r#"
        ID:                 bapp000000000000000000000
        Name:               app
        Labels:             team=app
        Created:            about an hour ago
        Subnet:             10.64.0.0/20
        Encrypted:          true
        MTU:                1450
        Gateways:
         host1:             10.64.0.1
        Service:            db
         Aliases:           sql
         Virtual address:   10.64.0.2
         Task:              10.64.0.3 (task a50000000000 on host1)
         Task:              10.64.0.4 (task a60000000000 on host1, not ready)
        exit code 0
    "#]],
    );
    check(
        "network inspect --format '{{.Services.db.VIP}}' app nothing",
        expect![[r#"
            10.64.0.2
            stderr: muster: no network nothing; `muster network ls` lists them
            exit code 1
        "#]],
    );
}

#[test]
fn each_network_is_removed() {
    let left = check(
        "network rm app nothing spare",
        expect![[r#"
        app
        spare
        stderr: muster: no network nothing; `muster network ls` lists them
        exit code 1
    "#]],
    );
    assert_eq!(left.networks_removed, ["app", "spare"]);
    check(
        "network rm --force nothing",
        expect![[r#"
        exit code 0
    "#]],
    );
}

#[test]
fn a_removal_waits_for_the_last_tasks() {
    let busy = DaemonState {
        networks_busy: 2,
        ..with_networks()
    };
    let ran = run(busy, "network rm app");
    expect![[r#"
        app
        stderr: waiting until the last tasks with network app have stopped
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(ran.world.networks_removed, ["app"]);
}

#[test]
fn a_network_that_is_still_in_use_keeps_its_place_in_the_output() {
    let busy = DaemonState {
        networks_busy: 1,
        ..with_networks()
    };
    let ran = run(busy, "network rm app spare");
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "app\nspare\n"));
}

#[test]
fn only_unused_networks_are_pruned() {
    let removed = check(
        "network prune --force",
        expect![[r#"
        spare
        exit code 0
    "#]],
    );
    assert_eq!(removed.networks_removed, [id("bspare")]);
    let kept = check(
        "network prune",
        expect![[r#"
        stderr: muster: there is no terminal to confirm on; repeat with --force to remove the networks that no service uses
        exit code 2
    "#]],
    );
    assert_eq!(kept.networks_removed, [""; 0]);
    check(
        "network prune --force --filter label=team=app",
        expect![[r#"
            stderr: there is no unused network to remove
            exit code 0
        "#]],
    );
    for (reply, removed) in [("y", 1), ("", 0), ("no", 0)] {
        let ran = run_within(
            &FakeEnvironment::default().replies(&[reply]),
            with_networks(),
            "network prune",
        );
        assert_eq!(ran.world.networks_removed.len(), removed, "{reply}");
    }
}

#[test]
fn an_update_that_may_go_back_keeps_its_former_networks() {
    for (state, removed) in [("updating", 0), ("paused", 0), ("completed", 1)] {
        let mut world = with_networks();
        let db = world.services.last_mut().expect("db");
        db.previous_spec = service("--name db --network spare postgres:16").spec;
        db.rollout = Some(rollout(state, 11));
        let ran = run(world, "network prune --force");
        assert_eq!(
            (ran.code, ran.world.networks_removed.len()),
            (0, removed),
            "{state}: {}",
            shown(&ran)
        );
    }
}

#[test]
fn a_service_shows_its_networks() {
    check(
        "service inspect --format '{{json .Endpoint}} {{json .Spec.TaskTemplate.Networks}}' db",
        expect![[r#"
            {"Spec":{"Mode":"vip","Ports":[]},"Ports":[],"VirtualIPs":[{"NetworkID":"bapp000000000000000000000","Addr":"10.64.0.2"}],"ClosedPorts":null} [{"Target":"app","Aliases":["sql"]}]
            exit code 0
        "#]],
    );
    let shown = run(with_networks(), "service inspect --pretty db").stdout;
    let from = shown.find("Networks:").expect("it has networks");
    expect![[r#"
        Networks:
         app:               virtual address 10.64.0.2; also called sql
        Endpoint Mode:      vip
    "#]]
    .assert_eq(&shown[from..]);
}

#[test]
fn a_task_shows_its_addresses() {
    let mut world = with_networks();
    let db = world.services.last().expect("db").clone();
    let mut task = task(&db, 1, "a5", v1::TaskState::Running);
    task.addresses = vec![v1::NetworkAddress {
        network_id: id("bapp"),
        address: "10.64.0.3".to_owned(),
    }];
    world.tasks.push(task);
    let ran = run(world, "service ps --format '{{.Name}} {{.Addresses}}' db");
    assert_eq!(shown(&ran), "db.1 app=10.64.0.3\nexit code 0\n");
}

/// The same flag names the daemon's socket.
#[test]
fn dockers_flag_for_a_hosts_name_is_read_by_its_value() {
    for line in [
        "service create -d --host db:10.0.0.5 --host=cache:fd00::5 a:1 --host x:1.2.3.4",
        "service create -d --add-host db:10.0.0.5 --add-host cache:fd00::5 a:1 --host x:1.2.3.4",
    ] {
        let ran = run(world(), line);
        assert_eq!(ran.code, 0, "{line}: {}", ran.stderr);
        let task = ran.world.created[0].task.clone().expect("a task");
        let container = task.container.expect("a container");
        assert_eq!(container.hosts, ["db:10.0.0.5", "cache:fd00::5"], "{line}");
        assert_eq!(container.args, ["--host", "x:1.2.3.4"], "{line}");
    }
    let ran = run(world(), "service update --host db:10.0.0.5 web");
    expect![[r#"
        stderr: error: invalid value 'db:10.0.0.5' for '--host <ADDRESS>': --host is the daemon's socket here; add names to /etc/hosts with `muster service create --add-host NAME:ADDRESS IMAGE`, `muster service update --host-add NAME:ADDRESS SERVICE`, or extra_hosts in the Compose file
        stderr: 
        stderr: For more information, try '--help'.
        exit code 2
    "#]].assert_eq(&shown(&ran));
}
