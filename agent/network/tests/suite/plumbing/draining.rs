//! The connections of a task that is about to stop.

use muster_lab::require;
use muster_network::Drain;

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
    let mut drain = Drain::default();
    let mut check = || node.check(&mut drain, leaves);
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
    let two = TwoHosts::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, server)]);
    });
    let client = two.task(0, CLIENT);
    let _server = two.task(0, 2);
    let mut connection = client.connect(virtual_address(0, 1)).expect("it responds");
    connection.request().expect("it responds");
    connection.abort().expect("it is open");
    let mut drain = Drain::default();
    assert!((0..10_000).any(|_| two.nodes[0].check(&mut drain, server) == 0));
    assert_eq!(two.nodes[0].forget_closed(server), 0);
}
