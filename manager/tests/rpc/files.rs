//! Secrets and configs: who gets their content, and their revisions in services.

use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileMount, FileSpec},
    id::NodeId,
    service::ServiceSpec,
};
use tonic::Code;

use crate::{
    agent::Agent,
    bench::{Bench, replicated, soon},
    requests::with_request_id,
};

const VALUE: &[u8] = b"correct horse battery staple";

pub(crate) fn creation(kind: FileKind, name: &str, content: &[u8]) -> v1::CreateFileRequest {
    let spec = FileSpec {
        has_placeholders: false,
        kind,
        name: name.to_owned(),
        labels: Default::default(),
    };
    v1::CreateFileRequest {
        spec: Some((&spec).into()),
        content: Some(v1::FileContent {
            bytes: content.to_vec(),
        }),
    }
}

fn web(secret: &str) -> ServiceSpec {
    let mut spec = replicated("web", "app:1", 1);
    let mount = FileMount::new(FileKind::Secret, secret);
    spec.task.container.files.push(mount);
    // A rollback brings back content that an update has replaced.
    spec.labels
        .insert("muster.accept".to_owned(), "old-secret".to_owned());
    spec
}

async fn shown(bench: &mut Bench, kind: v1::FileKind, file: &str) -> v1::GetFileResponse {
    let request = v1::GetFileRequest {
        kind: kind.into(),
        file: file.to_owned(),
    };
    let response = soon("get", bench.control.get_file(request)).await;
    response.expect("it is there").into_inner()
}

async fn update(bench: &mut Bench, id: u128, content: &[u8]) -> v1::UpdateFileResponse {
    let known = shown(bench, v1::FileKind::Secret, "db").await;
    let request = v1::UpdateFileRequest {
        kind: v1::FileKind::Secret.into(),
        file: "db".to_owned(),
        version: known.file.expect("the secret").version,
        content: Some(v1::FileContent {
            bytes: content.to_vec(),
        }),
        ..v1::UpdateFileRequest::default()
    };
    let response = soon(
        "update",
        bench.control.update_file(with_request_id(id, request)),
    )
    .await;
    response.expect("updated").into_inner()
}

/// Returns the revision of its secret that the service uses.
async fn revision(bench: &mut Bench) -> u64 {
    let service = bench.service("web").await.expect("the service");
    let container = service.spec.unwrap().task.unwrap().container.unwrap();
    container.files[0].pin.clone().expect("a pin").revision
}

#[tokio::test]
async fn only_configs_are_shown() {
    let mut bench = Bench::start().await;
    for (id, kind) in [(1, FileKind::Secret), (2, FileKind::Config)] {
        for _repetition in 0..2 {
            let request = with_request_id(id, creation(kind, "db", VALUE));
            let created = soon("create", bench.control.create_file(request)).await;
            created.expect("created once");
        }
    }
    let secret = shown(&mut bench, v1::FileKind::Secret, "db").await;
    assert_eq!(secret.content, None);
    let config = shown(&mut bench, v1::FileKind::Config, "db").await;
    assert_eq!(config.content.expect("the content").bytes, VALUE);

    let large = vec![0; FileKind::Config.bytes_max()];
    let request = creation(FileKind::Config, "large", &large);
    soon("create", bench.control.create_file(request))
        .await
        .expect("the largest config fits into the log");
    let mut rejected = async |request| {
        let rejected = soon("create", bench.control.create_file(request)).await;
        rejected.expect_err("it breaks a rule").code()
    };
    let taken = creation(FileKind::Secret, "db", VALUE);
    assert_eq!(rejected(taken).await, Code::AlreadyExists);
    let empty = creation(FileKind::Secret, "empty", b"");
    assert_eq!(rejected(empty).await, Code::InvalidArgument);
    let too_large = creation(FileKind::Secret, "large", &large);
    assert_eq!(rejected(too_large).await, Code::InvalidArgument);
    bench.stop().await;
}

#[tokio::test]
async fn only_the_node_of_a_task_gets_its_secrets() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let missing = bench.create(&web("db")).await.expect_err("no secret yet");
    assert_eq!(missing.code(), Code::NotFound);
    let request = creation(FileKind::Secret, "db", VALUE);
    let created = soon("create", bench.control.create_file(request)).await;
    created.expect("created");
    // The node describes that it takes files with the first heartbeat after that.
    agent.heartbeat(1, None).await;
    bench.create(&web("db")).await.expect("created");
    let is_assigned = |agent: &Agent| !agent.assigned.is_empty();
    agent.receive_until("an assignment", is_assigned).await;
    let task = agent.assigned.values().next().expect("a task").clone();
    let container = task.spec.unwrap().container.unwrap();
    let pin = container.files[0].pin.clone().expect("a pin");
    let fetch = |task_id: &str, pin: &v1::FilePin| {
        let request = v1::FetchFileRequest {
            task_id: task_id.to_owned(),
            pin: Some(pin.clone()),
        };
        let mut dispatcher = bench.dispatcher();
        async move {
            let response = soon("fetch", dispatcher.fetch_file(request)).await;
            response.map(|response| response.into_inner().content.expect("content").bytes)
        }
    };
    assert_eq!(fetch(&task.task_id, &pin).await.expect("fetched"), VALUE);
    let other = NodeId::from_bits(9).to_string();
    assert_eq!(
        fetch(&other, &pin).await.unwrap_err().code(),
        Code::NotFound
    );
    let later = v1::FilePin { revision: 2, ..pin };
    let rejected = fetch(&task.task_id, &later).await.unwrap_err();
    assert_eq!(rejected.code(), Code::NotFound);
    bench.stop().await;
}

#[tokio::test]
async fn an_update_moves_services_and_a_rollback_restores_the_secret() {
    let mut bench = Bench::start().await;
    let request = creation(FileKind::Secret, "db", VALUE);
    let created = soon("create", bench.control.create_file(request)).await;
    created.expect("created");
    bench.create(&web("db")).await.expect("created");
    assert_eq!(revision(&mut bench).await, 1);
    for _repetition in 0..2 {
        let updated = update(&mut bench, 5, b"another").await;
        assert_eq!((updated.revision, updated.services.len()), (2, 1));
    }
    assert_eq!(revision(&mut bench).await, 2);

    let service = bench.service("web").await.expect("the service");
    let request = v1::RollbackServiceRequest {
        id: service.id.clone(),
        version: service.version,
    };
    let back = soon("rollback", bench.control.rollback_service(request)).await;
    back.expect("rolled back");
    assert_eq!(revision(&mut bench).await, 1);
    // The same content again makes no revision, and takes the service along.
    assert_eq!(update(&mut bench, 6, b"another").await.revision, 2);
    assert_eq!(revision(&mut bench).await, 2);

    bench.stop().await;
}
