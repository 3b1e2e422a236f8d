//! Packets to a host wait up to 400 ms in the queue of a congested link. Many kernels lack netem.

use std::{net::UdpSocket, time::Duration};

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::shell;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "delay",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let cable = strike.run.lab.hosts.cable(strike.host.index);
    let address = strike.host.address();
    shell(
        "tc qdisc add dev $1 root tbf rate 2mbit burst 8kb limit 1mb",
        &[cable],
    )?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    let stop = super::repeat(Duration::from_millis(500), move || {
        for _ in 0..100 {
            drop(socket.send_to(&[0; 1_000], (address, 9)));
        }
    });
    undo(move || {
        stop()?;
        shell("tc qdisc del dev $1 root", &[cable]).map(drop)
    })
}
