//! Standby copies between two simulated nodes, whose rounds succeed at once.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1::{
    self,
    agent_message::{Heartbeat, Hello, Message as Sent, Reports},
    deploy_stack_request::Target,
    manager_message::Message as Received,
    volume_request::Request as VolumeRequest,
};
use muster_types::{
    id::NodeId,
    parse,
    standby::{self, CopyReport, SenderReport, StandbyOrders, StandbyReport, StandbyStep},
};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{interval, sleep},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use crate::{
    agent::{description, hello, obeyed},
    bench::{Bench, CALLER, NODE, replicated, soon},
};

const SECOND: NodeId = NodeId::from_bits(7);
const VOLUME: &str = "shop_data";
const AGE: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// The disk of a simulated node. It never completes a job, so only a last round can complete a move.
#[derive(Default)]
struct Disk {
    markers: BTreeMap<String, Option<v1::VolumeMarker>>,
    has_standby: bool,
}

impl Disk {
    fn claim(&mut self, claims: &[v1::VolumeClaim]) {
        for claim in claims {
            self.markers
                .insert(claim.name.clone(), claim.marker.clone());
        }
    }

    fn respond(&mut self, request: v1::VolumeRequest) -> v1::VolumeResponse {
        let mut response = v1::VolumeResponse {
            sequence: request.sequence,
            ..v1::VolumeResponse::default()
        };
        if let Some(VolumeRequest::Survey(survey)) = &request.request {
            self.claim(&survey.claims);
            for (name, marker) in &self.markers {
                response.volumes.push(v1::NodeVolume {
                    name: name.clone(),
                    marker: marker.clone(),
                    ..v1::NodeVolume::default()
                });
            }
        }
        if let Some(VolumeRequest::Standby(json)) = &request.request {
            let orders: StandbyOrders = serde_json::from_slice(json).expect("orders");
            self.has_standby = !orders.sends.is_empty() || !orders.receives.is_empty();
            response.standby = serde_json::to_vec(&report(&orders)).expect("JSON");
        }
        response.has_standby = self.has_standby;
        response
    }
}

fn report(orders: &StandbyOrders) -> StandbyReport {
    let mut report = StandbyReport::default();
    for order in &orders.sends {
        let mut sender = SenderReport {
            age: Some(AGE),
            is_caught_up: true,
            ..SenderReport::default()
        };
        if let StandbyStep::LastRound(version) = order.step {
            sender.last_round = Some(version);
        }
        report.sends.insert(order.id, sender);
    }
    for order in &orders.receives {
        let mut copy = CopyReport {
            age: Some(AGE),
            silence: AGE / 2,
            is_ready: true,
            ..CopyReport::default()
        };
        match order.step {
            StandbyStep::Rounds => {}
            StandbyStep::LastRound(version) => copy.last_round = Some(version),
            StandbyStep::Seal(version) => copy.sealed = Some(version),
        }
        report.copies.insert(order.id, copy);
    }
    report
}

/// Starts a node that sends heartbeats and carries out all orders, until the returned task is aborted.
async fn start_node(bench: &Bench, node: NodeId, name: &str) -> JoinHandle<()> {
    let (sender, sent) = mpsc::channel(64);
    let greeting = Sent::Hello(Hello {
        node_id: node.to_string(),
        description: Some(description(name)),
        reports_volumes: true,
        ..hello()
    });
    let message = |message| v1::AgentMessage {
        message: Some(message),
    };
    sender.send(message(greeting)).await.expect("room");
    let mut request = Request::new(ReceiverStream::new(sent));
    let caller = node.to_string().parse().expect("ASCII");
    request.metadata_mut().insert(CALLER, caller);
    let session = soon("a session", bench.dispatcher().session(request)).await;
    let mut inbound = session.expect("a session").into_inner();
    tokio::spawn(async move {
        let mut disk = Disk::default();
        let mut heartbeats = interval(POLL);
        for sequence in 1.. {
            let reply = tokio::select! {
                _ = heartbeats.tick() => Sent::Heartbeat(Heartbeat { sequence, ..Heartbeat::default() }),
                received = inbound.message() => match received {
                    Ok(Some(received)) => match reply(&mut disk, received, sequence) {
                        Some(reply) => reply,
                        None => continue,
                    },
                    Ok(None) | Err(_) => return,
                },
            };
            if sender.send(message(reply)).await.is_err() {
                return;
            }
        }
    })
}

fn reply(disk: &mut Disk, received: v1::ManagerMessage, sequence: u64) -> Option<Sent> {
    match received.message? {
        Received::Volumes(request) => Some(Sent::Volumes(disk.respond(request))),
        Received::Assignments(changes) if !changes.assign.is_empty() => {
            for task in &changes.assign {
                if task.desired() == v1::DesiredState::Running {
                    disk.claim(&task.volumes);
                }
            }
            let reports = changes.assign.iter().map(obeyed).collect();
            Some(Sent::Reports(Reports { sequence, reports }))
        }
        _ => None,
    }
}

