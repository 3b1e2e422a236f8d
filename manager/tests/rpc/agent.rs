//! A simulated agent, which receives the messages of a session and is controlled by the test.

use std::collections::BTreeMap;

use muster_proto::v1::{
    self,
    agent_message::{Heartbeat, Hello, Message as Said, Reports},
    manager_message::{Message as Received, Welcome},
};
use muster_types::assignment::SESSION_PROTOCOL;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::bench::{Bench, CLUSTER, NODE, soon};

pub(crate) struct Agent {
    say: mpsc::Sender<v1::AgentMessage>,
    receive: Streaming<v1::ManagerMessage>,
    pub(crate) welcome: Welcome,
    /// The tasks that the agent knows, by id.
    pub(crate) assigned: BTreeMap<String, v1::Assignment>,
    pub(crate) ingress: BTreeMap<String, v1::IngressService>,
    pub(crate) forgotten: Vec<String>,
    /// The tasks that the complete set counts as running.
    pub(crate) running: Vec<String>,
    pub(crate) reports_acked: u64,
    pub(crate) heartbeats_acked: u64,
    /// Messages about logs, in order.
    pub(crate) log_requests: Vec<Received>,
    pub(crate) orders: v1::NodeOrders,
    reports_sent: u64,
}

pub(crate) fn hello() -> Hello {
    Hello {
        cluster_id: CLUSTER.to_string(),
        node_id: NODE.to_string(),
        description: Some(description("first")),
        protocol: SESSION_PROTOCOL,
        ..Hello::default()
    }
}

pub(crate) fn description(hostname: &str) -> v1::NodeDescription {
    v1::NodeDescription {
        hostname: hostname.to_owned(),
        os: "linux".to_owned(),
        arch: "x86_64".to_owned(),
        resources: Some(v1::Resources {
            nano_cpus: 64_000_000_000,
            memory_bytes: 1 << 40,
        }),
        engine: "sim".to_owned(),
        engine_version: "1".to_owned(),
        muster_version: "0.1.0".to_owned(),
        takes_files: true,
        devices: Default::default(),
        settings: muster_proto::SETTINGS_GENERATION,
        ..v1::NodeDescription::default()
    }
}

impl Agent {
    /// Opens a session and receives its first two messages.
    pub(crate) async fn connect(bench: &Bench) -> Self {
        Self::try_connect(bench, hello()).await.expect("a session")
    }

    pub(crate) async fn try_connect(bench: &Bench, hello: Hello) -> Result<Self, Status> {
        let (say, said) = mpsc::channel(64);
        say.send(v1::AgentMessage {
            message: Some(Said::Hello(hello)),
        })
        .await
        .expect("room");
        let session = async { bench.dispatcher().session(ReceiverStream::new(said)).await };
        let mut receive = soon("a session", session).await?.into_inner();
        let first = soon("a welcome", receive.message())
            .await?
            .and_then(|message| message.message);
        let Some(Received::Welcome(welcome)) = first else {
            panic!("a session begins with Welcome: {first:?}")
        };
        let mut agent = Self {
            say,
            receive,
            orders: welcome
                .orders
                .clone()
                .expect("a welcome says what the node should be"),
            welcome,
            assigned: BTreeMap::new(),
            ingress: BTreeMap::new(),
            forgotten: Vec::new(),
            running: Vec::new(),
            reports_acked: 0,
            heartbeats_acked: 0,
            log_requests: Vec::new(),
            reports_sent: 0,
        };
        loop {
            match agent.receive().await? {
                Received::Assignments(first) if first.complete => return Ok(agent),
                // Orders that have changed since the welcome go first.
                Received::Orders(_) => {}
                other => panic!("the whole set comes after Welcome: {other:?}"),
            }
        }
    }

