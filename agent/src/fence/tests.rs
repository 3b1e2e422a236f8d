//! The fence with its keeper, its guard and a standby's node. An ordinary file takes the place of the cgroup.

use std::{
    fs, io,
    sync::atomic::{AtomicBool, Ordering},
};

use futures_util::{FutureExt, future::BoxFuture};
use muster_proto::volume_process::{FreezerHold, thaw_unless_held};
use muster_types::{
    id::{ClusterId, NodeId, VolumeId},
    standby::{StandbySettings, StandbyStep},
    time::Timestamp,
    volume::{Claim, ExpectedContent, Marker},
};
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    stamp::{FenceStamp, FencedContainer},
    *,
};
use crate::{
    clock,
    dial::{Dial, DialNode, IdleGrace, Stream},
    executor::{Identity, sim::Sim},
    task::fixture,
    volumes::Freezes,
};

const PRIMARY: NodeId = NodeId::from_bits(1);
const ID: StandbyId = StandbyId::from_bits(7);
const TASK: TaskId = TaskId::from_bits(1);

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Boot clock of a host that follows tokio's time.
#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> Timestamp {
        Timestamp::EPOCH
    }

    fn since_boot(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The standby's node, which the primary can connect to once `is_reachable` is set.
#[derive(Debug, Default)]
struct StandbyNode {
    grants: Grants,
    is_reachable: AtomicBool,
}

fn refused() -> BoxFuture<'static, io::Result<Stream>> {
    async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed()
}

impl DialNode for StandbyNode {
    fn node(&self, _: NodeId, _: &str, _: IdleGrace) -> BoxFuture<'static, io::Result<Stream>> {
        refused()
    }
}

impl Dial for StandbyNode {
    fn manager(&self, _: &str) -> BoxFuture<'static, io::Result<Stream>> {
        refused()
    }

    fn volume(&self, _: NodeId, _: &str) -> BoxFuture<'static, io::Result<Stream>> {
        if !self.is_reachable.load(Ordering::SeqCst) {
            return refused();
        }
        let (near, mut far) = tokio::io::duplex(64);
        let grants = self.grants.clone();
        tokio::spawn(async move {
            if far.read_u128().await.ok() == Some(LEASE_GREETING) {
                grants.serve(PRIMARY, Box::new(far)).await;
            }
        });
        async move { Ok(Box::new(near) as Stream) }.boxed()
    }
}

/// The primary's host, with one task that mounts the standby's volume.
struct PrimaryHost {
    dir: TempDir,
    clock: Arc<PausedClock>,
    executor: Arc<Sim>,
    standby: Arc<StandbyNode>,
}

/// Dropping it is a crash.
struct Daemon {
    fence: Fence,
    _keeper: AbortOnDropHandle<()>,
}

fn order() -> StandbyOrder {
    let claim = Claim {
        name: "db".to_owned(),
        marker: Marker {
            id: VolumeId::from_bits(1),
            generation: 1,
        },
        content: ExpectedContent::Marked,
        storage: None,
    };
    StandbyOrder {
        id: ID,
        stack: "shop".to_owned(),
        peer: NodeId::from_bits(2),
        peer_address: "standby:7377".to_owned(),
        claims: vec![claim],
        settings: StandbySettings::default(),
        fence: Some(s(60)),
        step: StandbyStep::Rounds,
        tasks: Vec::new(),
    }
}

fn container() -> ContainerId {
    ContainerId("db".to_owned())
}

