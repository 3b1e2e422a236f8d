//! A request that is repeated under its id is carried out once and gets the first response again.

use muster_proto::{metadata::REQUEST_ID_METADATA, v1};
use muster_types::id::RequestId;
use tonic::{Code, Request};

use crate::bench::{Bench, replicated, soon};

pub(crate) fn with_request_id<T>(id: u128, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let id = RequestId::from_bits(id).to_string();
    request
        .metadata_mut()
        .insert(REQUEST_ID_METADATA, id.parse().expect("ASCII"));
    request
}

fn creation(name: &str) -> v1::CreateServiceRequest {
    v1::CreateServiceRequest {
        spec: Some((&replicated(name, "app:1", 1)).into()),
        login: None,
    }
}

#[tokio::test]
async fn a_service_is_created_once() {
    let mut bench = Bench::start().await;
    let mut create = async |request| {
        soon("create", bench.control.create_service(request))
            .await
            .map(|response| response.into_inner().id)
    };
    let first = create(with_request_id(1, creation("web")))
        .await
        .expect("created");
    assert_eq!(
        create(with_request_id(1, creation("web")))
            .await
            .expect("the first response"),
        first
    );
    let other = create(with_request_id(2, creation("web")))
        .await
        .expect_err("the name is taken");
    assert_eq!(other.code(), Code::AlreadyExists);
    let nameless = create(Request::new(creation("web")))
        .await
        .expect_err("the name is taken");
    assert_eq!(nameless.code(), Code::AlreadyExists);
    let mut malformed = Request::new(creation("api"));
    malformed
        .metadata_mut()
        .insert(REQUEST_ID_METADATA, "x".parse().expect("ASCII"));
    assert_eq!(
        create(malformed).await.expect_err("no id").code(),
        Code::InvalidArgument
    );
    let services = soon(
        "list",
        bench.control.list_services(v1::ListServicesRequest {}),
    )
    .await
    .expect("listed");
    assert_eq!(services.into_inner().services.len(), 1);
    bench.stop().await;
}

#[tokio::test]
async fn the_same_request_sent_twice_at_once_creates_one_service() {
    let bench = Bench::start().await;
    let mut one = bench.control.clone();
    let mut other = bench.control.clone();
    let both = async {
        tokio::join!(
            one.create_service(with_request_id(1, creation("web"))),
            other.create_service(with_request_id(1, creation("web")))
        )
    };
    let (one, other) = soon("both", both).await;
    assert_eq!(
        one.expect("created").into_inner().id,
        other.expect("the same").into_inner().id
    );
    assert_eq!(
        bench
            .handle
            .replica()
            .read(|state| state.services().count()),
        1
    );
    bench.stop().await;
}

#[tokio::test]
async fn changes_are_made_once_and_get_the_same_response() {
    let mut bench = Bench::start().await;
    bench
        .create(&replicated("web", "app:1", 1))
        .await
        .expect("created");
    let current = bench.service("web").await.expect("there");
    let update = v1::UpdateServiceRequest {
        id: current.id.clone(),
        version: current.version,
        spec: Some((&replicated("web", "app:2", 1)).into()),
        resolve_image: false,
        names_files: true,
        settings: muster_proto::SETTINGS_GENERATION,
        login: None,
    };
    let mut versions = Vec::new();
    for _ in 0..2 {
        let response = soon(
            "update",
            bench
                .control
                .update_service(with_request_id(3, update.clone())),
        )
        .await
        .expect("updated");
        versions.push(response.into_inner().version);
    }
    assert_eq!(versions[0], versions[1]);
    let overtaken = soon(
        "update",
        bench.control.update_service(with_request_id(4, update)),
    )
    .await
    .expect_err("overtaken");
    assert_eq!(overtaken.code(), Code::Aborted);

    let rollback = v1::RollbackServiceRequest {
        id: current.id.clone(),
        version: bench.service("web").await.expect("there").version,
    };
    for _ in 0..2 {
        soon(
            "roll back",
            bench
                .control
                .rollback_service(with_request_id(5, rollback.clone())),
        )
        .await
        .expect("rolled back");
    }
    let removal = v1::RemoveServiceRequest {
        id: "web".to_owned(),
    };
    for _ in 0..2 {
        soon(
            "remove",
            bench
                .control
                .remove_service(with_request_id(6, removal.clone())),
        )
        .await
        .expect("removed");
    }
    let gone = soon(
        "remove",
        bench.control.remove_service(with_request_id(7, removal)),
    )
    .await
    .expect_err("gone");
    assert_eq!(gone.code(), Code::NotFound);
    bench.stop().await;
}