    /// Receives and processes the next message.
    pub(crate) async fn receive(&mut self) -> Result<Received, Status> {
        let message = soon("a message", self.receive.message()).await?;
        let message = message
            .and_then(|message| message.message)
            .ok_or_else(|| Status::ok("the session closed"))?;
        match &message {
            Received::Welcome(_) => panic!("a second welcome"),
            Received::Monitor(_) => panic!("orders for an agent that observes nothing"),
            // This agent has no volumes, and leaves the surveys without a response.
            Received::Volumes(_) => return Box::pin(self.receive()).await,
            Received::Routes(_) => panic!("a route table in a cluster without routes"),
            Received::HeartbeatAck(ack) => self.heartbeats_acked = ack.sequence,
            Received::ReportsAck(ack) => {
                assert!(ack.sequence > self.reports_acked, "acknowledged in order");
                self.reports_acked = ack.sequence;
            }
            Received::Assignments(changes) => self.take(changes),
            Received::Orders(orders) => self.orders = orders.clone(),
            Received::OpenLog(_) | Received::CloseLog(_) | Received::LogCredit(_) => {
                self.log_requests.push(message.clone())
            }
        }
        Ok(message)
    }

    fn take(&mut self, changes: &v1::manager_message::Assignments) {
        if changes.complete {
            self.assigned.clear();
            self.running.clone_from(&changes.running);
            self.ingress.clear();
        }
        self.assigned.extend(
            changes
                .assign
                .iter()
                .map(|task| (task.task_id.clone(), task.clone())),
        );
        self.ingress.extend(
            changes
                .ingress
                .iter()
                .map(|service| (service.service_id.clone(), service.clone())),
        );
        self.assigned.retain(|id, _| !changes.forget.contains(id));
        self.ingress
            .retain(|id, _| !changes.ingress_gone.contains(id));
        self.forgotten.extend(changes.forget.iter().cloned());
    }

    pub(crate) async fn receive_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        soon(what, async {
            while !holds(self) {
                self.receive()
                    .await
                    .unwrap_or_else(|closed| panic!("{what}: {closed}"));
            }
        })
        .await;
    }

    pub(crate) async fn say(&self, message: Said) {
        self.say
            .send(v1::AgentMessage {
                message: Some(message),
            })
            .await
            .expect("the session is open");
    }

    pub(crate) async fn heartbeat(&self, sequence: u64, description: Option<v1::NodeDescription>) {
        self.say(Said::Heartbeat(Heartbeat {
            sequence,
            description,
            ..Heartbeat::default()
        }))
        .await;
    }

    /// Sends reports and waits for their commit.
    pub(crate) async fn report(&mut self, reports: Vec<v1::TaskReport>) {
        self.reports_sent += 1;
        let sequence = self.reports_sent;
        self.say(Said::Reports(Reports { sequence, reports })).await;
        self.receive_until("an acknowledgement", |agent| {
            agent.reports_acked >= sequence
        })
        .await;
    }

    /// Reports that every assignment was carried out.
    pub(crate) async fn obey(&mut self) {
        let reports: Vec<_> = self.assigned.values().map(obeyed).collect();
        self.report(reports).await;
    }

    /// Receives and obeys messages until `holds` is true.
    pub(crate) async fn obey_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        soon(what, async {
            loop {
                self.obey().await;
                if holds(self) {
                    // Assignments that arrived while the reports were on their way are obeyed too.
                    return self.obey().await;
                }
                let before = (self.assigned.clone(), self.forgotten.len());
                self.receive_until(what, |agent| {
                    (&agent.assigned, agent.forgotten.len()) != (&before.0, before.1)
                })
                .await;
            }
        })
        .await;
    }
}

pub(crate) fn obeyed(task: &v1::Assignment) -> v1::TaskReport {
    match task.desired() {
        v1::DesiredState::Ready => report(task, v1::TaskState::Ready),
        v1::DesiredState::Running => report(task, v1::TaskState::Running),
        v1::DesiredState::Shutdown => report(task, v1::TaskState::Shutdown),
        v1::DesiredState::Remove => {
            let mut report = report(task, v1::TaskState::Shutdown);
            report.status.as_mut().expect("set above").removed = true;
            report
        }
        v1::DesiredState::Unspecified => panic!("{task:?}"),
    }
}

pub(crate) fn report(task: &v1::Assignment, state: v1::TaskState) -> v1::TaskReport {
    let ran = state >= v1::TaskState::Running;
    let status = v1::TaskStatus {
        state: state.into(),
        at: 1_000,
        running_at: ran.then_some(1_000),
        message: "as instructed".to_owned(),
        container_id: Some(format!("container-of-{}", task.task_id)),
        address: ran.then(|| "10.0.0.9".to_owned()),
        ..v1::TaskStatus::default()
    };
    v1::TaskReport {
        task_id: task.task_id.clone(),
        fence: task.fence,
        status: Some(status),
    }
}