async fn volume_when(bench: &Bench, what: &str, holds: impl Fn(&v1::Volume) -> bool) -> v1::Volume {
    soon(what, async {
        loop {
            let request = v1::ListClusterVolumesRequest::default();
            let listed = bench.volumes().list_volumes(request).await;
            let mut volumes = listed.expect("a list").into_inner().volumes;
            if let Some(volume) = volumes.pop().filter(&holds) {
                return volume;
            }
            sleep(POLL).await;
        }
    })
    .await
}

fn has_copy_on(volume: &v1::Volume, node: &str) -> bool {
    let standby = volume.standby.as_ref();
    standby.is_some_and(|standby| standby.node_name == node && standby.age_ms.is_some())
}

/// Returns a cluster whose first node has a volume, with a copy on the second, and the task of that first node.
async fn protected_stack() -> (Bench, JoinHandle<()>) {
    let mut bench = Bench::start().await;
    let cluster = bench.control.get_cluster(v1::GetClusterRequest {}).await;
    let cluster = cluster.expect("a cluster").into_inner();
    let update = v1::UpdateClusterRequest {
        version: cluster.version,
        spec: cluster.spec.map(|spec| v1::ClusterSpec {
            lease_ms: 5_000,
            ..spec
        }),
    };
    let updated = bench.control.update_cluster(update).await;
    updated.expect("a shorter lease");
    let first = start_node(&bench, NODE, "first").await;

    let mut service = replicated("shop_db", "app:1", 1);
    let mount = parse::mount(&format!("source={VOLUME},target=/data"));
    service.task.container.mounts.push(mount.expect("valid"));
    service
        .labels
        .insert(standby::LABEL.to_owned(), "true".to_owned());
    let spec = v1::StackSpec {
        services: vec![v1::StackService {
            spec: Some((&service).into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = v1::DeployStackRequest {
        stack: "shop".to_owned(),
        target: Some(Target::Spec(spec)),
        restore_secrets: false,
    };
    let deployed = bench.stacks().deploy_stack(request).await;
    deployed.expect("a deployment");
    volume_when(&bench, "a task", |volume| volume.is_mounted).await;

    bench.join(SECOND, "10.0.0.7:7377").await;
    // It exits when the manager closes its session.
    drop(start_node(&bench, SECOND, "second").await);
    volume_when(&bench, "a copy", |volume| has_copy_on(volume, "second")).await;
    (bench, first)
}

async fn promote(bench: &Bench, standby_id: &str, is_host_off: bool) -> Result<(), Status> {
    let request = v1::PromoteVolumeRequest {
        name: VOLUME.to_owned(),
        standby_id: standby_id.to_owned(),
        is_host_off,
    };
    bench.volumes().promote_volume(request).await.map(drop)
}

#[tokio::test]
async fn a_move_to_the_standby_needs_no_job_and_the_source_gets_the_next_copy() {
    let (bench, _first) = protected_stack().await;
    let request = v1::MoveVolumeRequest {
        name: VOLUME.to_owned(),
        node: "second".to_owned(),
        bytes_per_second: 0,
    };
    bench.volumes().move_volume(request).await.expect("a move");
    let moved = volume_when(&bench, "the copy", |volume| has_copy_on(volume, "first")).await;
    assert_eq!(moved.node_name, "second");
    assert_eq!(moved.lost_period, None);
    bench.stop().await;
}

#[tokio::test]
async fn a_copy_without_a_fence_is_promoted_only_if_the_host_is_down_and_confirmed_off() {
    let (bench, first) = protected_stack().await;
    let rejection = |result: Result<(), Status>| result.expect_err("a rejection").code();
    let while_up = promote(&bench, "", true).await;
    assert_eq!(rejection(while_up), Code::FailedPrecondition);

    first.abort();
    let can_promote = |volume: &v1::Volume| volume.standby.iter().any(|copy| copy.can_promote);
    let lost = volume_when(&bench, "the loss of the node", can_promote).await;
    let standby = lost.standby.expect("awaited");
    assert_eq!(standby.fence_remaining_ms, None);
    let unconfirmed = promote(&bench, &standby.id, false).await;
    assert_eq!(rejection(unconfirmed), Code::FailedPrecondition);
    let of_other_copy = promote(&bench, &SECOND.to_string(), true).await;
    assert_eq!(rejection(of_other_copy), Code::FailedPrecondition);

    let confirmed = promote(&bench, &standby.id, true).await;
    confirmed.expect("a promotion");
    let promoted = volume_when(&bench, "the promotion", |volume| {
        volume.node_name == "second"
    })
    .await;
    assert!(promoted.generation > lost.generation);
    assert_eq!(promoted.lost_period.expect("a loss").node_name, "first");
    bench.stop().await;
}
