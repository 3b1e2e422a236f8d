//! A minimal manager: a Dispatcher on loopback that sends what the test specifies and records what
//! it receives.

pub(crate) mod dial;
pub(crate) mod node;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::Stream;
use muster_proto::{
    metadata::LEADER_METADATA,
    v1::{
        self, NodeOrders,
        agent_message::{LogChunk, Message as FromAgent},
        dispatcher_server::{Dispatcher, DispatcherServer},
        manager_message::{Assignments, HeartbeatAck, Message, OpenLog, ReportsAck, Welcome},
    },
};
use muster_types::{
    assignment::{Assignment, IngressService, TaskReport},
    container::ContainerSpec,
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    placement::Placement,
    resources::{Limits, ResourceRequirements},
    restart::RestartPolicy,
    task::{Slot, TaskSpec, TaskStatus, Template},
    task_state::{DesiredState, TaskState},
    version::Fence,
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    task::JoinHandle,
    time::timeout,
};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

/// Limit for each wait, far longer than any wait takes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The messages and the behaviour that the test has specified.
#[derive(Clone, Debug, Default)]
struct ManagerScript {
    tasks: BTreeMap<TaskId, Assignment>,
    forgotten: Vec<TaskId>,
    /// The tasks that a complete list counts as running.
    running: Vec<TaskId>,
    log: Option<OpenLog>,
    silent: bool,
    /// Addresses of all managers.
    managers: Vec<String>,
    removed: Vec<String>,
    ingress: Vec<IngressService>,
    incarnation: u64,
    lease_ms: Option<u64>,
    grace_ms: u64,
    /// Address of the manager that leads instead of this one.
    leader: Option<String>,
    /// Content of every secret.
    secret: Vec<u8>,
    /// Counts how often all sessions were closed.
    closures: u32,
}

#[derive(Debug, Default)]
pub(crate) struct ReceivedMessages {
    hellos: u32,
    last: BTreeMap<TaskId, TaskStatus>,
    reports: Vec<TaskReport>,
    /// Number of messages that carried reports.
    messages: u64,
    pub(crate) heartbeats: u64,
    /// Number of messages with assignments that the connection has taken.
    pub(crate) sent: u64,
    described: Vec<v1::NodeDescription>,
    /// As reported last.
    pub(crate) closed_ports: Vec<v1::ClosedPort>,
    log: Vec<LogChunk>,
}

impl ReceivedMessages {
    /// Returns the error in the last status of the task.
    pub(crate) fn error(&self, task: TaskId) -> Option<String> {
        self.last.get(&task)?.error.clone()
    }

