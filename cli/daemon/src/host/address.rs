//! Keeps the advertised address current: at the start of the daemon, and when the host loses a detected address.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use muster_agent::ingress::process;
use tokio::{net::TcpListener, time::sleep};
use tokio_util::sync::CancellationToken;

use super::Host;
use crate::{
    identity::record::{AddressSource, Record},
    transport::advertise,
};

/// Time between two checks. A new address has to last from one to the next.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Restarts the node's parts at the host's new address. Containers keep running.
pub(crate) async fn follow(host: Arc<Host>, stop: CancellationToken) {
    let mut seen = None;
    while stop
        .run_until_cancelled(sleep(CHECK_INTERVAL))
        .await
        .is_some()
    {
        let Ok(mut slot) = host.member.try_lock() else {
            continue;
        };
        let next = slot
            .as_ref()
            .and_then(|member| host.next_address(member.record()));
        let lasting = std::mem::replace(&mut seen, next).filter(|last| Some(*last) == next);
        let Some((member, address)) = slot.as_ref().zip(lasting) else {
            continue;
        };
        // After the stop, such a failure would end the daemon.
        let checked = member.check_address(&address.to_string()).await;
        if let Err(error) = checked.and_then(|()| member.record().write(&host.data_dir.member())) {
            tracing::warn!(
                "the host has lost this node's address, and cannot use the new one: {error:#}"
            );
            continue;
        }
        // A new agent would not know of the host's shutdown, and start tasks again.
        let Some(member) =
            slot.take_if(|member| !stop.is_cancelled() && !member.agent().is_shutting_down())
        else {
            return;
        };
        let record = member.record().clone();
        member.stop().await;
        match host.resume_member(record).await {
            Ok(member) => host.announce(Some(slot.insert(member))),
            Err(error) => drop(host.failures.0.try_send(error)),
        }
    }
}

impl Host {
    /// `requested` is the address in a command, or empty.
    pub(super) fn address_source(&self, requested: &str) -> AddressSource {
        let settings = &self.settings;
        if requested.is_empty()
            && settings.advertise_addr.is_none()
            && settings.listen_addr.ip.is_none_or(|ip| ip.is_unspecified())
        {
            AddressSource::Detected
        } else {
            AddressSource::Given
        }
    }

    /// Returns the successor of a detected address that the host no longer has. Another default route alone, as that of
    /// a VPN, changes nothing.
    fn next_address(&self, record: &Record) -> Option<SocketAddr> {
        let own: SocketAddr = record.advertise_addr.parse().ok()?;
        let first = match record
            .address_source
            .filter(|_| self.address_source("") == AddressSource::Detected)?
        {
            AddressSource::Given => return None,
            AddressSource::Detected => own,
            AddressSource::InPlaceOf(first) => first,
        };
        // The other nodes may lack the other family.
        let detect = if own.is_ipv4() {
            advertise::outward_ipv4
        } else {
            advertise::outward_ipv6
        };
        let next = SocketAddr::new(detect()?, own.port());
        let is_gone = || {
            UdpSocket::bind((own.ip(), 0))
                .is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        };
        (next != own && (next == first || is_gone())).then_some(next)
    }

    /// Records the node's new address, if it has one. The agent reports it to the managers.
    pub(super) async fn with_present_address(
        &self,
        mut record: Record,
        listener: &TcpListener,
    ) -> anyhow::Result<Record> {
        let listen = self.listen_addr(Some(&record));
        // An address of unknown origin counts as detected if the detection has the same result.
        if record.address_source.is_none()
            && self.address_source("") == AddressSource::Detected
            && advertise::choose("", None, listen)
                .is_ok_and(|detected| detected == record.advertise_addr)
        {
            record.address_source = Some(AddressSource::Detected);
            // The next start tries again.
            drop(record.write(&self.data_dir.member()));
        }
        let detected = || {
            self.next_address(&record)
                .map(|address| address.to_string())
        };
        let Some(wanted) = self.settings.advertise_addr.clone().or_else(detected) else {
            return Ok(record);
        };
        let address = advertise::moved(&record.advertise_addr, &wanted, listen)?;
        if address == record.advertise_addr {
            return Ok(record);
        }
        if record.raft_id.is_some() {
            // The ingress process would accept the connection of the check.
            process::stop_all(&self.data_dir.agent());
            advertise::check_patiently(&address, listener).await?;
        } else if let Err(error) = advertise::check(&address, listener).await {
            // Only a warning for a worker: the managers connect to this address, and a router may
            // forward their connections to this host without doing so for connections from the host
            // itself.
            tracing::warn!("{error:#}");
        }
        tracing::info!(from = %record.advertise_addr, to = %address, "this node's address has changed");
        let source = match (
            self.address_source(""),
            record.address_source,
            record.advertise_addr.parse(),
        ) {
            (AddressSource::Detected, Some(AddressSource::Detected), Ok(first)) => {
                Some(AddressSource::InPlaceOf(first))
            }
            (AddressSource::Detected, source, _) => source,
            (given, ..) => Some(given),
        };
        let moved = Record {
            advertise_addr: address,
            address_source: source,
            ..record
        };
        moved.write(&self.data_dir.member())?;
        Ok(moved)
    }
}
