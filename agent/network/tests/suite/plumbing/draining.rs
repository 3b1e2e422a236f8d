//! The connections of a task that is about to stop.

use muster_lab::require;
use muster_network::Drains;

use super::{
    between_hosts::{CLIENT, TwoHosts, task},
    cluster::virtual_address,
    present,
};

/// Late connections close with the address of the leaving task.
#[muster_lab::test(gate)]
fn late_connections_hold_up_a_leaving_task() {
    require!(present());
    let stays = task(0, 2);
    let leaves = task(1, 2);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, stays), (1, leaves)]);
    });
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(1, 2)];
    // The other node has not learned of it yet.
    two.cluster.leaving.insert(leaves);
    let node = &two.nodes[1];
    node.follow(two.cluster.view(1));
    let mut drains = Drains::default();
    let mut check = || node.check(&mut drains, two.cluster.view(1));
    assert_eq!(check(), 1, "late connections may come");

    assert_eq!(client.request(leaves).expect("it responds").server, stays);
    assert_eq!(check(), 1, "more of them may come");

    let mut late = client.connect(leaves).expect("it responds");
    assert_eq!(late.request().expect("it responds").server, stays);
    assert!(check() > 0 && check() > 0, "one of them is open");

    late.close().expect("it is open");
    assert!((0..10_000).any(|_| check() == 0));
}

#[muster_lab::test(gate)]
fn only_closed_connections_through_a_virtual_address_are_forgotten_before_a_stop() {
    require!(present());
    let server = task(0, 2);
    let service = virtual_address(0, 1);
    let two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, server)]);
    });
    let client = two.task(0, CLIENT);
    let _server = two.task(0, 2);
    let mut open = client.connect(service).expect("it responds");
    for to in [service, server] {
        let closed = client.connect(to).and_then(|mut connection| {
            connection.request()?;
            connection.close()
        });
        closed.expect("it responds");
    }
    // The last packet of a connection may still be on its way.
    let mut forgotten = (0..10_000).map(|_| two.nodes[0].forget_closed(server));
    assert_eq!(forgotten.find(|count| *count > 0), Some(1));
    assert_eq!(two.nodes[0].forget_closed(server), 0);
    assert_eq!(two.nodes[0].connections_to(server), 1);
    assert_eq!(open.request().expect("it is still open").server, server);
}

#[muster_lab::test(gate)]
fn a_drain_leaves_no_closed_connection_to_the_engine() {
    require!(present());
    let server = task(0, 2);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, server)]);
    });
    let client = two.task(0, CLIENT);
    let _server = two.task(0, 2);
    let mut connection = client.connect(virtual_address(0, 1)).expect("it responds");
    connection.request().expect("it responds");
    connection.abort().expect("it is open");
    two.cluster.leaving.insert(server);
    let mut drains = Drains::default();
    assert!((0..10_000).any(|_| two.nodes[0].check(&mut drains, two.cluster.view(0)) == 0));
    assert_eq!(two.nodes[0].forget_closed(server), 0);
}

#[muster_lab::test(gate)]
fn a_task_stops_at_once_only_if_nobody_could_connect_late() {
    require!(present());
    let stays = task(0, 2);
    let leaves = task(0, 3);
    let mut two = TwoHosts::new(|cluster| {
        cluster.network().nodes = vec![0];
        cluster.service(0, &[(0, stays), (0, leaves)]);
    });
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(0, 3)];
    two.cluster.leaving.insert(leaves);
    two.cluster.services[0].tasks[1].is_ready = false;
    two.apply();
    let first_check = |view| two.nodes[0].check(&mut Drains::default(), view);
    client.request(virtual_address(0, 1)).expect("it responds");
    assert_eq!(first_check(two.cluster.view(0)), 0);

    let mut larger = two.cluster.clone();
    larger.networks[0].nodes.push(1);
    assert_eq!(first_check(larger.view(0)), 1, "another node has old rules");

    let mut view = two.cluster.view(0);
    view.services[0].virtual_address = None;
    assert_eq!(first_check(view), 1, "clients have resolved its address");

    let direct = client.connect(leaves).expect("it responds");
    direct.close().expect("it is open");
    assert_eq!(
        first_check(two.cluster.view(0)),
        1,
        "a client knows its address"
    );
}
