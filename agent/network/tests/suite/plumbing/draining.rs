//! The connections of a task that is about to stop.

use muster_network::Drain;
use muster_require::require;

use super::{
    between_hosts::{CLIENT, Two, task},
    cluster::virtual_address,
    present,
};

/// Late connections end with the address of the leaving task.
#[test]
fn late_connections_hold_up_a_leaving_task() {
    require!(present());
    let (stays, leaves) = (task(0, 2), task(1, 2));
    let mut two = Two::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, stays), (1, leaves)]);
    });
    let client = two.task(0, CLIENT);
    let _tasks = [two.task(0, 2), two.task(1, 2)];
    // The other node has not heard of it yet.
    two.cluster.leaving.insert(leaves);
    let node = &two.nodes[1];
    node.follow(two.cluster.view(1));
    let mut drain = Drain::default();
    let mut look = || node.look(&mut drain, leaves);
    assert_eq!(look(), 1, "late connections may come");

    assert_eq!(client.ask(leaves).expect("it answers").server, stays);
    assert_eq!(look(), 1, "more of them may come");

    let mut late = client.connect(leaves).expect("it answers");
    assert_eq!(late.ask().expect("it answers").server, stays);
    assert!(look() > 0 && look() > 0, "one of them is open");

    late.close().expect("it is open");
    assert!((0..10_000).any(|_| look() == 0));
}

#[test]
fn only_closed_connections_through_a_virtual_address_are_forgotten_before_a_stop() {
    require!(present());
    let (server, service) = (task(0, 2), virtual_address(0, 1));
    let two = Two::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, server)]);
    });
    let (client, _server) = (two.task(0, CLIENT), two.task(0, 2));
    let mut open = client.connect(service).expect("it answers");
    for to in [service, server] {
        let closed = client.connect(to).and_then(|mut connection| {
            connection.ask()?;
            connection.close()
        });
        closed.expect("it answers");
    }
    // The last packet of a connection may still be on its way.
    let mut forgotten = (0..10_000).map(|_| two.nodes[0].forget_closed(server));
    assert_eq!(forgotten.find(|count| *count > 0), Some(1));
    assert_eq!(two.nodes[0].forget_closed(server), 0);
    assert_eq!(two.nodes[0].connections_to(server), 1);
    assert_eq!(open.ask().expect("it is still open").server, server);
}

#[test]
fn a_drain_leaves_no_closed_connection_to_the_engine() {
    require!(present());
    let server = task(0, 2);
    let two = Two::new(|cluster| {
        cluster.network();
        cluster.service(0, &[(0, server)]);
    });
    let (client, _server) = (two.task(0, CLIENT), two.task(0, 2));
    let mut connection = client.connect(virtual_address(0, 1)).expect("it answers");
    connection.ask().expect("it answers");
    connection.abort().expect("it is open");
    let mut drain = Drain::default();
    assert!((0..10_000).any(|_| two.nodes[0].look(&mut drain, server) == 0));
    assert_eq!(two.nodes[0].forget_closed(server), 0);
}
