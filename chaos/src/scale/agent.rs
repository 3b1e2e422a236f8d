//! An agent without containers. It joins with a token, holds a session over mutual TLS with the real agent's
//! timeouts, and reports each task as soon as it is assigned.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, bail};
use muster_ca::{Credentials, DIAL_MAX, ExpectedPeer, IdentityKeeper, NodeKey, dial_pinned};
use muster_manager::membership::JOIN_PROTOCOL;
use muster_proto::{
    join_token::JoinToken,
    v1::{
        self, DesiredState, TaskState,
        agent_message::{Heartbeat, Hello, Message as Sent, Reports},
        dispatcher_client::DispatcherClient,
        manager_message::{Assignments, Message as Received},
        membership_client::MembershipClient,
    },
};
use muster_types::{
    assignment::{MANAGER_MESSAGE_BYTES_MAX, SESSION_PROTOCOL},
    id::NodeId,
};
use tokio::{
    io::AsyncWriteExt,
    net::TcpListener,
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout, timeout_at},
};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::PORT;
use crate::lab::MANAGERS;

#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Port of the manager that has sent its assignments, or 0 without a session.
    pub manager: AtomicU16,
    pub running: AtomicU32,
    pub stopped: AtomicU32,
}

pub(super) struct Agent {
    pub counters: Arc<Counters>,
    address: Ipv4Addr,
    keeper: IdentityKeeper,
    hello: Hello,
    /// Fence and state, by id.
    tasks: BTreeMap<String, (u64, TaskState)>,
    /// Messages without an acknowledgement, which the next session repeats.
    unsettled: BTreeMap<u64, Reports>,
    sequence: u64,
}

