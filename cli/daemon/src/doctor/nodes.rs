//! Checks the connections between this host and other nodes in both directions, the size of the packets that
//! they carry, and the difference of the clocks.

use std::{io, time::Duration};

use futures_util::{
    FutureExt,
    future::{join_all, select_ok},
};
use muster_ca::{DialError, ExpectedPeer, IdentityKeeper};
use muster_network::plumbing;
use muster_proto::rejection::RejectionReason;
use muster_proto::v1::{self, Finding, HostCheck, Severity, node_doctor_client::NodeDoctorClient};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::{node::PORT_DEFAULT, parse, show};
use tokio::{
    net::{TcpStream, lookup_host},
    time::{Instant, timeout},
};
use tonic::{Code, Status};

use super::{clock, finding};
use crate::{host::membership::Membership, member::probe};

/// Timeout for each step with a node, and the same for `init` and `join`.
const STEP_MAX: Duration = Duration::from_secs(4);
const QUICK_STEP_MAX: Duration = Duration::from_secs(2);
/// Maximum number of nodes that are probed. All probes run at once.
const NODES_MAX: usize = 100;
/// Differences of clocks that put logs and events out of order, and that falsify deadlines after a change of
/// the leader.
const SKEW_WARNING: Duration = Duration::from_secs(2);
const SKEW_PROBLEM: Duration = Duration::from_secs(60);
/// Bytes that VXLAN adds to a packet.
const VXLAN_BYTES: u32 = 50;

/// Result of the attempt to reach one host.
#[derive(Clone, Debug)]
struct Contact {
    /// Name and address, for messages.
    name: String,
    outcome: Outcome,
    mtu: Option<u32>,
}

#[derive(Clone, Debug)]
enum Outcome {
    /// No TCP connection, with the reason.
    Unreachable(String),
    /// The TCP connection opened, but a request got no response.
    Stalled,
    /// The handshake or the request failed, with a sentence that has the remedy.
    Rejected(String),
    /// The clock of one host is outside of the time of the other's certificate.
    OutOfDate,
    /// The connection opened. The host is not a node of this cluster, or its version has no probes.
    Connected,
    Probed {
        called_back: bool,
        /// Minimum difference of the clocks.
        skew: Duration,
        carries_large_packets: bool,
    },
}

pub(super) async fn check(
    membership: Option<&Membership>,
    request: &v1::ExamineRequest,
) -> Vec<Finding> {
    let limit = if request.quick {
        QUICK_STEP_MAX
    } else {
        STEP_MAX
    };
    let named = request.addresses.iter().take(NODES_MAX);
    let named = join_all(named.map(|address| connect(address, limit)));
    let prober = membership.and_then(|membership| Prober::new(membership, limit, request.quick));
    let members = async {
        match &prober {
            Some(prober) => prober.probe_all().await,
            None => (Vec::new(), 0),
        }
    };
    let (mut contacts, (members, left_out)) = tokio::join!(named, members);
    contacts.extend(members);
    let own = membership.map_or("", |membership| &membership.record.advertise_addr);
    let mut findings = judge(&contacts, own);
    let skipped = match &prober {
        None if contacts.is_empty() => {
            Some("name other hosts to check the way there: `muster doctor HOST`".to_owned())
        }
        Some(_) if left_out > 0 => Some(format!("{left_out} further nodes")),
        Some(_) if contacts.is_empty() => Some("the cluster has no other node".to_owned()),
        Some(_) | None => None,
    };
    findings.extend(skipped.map(|why| finding(HostCheck::Nodes, Severity::Skipped, why)));
    let default_mtu = plumbing::default_mtu().await.ok().flatten();
    let mtu = contacts.iter().filter_map(|contact| contact.mtu).min();
    findings.push(judge_mtu(mtu.or(default_mtu)));
    findings
}

/// Opens a TCP connection to an address that the user has named.
async fn connect(address: &str, limit: Duration) -> Contact {
    let name = parse::address(address).map_or_else(
        |_| address.to_owned(),
        |address| address.or_port(PORT_DEFAULT).to_string(),
    );
    let connected = timeout(limit, TcpStream::connect(&name)).await;
    let outcome = match connected.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into())) {
        Ok(_) => Outcome::Connected,
        Err(error) => Outcome::Unreachable(error.to_string()),
    };
    let mtu = path_mtu(&name, limit).await;
    Contact { name, outcome, mtu }
}

