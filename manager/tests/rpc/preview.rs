//! Dry runs: they pass the checks of the real calls, and add nothing to the log.

use muster_proto::v1::{self, TaskEffect, service_request::Request};
use muster_types::{parse, service::ServiceSpec};
use tonic::{Code, Status};

use crate::{
    bench::{Bench, NODE, replicated, soon},
    rebalance::crowded,
};

fn index(bench: &Bench) -> u64 {
    bench.handle.replica().read(|state| state.applied().index)
}

fn create(spec: &ServiceSpec) -> Request {
    Request::Create(v1::CreateServiceRequest {
        spec: Some(spec.into()),
        login: None,
    })
}

async fn preview(bench: &mut Bench, request: Request) -> Result<v1::PreviewResponse, Status> {
    let requests = vec![v1::ServiceRequest {
        request: Some(request),
    }];
    let request = v1::PreviewServicesRequest { requests };
    let response = soon("the dry run", bench.control.preview_services(request)).await;
    response.map(tonic::Response::into_inner)
}

fn effects(response: &v1::PreviewResponse) -> Vec<TaskEffect> {
    let tasks = &response.preview.as_ref().expect("a preview").tasks;
    tasks.iter().map(v1::TaskChange::effect).collect()
}

#[tokio::test]
async fn a_dry_run_adds_nothing_to_the_log() {
    let (mut bench, _agent) = crowded().await;
    let web = bench.service("web").await.expect("it exists");
    let node = bench
        .handle
        .replica()
        .read(|state| state.node(NODE).cloned());
    let before = index(&bench);

    let mut db = replicated("db", "app:1", 1);
    let mount = parse::mount("type=volume,source=data,target=/data").expect("a mount");
    db.task.container.mounts.push(mount);
    let created = preview(&mut bench, create(&db)).await.expect("a preview");
    assert_eq!(effects(&created), [TaskEffect::Start]);

    let update = Request::Update(v1::UpdateServiceRequest {
        id: web.id,
        version: web.version,
        spec: Some((&replicated("web", "app:2", 4)).into()),
        settings: muster_proto::SETTINGS_GENERATION,
        ..v1::UpdateServiceRequest::default()
    });
    let updated = preview(&mut bench, update).await.expect("a preview");
    assert_eq!(effects(&updated), [TaskEffect::Replace; 4]);
    assert_eq!(updated.specs.len(), 1);

    let drain = v1::UpdateNodeRequest {
        node: NODE.to_string(),
        version: node.expect("a member").version.0,
        availability: v1::Availability::Drain.into(),
        ..v1::UpdateNodeRequest::default()
    };
    let drained = soon("the dry run", bench.control.preview_node(drain)).await;
    let drained = drained.expect("a preview").into_inner();
    assert_eq!(effects(&drained), [TaskEffect::Move; 4]);

    assert_eq!(index(&bench), before);
}

#[tokio::test]
async fn a_dry_run_is_rejected_like_the_real_call() {
    let (mut bench, _agent) = crowded().await;
    let taken = replicated("web", "app:1", 1);
    let dry = preview(&mut bench, create(&taken))
        .await
        .expect_err("taken");
    let real = bench.create(&taken).await.expect_err("taken");
    assert_eq!((dry.code(), dry.message()), (real.code(), real.message()));

    let web = bench.service("web").await.expect("it exists");
    let rollback = Request::Rollback(v1::RollbackServiceRequest {
        id: web.id,
        version: web.version,
    });
    let rejected = preview(&mut bench, rollback).await;
    let rejected = rejected.expect_err("there is no previous spec");
    assert_eq!(rejected.code(), Code::FailedPrecondition);
}
