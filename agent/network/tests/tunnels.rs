//! Containers of two hosts talk through real TAP devices and TLS. Needs root.

#[path = "tunnels/lab.rs"]
mod lab;

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

use muster_lab::{command::run, hosts, require};
use muster_network::View;

use self::lab::{ENCRYPTED, Lab, address, node};

const PORT: u16 = 8080;
/// Larger than all buffers on the way, in bytes.
const TRANSFER_BYTES: usize = 24 << 20;

/// Sends bytes from the container of one host to that of the other, and checks that they arrive
/// whole.
fn transfer(lab: &Lab, from: usize) {
    let data: Arc<[u8]> = (0..TRANSFER_BYTES).map(|i| ((i * i) >> 7) as u8).collect();
    let to = 1 - from;
    let sent = Arc::clone(&data);
    let listener = lab
        .container(to, ENCRYPTED)
        .within(|| TcpListener::bind(("0.0.0.0", PORT)))
        .expect("the port is free");
    let receiver = thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("a connection");
        let mut received = Vec::new();
        client.read_to_end(&mut received).expect("the whole stream");
        received
    });
    let sender = lab.container(from, ENCRYPTED).spawn(move || {
        let mut server = TcpStream::connect((address(ENCRYPTED, to, 1), PORT)).expect("a link");
        server.write_all(&sent).expect("the link carries it");
    });
    sender.join().expect("the sender is done");
    let received = receiver.join().expect("the receiver is done");
    assert!(received == *data, "{} bytes arrived", received.len());
}

#[muster_lab::test(gate)]
async fn a_peer_without_tasks_is_not_dialed() {
    require!(hosts::present());
    let lab = Lab::start(1).await;
    let mut problems = lab.tunnels[0].problems();
    lab.tunnels[1].set(View::empty(node(1)).into());
    let reported = problems.wait_for(|sentences| !sentences.is_empty()).await;
    drop(reported.expect("the tunnels run"));

    let mut view = lab.view(0);
    view.services[0].tasks.truncate(1);
    lab.tunnels[0].set(view.into());
    let solved =
        tokio::time::timeout(Duration::from_secs(60), problems.wait_for(Vec::is_empty)).await;
    drop(solved.expect("the problem goes with the task"));
    lab.stop();
}

#[muster_lab::test(gate)]
async fn containers_reach_each_other_also_after_the_link_was_cut() {
    require!(hosts::present());
    let lab = Lab::start(1).await;
    transfer(&lab, 0);
    transfer(&lab, 1);

    // The node with the smaller id dials, so it is the one that notices.
    let mut problems = lab.tunnels[0].problems();
    lab.hosts.cut(1);
    let reported = problems.wait_for(|sentences| !sentences.is_empty()).await;
    let sentence = reported.expect("the tunnels run")[0].clone();
    assert!(sentence.contains(&node(1).to_string()), "{sentence}");
    lab.hosts.heal(1);
    let solved = problems.wait_for(Vec::is_empty).await;
    drop(solved.expect("the tunnels run"));
    transfer(&lab, 0);

    // A device that somebody removes comes back.
    let device = muster_network::tap(lab.view(0).networks[0].id, node(0));
    let mut devices = lab.tunnels[0].devices();
    let changes = *devices.borrow_and_update();
    run(&format!(
        "ip -n {} link del {device}",
        lab.hosts.namespace(0)
    ));
    let made = devices.wait_for(|now| *now > changes).await;
    drop(made.expect("the tunnels run"));
    assert!(lab.interfaces(0).contains(&device));

    // Devices outlive their process, and go when their network does.
    lab.tunnels[0].set(Arc::new(View::empty(node(0))));
    while lab.interfaces(0).contains(&device) {
        tokio::task::yield_now().await;
    }
    let other = muster_network::tap(lab.view(1).networks[0].id, node(1));
    let hosts = lab.stop();
    let links = hosts.command(1, "ip").args(["-br", "link"]).output();
    let links = links.expect("ip runs").stdout;
    assert!(String::from_utf8_lossy(&links).contains(&other));
}