async fn path_mtu(address: &str, limit: Duration) -> Option<u32> {
    let mut found = timeout(limit, lookup_host(address)).await.ok()?.ok()?;
    plumbing::path_mtu(found.next()?).ok()
}

#[derive(Debug)]
struct Prober<'a> {
    membership: &'a Membership,
    keeper: IdentityKeeper,
    limit: Duration,
    is_quick: bool,
}

impl<'a> Prober<'a> {
    /// Returns `None` while the node's key is locked.
    fn new(membership: &'a Membership, limit: Duration, is_quick: bool) -> Option<Self> {
        Some(Self {
            membership,
            keeper: IdentityKeeper::new(membership.record.credentials().ok()?).ok()?,
            limit,
            is_quick,
        })
    }

    /// Also returns the number of nodes beyond the limit.
    async fn probe_all(&self) -> (Vec<Contact>, usize) {
        let own = &self.membership.record;
        let mut targets = self.targets().await;
        targets.retain(|target| {
            let is_own =
                target.node_id == own.node_id.to_string() || target.address == own.advertise_addr;
            !(is_own || self.is_quick && target.down)
        });
        let left_out = targets.len().saturating_sub(NODES_MAX);
        let probes = targets.iter().take(NODES_MAX).map(|it| self.contact(it));
        (join_all(probes).await, left_out)
    }

    /// Returns all nodes, or the managers if none of them sends the list.
    async fn targets(&self) -> Vec<v1::ProbeTarget> {
        let manager = self.membership.manager.as_ref();
        let local = manager.map(|manager| probe::targets(manager.replica()));
        // A new manager has no state yet.
        if let Some(nodes) = local.filter(|nodes| !nodes.is_empty()) {
            return nodes;
        }
        let managers = self.membership.managers();
        let mut requests = Vec::new();
        for address in &managers {
            requests.push(self.list_nodes(address).boxed());
        }
        if !requests.is_empty()
            && let Ok(Ok((nodes, _))) = timeout(self.limit, select_ok(requests)).await
        {
            return nodes;
        }
        let target = |address: &String| v1::ProbeTarget {
            hostname: "a manager".to_owned(),
            address: address.clone(),
            ..Default::default()
        };
        managers.iter().map(target).collect()
    }

    async fn list_nodes(&self, manager: &str) -> anyhow::Result<Vec<v1::ProbeTarget>> {
        let mut client =
            NodeDoctorClient::new(self.keeper.channel(manager, ExpectedPeer::AnyManager)?);
        let request = v1::ProbeRequest {
            list_nodes: true,
            ..Default::default()
        };
        let nodes = client.probe(request).await?.into_inner().nodes;
        anyhow::ensure!(!nodes.is_empty(), "the manager has no state");
        Ok(nodes)
    }

    async fn contact(&self, target: &v1::ProbeTarget) -> Contact {
        let outcome = match self.probe(target).await {
            Some(outcome) => outcome,
            None if self.is_quick => Outcome::Unreachable("timed out".to_owned()),
            None => match connect(&target.address, self.limit).await.outcome {
                Outcome::Connected => Outcome::Stalled,
                other => other,
            },
        };
        Contact {
            name: format!("{} at {}", target.hostname, target.address),
            outcome,
            mtu: path_mtu(&target.address, self.limit).await,
        }
    }

    /// Returns `None` if the first request times out.
    async fn probe(&self, target: &v1::ProbeTarget) -> Option<Outcome> {
        let expect = target.node_id.parse();
        let expect = expect.map_or(ExpectedPeer::AnyManager, ExpectedPeer::Node);
        let mut client = match self.keeper.channel(&target.address, expect) {
            Ok(channel) => NodeDoctorClient::new(channel),
            Err(error) => return Some(Outcome::Rejected(error.to_string())),
        };
        let sent_at = WallClock.now().millis();
        let sent = Instant::now();
        let first = client.probe(v1::ProbeRequest::default());
        let time = match timeout(self.limit, first).await.ok()? {
            Ok(response) => response.into_inner().time,
            Err(status) => return Some(failed(&status)),
        };
        let skew = skew(sent_at, sent.elapsed(), time);
        let call_back = client.probe(v1::ProbeRequest {
            call_back: self.membership.record.advertise_addr.clone(),
            timeout_ms: u32::try_from(self.limit.as_millis()).unwrap_or(u32::MAX),
            ..Default::default()
        });
        let called_back = match timeout(2 * self.limit, call_back).await {
            Ok(Ok(response)) => response.into_inner().called_back,
            Ok(Err(status)) => return Some(failed(&status)),
            Err(_elapsed) => return Some(Outcome::Stalled),
        };
        let large = client.probe(v1::ProbeRequest {
            padding: vec![0; probe::PADDING_BYTES],
            ..Default::default()
        });
        Some(Outcome::Probed {
            called_back,
            skew,
            carries_large_packets: matches!(timeout(self.limit, large).await, Ok(Ok(_))),
        })
    }
}