impl Agent {
    pub(super) async fn join(number: u32, token: &JoinToken) -> Result<Self> {
        let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 1, 0, 1).to_bits() + number);
        let key = NodeKey::generate()?;
        let hostname = format!("node{number}");
        let advertise_addr = format!("{address}:7377");
        let muster_version = env!("CARGO_PKG_VERSION").to_owned();
        let probe = format!("{:032x}", rand::random::<u128>());
        let request = v1::JoinRequest {
            protocol: JOIN_PROTOCOL,
            secret: token.secret.to_string(),
            node_id: NodeId::from_bits(rand::random()).to_string(),
            public_key: key.public_der(),
            advertise_addr: advertise_addr.clone(),
            probe: probe.clone(),
            availability: v1::Availability::Active.into(),
            hostname: hostname.clone(),
            muster_version: muster_version.clone(),
            log_format: muster_core::formats::LOG_FORMAT.into(),
        };
        let listener = TcpListener::bind(&advertise_addr).await?;
        let responder = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                drop(stream.write_all(probe.as_bytes()).await);
            }
        });
        let (channel, _) = dial_pinned(&format!("{address}:{PORT}"), token.ca).await?;
        let grant = MembershipClient::new(channel)
            .join(request)
            .await?
            .into_inner();
        responder.abort();
        let description = v1::NodeDescription {
            hostname,
            muster_version,
            os: "linux".into(),
            arch: std::env::consts::ARCH.into(),
            engine: "sim".into(),
            settings: muster_proto::SETTINGS_GENERATION,
            resources: Some(v1::Resources {
                nano_cpus: 64_000_000_000,
                memory_bytes: 256 << 30,
            }),
            ..Default::default()
        };
        Ok(Self {
            counters: Arc::default(),
            address,
            keeper: IdentityKeeper::new(Credentials::from_pem(
                grant.roots_pem.concat(),
                grant.certificate_pem,
                key.key_pem(),
            )?)?,
            hello: Hello {
                cluster_id: grant.cluster_id,
                node_id: grant.node_id,
                description: Some(description),
                protocol: SESSION_PROTOCOL,
                incarnation: grant.incarnation,
                advertise_addr,
                ..Default::default()
            },
            tasks: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            sequence: 0,
        })
    }

    /// Tries the managers in turn.
    pub(super) async fn serve(mut self) {
        for port in (PORT..).take(MANAGERS).cycle() {
            // The counters show an agent that finds no manager.
            drop(self.session(port).await);
            self.counters.manager.store(0, Relaxed);
            sleep(Duration::from_millis(rand::random_range(0..50))).await;
        }
    }

    async fn session(&mut self, port: u16) -> Result<()> {
        let channel = self.keeper.channel(
            &format!("{}:{port}", self.address),
            ExpectedPeer::AnyManager,
        )?;
        let mut client =
            DispatcherClient::new(channel).max_decoding_message_size(MANAGER_MESSAGE_BYTES_MAX);
        let (out, outbound) = mpsc::unbounded_channel();
        let send = |message| {
            out.send(v1::AgentMessage {
                message: Some(message),
            })
            .context("the session is closed")
        };
        send(Sent::Hello(self.hello.clone()))?;
        let mut inbound = timeout(
            DIAL_MAX,
            client.session(UnboundedReceiverStream::new(outbound)),
        )
        .await??
        .into_inner();
        let Some(Received::Welcome(welcome)) =
            inbound.message().await?.and_then(|first| first.message)
        else {
            bail!("no welcome")
        };
        self.unsettled
            .values()
            .try_for_each(|reports| send(Sent::Reports(reports.clone())))?;
        let mut beats = interval(Duration::from_millis(welcome.heartbeat_ms));
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let silence = Duration::from_millis(welcome.lease_ms / 2);
        let mut acked = Instant::now();
        loop {
            self.sequence += 1;
            let sequence = self.sequence;
            let received = tokio::select! {
                _ = beats.tick() => {
                    send(Sent::Heartbeat(Heartbeat { sequence, ..Default::default() }))?;
                    continue;
                }
                received = timeout_at(acked + silence, inbound.message()) => received??,
            };
            match received.context("the session is closed")?.message {
                Some(Received::HeartbeatAck(_)) => acked = Instant::now(),
                Some(Received::ReportsAck(ack)) => {
                    acked = Instant::now();
                    self.unsettled.remove(&ack.sequence);
                }
                Some(Received::Assignments(assignments)) => {
                    self.counters.manager.store(port, Relaxed);
                    let reports = Reports {
                        sequence,
                        reports: self.carry_out(assignments),
                    };
                    if !reports.reports.is_empty() {
                        self.unsettled.insert(sequence, reports.clone());
                        send(Sent::Reports(reports))?;
                    }
                }
                _ => {}
            }
        }
    }

    fn carry_out(&mut self, assignments: Assignments) -> Vec<v1::TaskReport> {
        let at = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        let mut before = if assignments.complete {
            std::mem::take(&mut self.tasks)
        } else {
            BTreeMap::new()
        };
        before.extend(
            assignments
                .forget
                .iter()
                .filter_map(|id| self.tasks.remove_entry(id)),
        );
        let mut reports = Vec::new();
        let mut started = 0;
        for assignment in assignments.assign {
            let desired = assignment.desired();
            let fence = assignment.fence;
            let state = match desired {
                DesiredState::Running => TaskState::Running,
                DesiredState::Ready => TaskState::Ready,
                _ => TaskState::Shutdown,
            };
            let task_id = assignment.task_id;
            let known = self
                .tasks
                .insert(task_id.clone(), (fence, state))
                .or(before.remove(&task_id));
            let runs = state == TaskState::Running;
            let removed = desired == DesiredState::Remove;
            started += u32::from(runs && known.is_none_or(|(_, known)| known != state));
            if known != Some((fence, state)) || removed {
                let status = v1::TaskStatus {
                    state: state.into(),
                    at,
                    running_at: runs.then_some(at),
                    container_id: Some(format!("{task_id:0>64}")),
                    address: Some(self.address.to_string()),
                    removed,
                    ..Default::default()
                };
                reports.push(v1::TaskReport {
                    task_id,
                    fence,
                    status: Some(status),
                });
            }
        }
        let running = self
            .tasks
            .values()
            .filter(|(_, state)| *state == TaskState::Running)
            .count() as u32;
        let stopped = self.counters.running.swap(running, Relaxed) + started - running;
        self.counters.stopped.fetch_add(stopped, Relaxed);
        reports
    }
}