    /// Returns true if the last status of the task contains an error.
    pub(crate) fn hindered(&self, task: TaskId) -> bool {
        self.last
            .get(&task)
            .is_some_and(|status| status.error.is_some())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Manager {
    pub(crate) address: SocketAddr,
    word: watch::Sender<ManagerScript>,
    received: Arc<Mutex<ReceivedMessages>>,
    changed: watch::Sender<u64>,
    _server: Arc<Server>,
}

#[derive(Debug)]
struct Server(JoinHandle<()>);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Service {
    word: watch::Sender<ManagerScript>,
    received: Arc<Mutex<ReceivedMessages>>,
    changed: watch::Sender<u64>,
}

impl Manager {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind(muster_lab::reserve_address())
            .await
            .unwrap();
        let address = listener.local_addr().unwrap();
        let word = watch::Sender::default();
        let received = Arc::default();
        let changed = watch::Sender::default();
        let service = Service {
            word: word.clone(),
            received: Arc::clone(&received),
            changed: changed.clone(),
        };
        let server = tonic::transport::Server::builder()
            .add_service(DispatcherServer::new(service))
            .serve_with_incoming(TcpListenerStream::new(listener));
        let server = tokio::spawn(async move { server.await.unwrap() });
        Self {
            address,
            word,
            received,
            changed,
            _server: Arc::new(Server(server)),
        }
    }

    pub(crate) fn assign(&self, assignment: Assignment) {
        self.word
            .send_modify(|word| drop(word.tasks.insert(assignment.task_id, assignment)));
    }

    pub(crate) fn count_as_running(&self, task: TaskId) {
        self.word.send_modify(|word| word.running.push(task));
    }

    pub(crate) fn want(&self, task: TaskId, desired: DesiredState) {
        self.word
            .send_modify(|word| word.tasks.get_mut(&task).unwrap().desired = desired);
    }

    /// Removes the task from the list. The agent is notified at once, and later complete lists do not
    /// contain the task.
    pub(crate) fn forget(&self, task: TaskId) {
        self.word.send_modify(|word| {
            word.tasks.remove(&task);
            word.forgotten.push(task);
        });
    }

    /// Removes the task from the list without notifying the agent. Only the next complete list shows
    /// it.
    pub(crate) fn lose(&self, task: TaskId) {
        self.word.send_modify(|word| drop(word.tasks.remove(&task)));
    }

    pub(crate) fn open_log(&self, task: TaskId) {
        let open = OpenLog {
            stream: 1,
            task_id: task.to_string(),
            credit: 16,
            ..OpenLog::default()
        };
        self.word.send_modify(|word| word.log = Some(open));
    }

    /// Sets the content of every secret.
    pub(crate) fn keep_secret(&self, content: &[u8]) {
        self.word.send_modify(|word| word.secret = content.to_vec());
    }

    pub(crate) fn close_sessions(&self) {
        self.word.send_modify(|word| word.closures += 1);
    }

    pub(crate) fn list(&self, ingress: Vec<IngressService>) {
        self.word.send_modify(|word| word.ingress = ingress);
    }

    /// A silent manager neither acknowledges messages nor closes sessions.
    pub(crate) fn fall_silent(&self, silent: bool) {
        self.word.send_modify(|word| word.silent = silent);
    }

    /// Sets the managers' addresses for the next welcome. An existing session receives them at
    /// once.
    pub(crate) fn name_managers(&self, managers: &[&Manager]) {
        let managers = managers
            .iter()
            .map(|manager| manager.address.to_string())
            .collect();
        self.word.send_modify(|word| word.managers = managers);
    }

    pub(crate) fn remove_node(&self, node: NodeId) {
        self.word
            .send_modify(|word| word.removed.push(node.to_string()));
    }

    /// Sets the lease of the next welcome. The default is one second.
    pub(crate) fn grant_lease(&self, millis: u64) {
        self.word.send_modify(|word| word.lease_ms = Some(millis));
    }

    pub(crate) fn belong_to(&self, incarnation: u64) {
        self.word.send_modify(|word| word.incarnation = incarnation);
    }

    /// Redirects agents to another manager from this point on. Existing sessions close with the
    /// redirect.
    pub(crate) fn follow(&self, leader: &Manager) {
        self.word
            .send_modify(|word| word.leader = Some(leader.address.to_string()));
    }

    pub(crate) fn lead(&self) {
        self.word.send_modify(|word| word.leader = None);
    }

    pub(crate) async fn until<T>(
        &self,
        what: &str,
        find: impl Fn(&ReceivedMessages) -> Option<T>,
    ) -> T {
        let mut changed = self.changed.subscribe();
        let search = async {
            loop {
                changed.mark_unchanged();
                if let Some(found) = find(&self.received.lock().unwrap()) {
                    return found;
                }
                changed.changed().await.unwrap();
            }
        };
        match timeout(TIMEOUT, search).await {
            Ok(found) => found,
            Err(_elapsed) => panic!("waited for {what}: {:#?}", self.received.lock().unwrap()),
        }
    }

    pub(crate) async fn until_state(&self, task: TaskId, state: TaskState) -> TaskStatus {
        self.until(&state.to_string(), |received| {
            received
                .last
                .get(&task)
                .filter(|s| s.state == state)
                .cloned()
        })
        .await
    }

    pub(crate) async fn until_removed(&self, task: TaskId) -> TaskStatus {
        self.until("removal", |received| {
            received.last.get(&task).filter(|s| s.removed).cloned()
        })
        .await
    }

    pub(crate) async fn until_sessions(&self, count: u32) {
        self.until("a session", |received| {
            (received.hellos >= count).then_some(())
        })
        .await;
    }

    /// Names this grace in the welcome of later sessions.
    pub(crate) fn grant_grace(&self, millis: u64) {
        self.word.send_modify(|word| word.grace_ms = millis);
    }

    pub(crate) async fn until_more_heartbeats(&self, count: u64) {
        let before = self.received.lock().unwrap().heartbeats;
        self.until("heartbeats", |received| {
            (received.heartbeats >= before + count).then_some(())
        })
        .await;
    }

    pub(crate) async fn until_described(&self, find: impl Fn(&v1::NodeDescription) -> bool) {
        self.until("a description", |received| {
            received.described.last().filter(|d| find(d)).map(drop)
        })
        .await;
    }

    pub(crate) async fn until_log_end(&self) -> Vec<LogChunk> {
        self.until("the log's end", |received| {
            received
                .log
                .last()
                .is_some_and(|c| c.end)
                .then(|| received.log.clone())
        })
        .await
    }

    pub(crate) fn sessions(&self) -> u32 {
        self.received.lock().unwrap().hellos
    }

    pub(crate) fn reports(&self) -> usize {
        self.received.lock().unwrap().reports.len()
    }

    /// Returns the number of messages with reports. Each one is an entry in the Raft log of a
    /// manager that has nothing else to do.
    pub(crate) fn messages(&self) -> u64 {
        self.received.lock().unwrap().messages
    }

    /// Returns how often the agent reported this state of the task.
    pub(crate) fn times_reported(&self, task: TaskId, state: TaskState) -> usize {
        let received = self.received.lock().unwrap();
        received
            .reports
            .iter()
            .filter(|report| report.task_id == task && report.status.state == state)
            .count()
    }

    /// Forgets the status of all tasks, like a new manager that does not know it.
    pub(crate) fn clear(&self) {
        self.received.lock().unwrap().last.clear();
    }
}

type Outbound = Pin<Box<dyn Stream<Item = Result<v1::ManagerMessage, Status>> + Send>>;

#[tonic::async_trait]
impl Dispatcher for Service {
    type SessionStream = Outbound;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Outbound>, Status> {
        if let Some(leader) = &self.word.borrow().leader {
            return Err(not_leading(leader));
        }
        let (out, outbound) = mpsc::channel(64);
        let word = self.word.subscribe();
        let received = Arc::clone(&self.received);
        let changed = self.changed.clone();
        tokio::spawn(serve(request.into_inner(), out, word, received, changed));
        Ok(Response::new(Box::pin(ReceiverStream::new(outbound))))
    }