fn failed(status: &Status) -> Outcome {
    match DialError::behind(status) {
        Some(DialError::Unreachable { source, .. }) => Outcome::Unreachable(source.to_string()),
        Some(error) if error.is_about_dates() => Outcome::OutOfDate,
        Some(error) => Outcome::Rejected(error.to_string()),
        None if RejectionReason::of(status) == Some(RejectionReason::CertificateDates) => {
            Outcome::OutOfDate
        }
        None if status.code() == Code::Unimplemented => Outcome::Connected,
        None => Outcome::Rejected(crate::transport::managers::said(status)),
    }
}

/// Returns the least difference of the clocks that explains a response. The other node has read its clock at
/// some time during the round trip. Times are in milliseconds.
fn skew(sent_at: u64, round_trip: Duration, other: u64) -> Duration {
    let [sent_at, other] = [sent_at, other].map(Duration::from_millis);
    other.abs_diff(other.clamp(sent_at, sent_at + round_trip))
}

/// `own` is this node's advertised address.
fn judge(contacts: &[Contact], own: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut problem = |check, message| findings.push(finding(check, Severity::Problem, message));
    let shrink = "run `sysctl -w net.ipv4.tcp_mtu_probing=1` on both hosts, and give their interfaces the MTU of \
                  the network between them";
    let mut outward = 0;
    let mut both = 0;
    let mut skews = Vec::new();
    for Contact { name, outcome, .. } in contacts {
        match outcome {
            Outcome::Unreachable(why) => problem(
                HostCheck::Nodes,
                format!(
                    "cannot connect to {name} ({why}); run `muster doctor` there, and open the port in any \
                     firewall between the hosts"
                ),
            ),
            Outcome::Stalled => problem(
                HostCheck::Nodes,
                format!(
                    "{name} accepts connections but does not respond, so its daemon hangs or large packets are \
                     lost; run `systemctl restart muster` there, or {shrink}"
                ),
            ),
            Outcome::Rejected(why) => problem(HostCheck::Nodes, format!("{name}: {why}")),
            Outcome::OutOfDate => problem(
                HostCheck::Clock,
                format!(
                    "this host and {name} disagree about the dates of a certificate; compare `date` on both hosts, \
                     and {} where it is wrong",
                    clock::REMEDY
                ),
            ),
            Outcome::Connected => outward += 1,
            Outcome::Probed {
                called_back,
                skew,
                carries_large_packets,
            } => {
                both += 1;
                skews.push((*skew, name));
                if !called_back {
                    let message = format!(
                        "{name} cannot connect to this host at {own}; open this port in the firewalls of this host \
                         and its network, or give the daemon another --advertise-addr"
                    );
                    problem(HostCheck::Nodes, message);
                }
                if !carries_large_packets {
                    let message = format!("large packets to or from {name} are lost; {shrink}");
                    problem(HostCheck::Mtu, message);
                }
            }
        }
    }
    let reached = [
        (both, "node", "reached in both directions"),
        (outward, "host", "reached, the way back is not checked"),
    ];
    for (count, noun, how) in reached.into_iter().filter(|(count, ..)| *count > 0) {
        let message = format!("{} {how}", show::counted(count, noun));
        findings.push(finding(HostCheck::Nodes, Severity::Ok, message));
    }
    let largest = skews.into_iter().max();
    findings.extend(largest.map(|(skew, name)| judge_skew(skew, name)));
    findings
}