impl PrimaryHost {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            clock: Arc::new(PausedClock(Instant::now())),
            executor: Arc::new(Sim::new(Identity {
                cluster_id: ClusterId::from_bits(1),
                node_id: PRIMARY,
            })),
            standby: Arc::default(),
        }
    }

    /// Returns a host whose earlier daemon has enforced the fence, and has found the task's cgroup. The lease has
    /// just been renewed, and the standby's node cannot be reached.
    async fn fenced() -> Self {
        let mut host = Self::new();
        host.connect_standby();
        let daemon = host.start_daemon();
        assert_eq!(daemon.fence.enforce(&order()).await, Ok(true));
        drop(daemon);
        host.standby = Arc::default();
        let until = host.clock.since_boot() + s(55);
        let stamp = FenceStamp {
            boot_id: clock::boot_id(),
            expiries: BTreeMap::from([(ID, until)]),
            containers: vec![FencedContainer {
                task: TASK,
                id: container().0,
                freezer: Some(host.freezer()),
                until,
                is_stopping: false,
            }],
        };
        stamp.write(host.dir.path()).unwrap();
        fs::create_dir(host.dir.path().join("cgroup")).unwrap();
        fs::write(host.freezer(), "0").unwrap();
        host
    }

    fn freezer(&self) -> String {
        let path = self.dir.path().join("cgroup/cgroup.freeze");
        path.display().to_string()
    }

    fn is_frozen(&self) -> bool {
        fs::read_to_string(self.freezer()).unwrap() == "1"
    }

    fn connect_standby(&self) {
        self.standby.grants.offer(vec![(PRIMARY, ID)]);
        self.standby.is_reachable.store(true, Ordering::SeqCst);
    }

    fn start_daemon(&self) -> Daemon {
        let fence = Fence::new(self.clock.clone(), Grants::default());
        let files = FenceFiles::open(self.dir.path()).unwrap();
        files.restore(&fence);
        let mut assignment = fixture::assignment(TASK.bits());
        Arc::make_mut(&mut assignment).volumes = order().claims;
        let (_, orders) = watch::channel(TaskOrder {
            assignment,
            ordered_after: None,
            forget: false,
        });
        fence.note_task(orders);
        let keeper = FenceKeeper {
            fence: fence.clone(),
            files,
            executor: self.executor.clone(),
            directory: Arc::default(),
            freezes: Freezes::default(),
            dial: self.standby.clone(),
            guard: None,
        };
        Daemon {
            fence,
            _keeper: AbortOnDropHandle::new(tokio::spawn(keeper.run(CancellationToken::new()))),
        }
    }

    fn start_guard(&self) -> AbortOnDropHandle<io::Result<()>> {
        let dir = self.dir.path().to_owned();
        let executor = self.executor.clone();
        let clock = self.clock.clone();
        let guard = async move { crate::guard::run(&dir, executor, clock).await };
        AbortOnDropHandle::new(tokio::spawn(guard))
    }
}