    async fn fetch_file(
        &self,
        _request: Request<v1::FetchFileRequest>,
    ) -> Result<Response<v1::FetchFileResponse>, Status> {
        let content = v1::FileContent {
            bytes: self.word.borrow().secret.clone(),
        };
        if content.bytes.is_empty() {
            Err(Status::not_found("there is no such secret"))
        } else {
            Ok(Response::new(v1::FetchFileResponse {
                content: Some(content),
            }))
        }
    }

    async fn fetch_login(
        &self,
        _request: Request<v1::FetchLoginRequest>,
    ) -> Result<Response<v1::FetchLoginResponse>, Status> {
        Ok(Response::new(v1::FetchLoginResponse {
            login: None,
            fallbacks: Vec::new(),
        }))
    }

    async fn fetch_cleanup(
        &self,
        _request: Request<v1::FetchCleanupRequest>,
    ) -> Result<Response<v1::FetchCleanupResponse>, Status> {
        Err(Status::unimplemented("this manager has no specs"))
    }

    async fn fetch_projects(
        &self,
        _request: Request<v1::FetchProjectsRequest>,
    ) -> Result<Response<v1::FetchProjectsResponse>, Status> {
        Err(Status::unimplemented("this manager has no specs"))
    }
}

async fn serve(
    mut inbound: Streaming<v1::AgentMessage>,
    out: mpsc::Sender<Result<v1::ManagerMessage, Status>>,
    mut word: watch::Receiver<ManagerScript>,
    received: Arc<Mutex<ReceivedMessages>>,
    changed: watch::Sender<u64>,
) {
    let said = word.borrow_and_update().clone();
    let mut ordered = orders(&said);
    let mut ack = Some(Message::Welcome(Welcome {
        has_routes: false,
        heartbeat_ms: 100,
        lease_ms: said.lease_ms.unwrap_or(1_000),
        orders: Some(ordered.clone()),
        incarnation: said.incarnation,
        handles_shutdown: false,
        grace_ms: said.grace_ms,
    }));
    let mut sent = 0;
    let mut log_open = false;
    let mut first = Some(assignments(&said, 0, true));
    loop {
        let silent = word.borrow().silent;
        for message in ack
            .take()
            .into_iter()
            .chain(first.take().filter(|_| !silent))
        {
            let has_assignments = matches!(message, Message::Assignments(_));
            let message = v1::ManagerMessage {
                message: Some(message),
            };
            if out.send(Ok(message)).await.is_err() {
                return;
            }
            received.lock().unwrap().sent += u64::from(has_assignments);
            changed.send_modify(|count| *count += 1);
        }
        if sent == 0 {
            sent = said.forgotten.len() + 1;
        }
        tokio::select! {
            message = inbound.message() => match message {
                Ok(Some(message)) => {
                    ack = receive(message, &mut received.lock().unwrap(), silent);
                    changed.send_modify(|count| *count += 1);
                }
                Ok(None) | Err(_) => return,
            },
            _ = word.changed() => {
                let now = word.borrow_and_update().clone();
                if now.closures != said.closures {
                    return;
                }
                if let Some(leader) = &now.leader {
                    // The agent may have disconnected.
                    let _ = out.send(Err(not_leading(leader))).await;
                    return;
                }
                if orders(&now) != ordered {
                    ordered = orders(&now);
                    ack = Some(Message::Orders(ordered.clone()));
                }
                first = Some(assignments(&now, sent - 1, false));
                sent = now.forgotten.len() + 1;
                if let Some(open) = now.log.filter(|_| !log_open) {
                    log_open = true;
                    ack = Some(Message::OpenLog(open));
                }
            }
        }
    }
}

fn not_leading(leader: &str) -> Status {
    let mut status = Status::unavailable("another manager leads");
    status
        .metadata_mut()
        .insert(LEADER_METADATA, leader.parse().unwrap());
    status
}

fn orders(word: &ManagerScript) -> NodeOrders {
    NodeOrders {
        role: v1::Role::Worker.into(),
        managers: word.managers.clone(),
        removed: word.removed.clone(),
        ..NodeOrders::default()
    }
}

fn assignments(word: &ManagerScript, forgotten_before: usize, complete: bool) -> Message {
    Message::Assignments(Assignments {
        complete,
        assign: word.tasks.values().map(Into::into).collect(),
        forget: word.forgotten[forgotten_before..]
            .iter()
            .map(ToString::to_string)
            .collect(),
        running: word.running.iter().map(ToString::to_string).collect(),
        ingress: word.ingress.iter().map(Into::into).collect(),
        ..Assignments::default()
    })
}

fn receive(
    message: v1::AgentMessage,
    received: &mut ReceivedMessages,
    silent: bool,
) -> Option<Message> {
    match message.message.unwrap() {
        FromAgent::Hello(hello) => {
            received.hellos += 1;
            received.described.extend(hello.description);
            received.closed_ports = hello.closed_ports;
            None
        }
        FromAgent::Heartbeat(heartbeat) => {
            received.heartbeats += 1;
            received.described.extend(heartbeat.description);
            if let Some(closed) = heartbeat.closed_ports {
                received.closed_ports = closed.ports;
            }
            (!silent).then_some(Message::HeartbeatAck(HeartbeatAck {
                sequence: heartbeat.sequence,
                ..HeartbeatAck::default()
            }))
        }
        FromAgent::Volumes(_) | FromAgent::Routes(_) => panic!("a response without a request"),
        FromAgent::Observation(_) => None,
        FromAgent::Reports(_) if silent => None,
        FromAgent::Reports(reports) => {
            received.messages += 1;
            for report in reports.reports {
                let report = TaskReport::try_from(report).unwrap();
                received.last.insert(report.task_id, report.status.clone());
                received.reports.push(report);
            }
            Some(Message::ReportsAck(ReportsAck {
                sequence: reports.sequence,
            }))
        }
        FromAgent::Log(chunk) => {
            received.log.push(chunk);
            None
        }
    }
}

pub(crate) fn task(number: u128) -> TaskId {
    TaskId::from_bits(number)
}

pub(crate) fn assignment(number: u128, env: &[&str]) -> Assignment {
    let env = env.iter().map(|entry| (*entry).to_owned()).collect();
    let spec = TaskSpec {
        has_compose_semantics: false,
        container: ContainerSpec {
            env,
            ..ContainerSpec::new("web:1")
        },
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        placement: Placement::default(),
        force_update: 0,
        on_isolation: OnIsolation::default(),
        networks: Vec::new(),
    };
    Assignment {
        task_id: task(number),
        service_id: ServiceId::from_bits(1),
        service_name: "web".to_owned(),
        slot: Slot::Number(1),
        fence: Fence(7),
        desired: DesiredState::Running,
        template: Arc::new(Template {
            spec,
            host_ports: Vec::new(),
        }),
        limits: Limits::default(),
        networks: Vec::new(),
        no_new_privileges: false,
        volumes: Vec::new(),
        awaits_volumes: false,
        awaits_writers: false,
        data_owner: None,
        has_private_ipc: false,
        skips_image_check: false,
        is_confined: false,
        awaited_ports: Default::default(),
    }
}