fn judge_skew(skew: Duration, name: &str) -> Finding {
    if skew < SKEW_WARNING {
        let message = format!("within {} s of the other nodes", SKEW_WARNING.as_secs());
        return finding(HostCheck::Clock, Severity::Ok, message);
    }
    let severity = if skew < SKEW_PROBLEM {
        Severity::Warning
    } else {
        Severity::Problem
    };
    let message = format!(
        "the clock differs by {} s from that of {name}; {} on both hosts",
        skew.as_secs(),
        clock::REMEDY
    );
    finding(HostCheck::Clock, severity, message)
}

fn judge_mtu(mtu: Option<u32>) -> Finding {
    let needed = u32::from(muster_types::network::MTU) + VXLAN_BYTES;
    let (severity, message) = match mtu {
        None => (Severity::Skipped, "no route to other hosts".to_owned()),
        Some(mtu) if mtu >= needed => (Severity::Ok, format!("{mtu} bytes")),
        Some(mtu) => (
            Severity::Warning,
            format!(
                "the MTU towards other hosts is {mtu}, which is too small for the default of networks without \
                 encryption; create those with `muster network create --opt encrypted=false --opt mtu={} NAME`",
                mtu.saturating_sub(VXLAN_BYTES)
            ),
        ),
    };
    finding(HostCheck::Mtu, severity, message)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::doctor::{arranged, shown};

    fn judged(outcomes: Vec<Outcome>) -> String {
        let contact = |(number, outcome)| Contact {
            name: format!("host{number}"),
            outcome,
            mtu: None,
        };
        let contacts: Vec<Contact> = (2..).zip(outcomes).map(contact).collect();
        shown(&arranged(judge(&contacts, "10.0.0.1:7377")))
    }

    fn probed(called_back: bool, skew_seconds: u64, carries_large_packets: bool) -> Outcome {
        Outcome::Probed {
            called_back,
            skew: Duration::from_secs(skew_seconds),
            carries_large_packets,
        }
    }

    #[test]
    fn an_older_version_is_no_problem() {
        let older = failed(&Status::unimplemented(""));
        expect![[r"
            Nodes Ok: 1 node reached in both directions
            Nodes Ok: 1 host reached, the way back is not checked
            Clock Ok: within 2 s of the other nodes
        "]]
        .assert_eq(&judged(vec![probed(true, 1, true), older]));
    }

    #[test]
    fn a_certificate_that_is_rejected_for_its_dates_is_a_problem_of_the_clock() {
        let mut rejection = Status::unauthenticated("");
        RejectionReason::CertificateDates.mark(&mut rejection);
        let findings = judged(vec![probed(true, 0, true), failed(&rejection)]);
        assert!(
            findings.contains("Clock Problem") && !findings.contains("Clock Ok"),
            "{findings}"
        );
    }

    #[test]
    fn each_direction_the_size_of_packets_and_the_clock_are_judged() {
        let outcomes = vec![
            Outcome::Unreachable("timed out".to_owned()),
            probed(false, 3, true),
            probed(true, 90, false),
        ];
        expect![[r"
            Nodes Problem: cannot connect to host2 (timed out); run `muster doctor` there, and open the port in any firewall between the hosts
            Nodes Problem: host3 cannot connect to this host at 10.0.0.1:7377; open this port in the firewalls of this host and its network, or give the daemon another --advertise-addr
            Mtu Problem: large packets to or from host4 are lost; run `sysctl -w net.ipv4.tcp_mtu_probing=1` on both hosts, and give their interfaces the MTU of the network between them
            Clock Problem: the clock differs by 90 s from that of host4; run `timedatectl set-ntp true` on both hosts
        "]]
        .assert_eq(&judged(outcomes));
    }

    #[test]
    fn a_slow_response_is_no_difference_of_clocks() {
        let of = |other| skew(10_000, Duration::from_secs(3), other).as_millis();
        assert_eq!(
            [9_000, 10_000, 12_999, 18_000].map(of),
            [1_000, 0, 0, 5_000]
        );
    }

    #[test]
    fn a_small_mtu_names_the_option_that_fits() {
        assert_eq!(judge_mtu(Some(1500)).severity(), Severity::Ok);
        let small = judge_mtu(Some(1450));
        assert!(small.severity() == Severity::Warning && small.message.contains("mtu=1400"));
    }
}