impl Daemon {
    /// Receives an acknowledgement that has the fence in the list that `list` selects.
    async fn receive(&self, list: fn(&mut HeartbeatAck) -> &mut Vec<String>) {
        let mut ack = HeartbeatAck::default();
        list(&mut ack).push(ID.to_string());
        self.fence.acknowledge(self.fence.clock.since_boot(), &ack);
        sleep(s(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_task_freezes_at_the_expiry_and_thaws_at_the_next_grant() {
    let host = PrimaryHost::fenced().await;
    let daemon = host.start_daemon();
    sleep(s(54)).await;
    assert!(!host.is_frozen(), "a shorter cut, and a restarted daemon");
    sleep(s(2)).await;
    assert!(host.is_frozen());
    assert!(daemon.fence.frozen.borrow().contains(&TASK));
    daemon.receive(|ack| &mut ack.granted_fences).await;
    assert!(!host.is_frozen());
    assert!(daemon.fence.frozen.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_standby_alone_renews_the_lease_until_it_is_sealed() {
    let host = PrimaryHost::fenced().await;
    host.connect_standby();
    let _daemon = host.start_daemon();
    sleep(s(70)).await;
    assert!(!host.is_frozen());
    let grants = &host.standby.grants;
    // The grant is for one primary only.
    grants.offer(vec![(NodeId::from_bits(9), ID)]);
    while grants.silence(ID) < s(60) {
        sleep(Duration::from_millis(100)).await;
    }
    assert!(host.is_frozen());
}

#[tokio::test(start_paused = true)]
async fn the_guard_freezes_without_a_daemon_and_the_next_daemon_does_not_thaw() {
    let host = PrimaryHost::fenced().await;
    let guard = host.start_guard();
    sleep(s(56)).await;
    assert!(host.is_frozen());
    thaw_unless_held(&host.freezer());
    assert!(host.is_frozen(), "a daemon ends the freezes of backups");
    let daemon = host.start_daemon();
    sleep(s(1)).await;
    assert!(host.is_frozen());
    daemon.receive(|ack| &mut ack.released_fences).await;
    assert!(!host.is_frozen());
    guard.await.unwrap().unwrap();
    assert!(daemon.fence.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_round_and_the_fence_do_not_thaw_for_each_other() {
    let host = PrimaryHost::fenced().await;
    let daemon = host.start_daemon();
    let round = FreezerHold::take(&host.freezer()).unwrap();
    sleep(s(56)).await;
    round.release();
    assert!(host.is_frozen());
    let round = FreezerHold::take(&host.freezer()).unwrap();
    daemon.receive(|ack| &mut ack.granted_fences).await;
    assert!(host.is_frozen());
    round.release();
    assert!(!host.is_frozen());
}

#[tokio::test(start_paused = true)]
async fn a_former_primary_kills_its_task_and_only_then_forgets_the_fence() {
    use std::os::unix::process::ExitStatusExt;

    let host = PrimaryHost::fenced().await;
    let mut process = tokio::process::Command::new("sleep")
        .arg("infinity")
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let processes = host.dir.path().join("cgroup/cgroup.procs");
    fs::write(&processes, format!("{}\n", process.id().unwrap())).unwrap();
    let daemon = host.start_daemon();
    sleep(s(56)).await;
    daemon.receive(|ack| &mut ack.obsolete_fences).await;
    assert!(host.is_frozen());
    assert_eq!(process.try_wait().unwrap(), None);
    daemon.fence.note_stopping(TASK);
    sleep(s(1)).await;
    fs::write(&processes, "").unwrap();
    assert_eq!(process.wait().await.unwrap().signal(), Some(9));
    assert_eq!(daemon.fence.requests().len(), 1);
    daemon.fence.note_finished(TASK);
    daemon.receive(|ack| &mut ack.obsolete_fences).await;
    assert!(daemon.fence.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_task_keeps_only_those_withdrawn_claims_that_have_a_fence() {
    let host = PrimaryHost::fenced().await;
    let daemon = host.start_daemon();
    let mut new = Assignment::clone(&fixture::assignment(1));
    let mut known = new.clone();
    known.volumes = order().claims;
    let cache = Claim {
        name: "cache".to_owned(),
        ..known.volumes[0].clone()
    };
    known.volumes.push(cache);
    daemon.fence.keep_claims(&known, &mut new);
    daemon.fence.keep_claims(&known, &mut new);
    assert_eq!(new.volumes, order().claims);
}

#[tokio::test(start_paused = true)]
async fn no_task_starts_after_a_reboot_until_it_has_a_lease() {
    let host = PrimaryHost::fenced().await;
    let mut stamp = FenceStamp::read(host.dir.path()).unwrap();
    stamp.boot_id = "earlier".to_owned();
    stamp.write(host.dir.path()).unwrap();
    let daemon = host.start_daemon();
    assert!(matches!(
        daemon.fence.may_start(TASK, &container()),
        StartPermission::Denied(_)
    ));
    daemon.receive(|ack| &mut ack.granted_fences).await;
    assert_eq!(
        daemon.fence.may_start(TASK, &container()),
        StartPermission::Pending,
        "the stamp lacks the container"
    );
}

#[tokio::test(start_paused = true)]
async fn a_fence_without_a_copy_leaves_nothing_behind() {
    let host = PrimaryHost::new();
    let daemon = host.start_daemon();
    let unfenced = StandbyOrder {
        fence: None,
        ..order()
    };
    assert_eq!(daemon.fence.enforce(&unfenced).await, Ok(false));
    assert!(daemon.fence.enforce(&order()).await.is_err(), "no grant");
    assert_eq!(fs::read_dir(host.dir.path()).unwrap().count(), 0);
    host.connect_standby();
    assert_eq!(daemon.fence.enforce(&order()).await, Ok(true));
    assert_eq!(daemon.fence.enforce(&order()).await, Ok(false));
    daemon.fence.withdraw(ID);
    sleep(s(1)).await;
    drop(daemon);
    let permission = host.start_daemon().fence.may_start(TASK, &container());
    assert_eq!(permission, StartPermission::Given);
}
