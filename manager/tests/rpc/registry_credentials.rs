//! Registry credentials: storage, the nodes that get them, and their use for digests.

use muster_proto::v1;
use muster_types::{
    id::NodeId,
    registry::{Registry, RegistryCredentials, RegistrySecret},
};
use tonic::{Code, Status};

use crate::{
    agent::Agent,
    bench::{Bench, ONE, REGISTRYS_PASSWORD, replicated, soon},
    requests::with_request_id,
};

const IMAGE: &str = "private.example/app:1";

fn login(image: &str, password: &str) -> v1::StoreLoginRequest {
    let login = RegistryCredentials {
        registry: Registry::of_image(image),
        username: "anna".to_owned(),
        secret: RegistrySecret::Password(password.to_owned()),
    };
    v1::StoreLoginRequest {
        login: Some((&login).into()),
    }
}

async fn listed(bench: &mut Bench) -> Vec<String> {
    let response = soon("list", bench.control.list_logins(v1::ListLoginsRequest {})).await;
    let logins = response.expect("listed").into_inner().logins;
    logins.into_iter().map(|login| login.registry).collect()
}

#[tokio::test]
async fn credentials_are_stored_once_the_registry_accepts_them() {
    let mut bench = Bench::start().await;
    let rejected = soon("store", bench.control.store_login(login(IMAGE, "wrong"))).await;
    let rejected = rejected.expect_err("the registry rejects it");
    assert_eq!(rejected.code(), Code::PermissionDenied);
    assert!(
        rejected
            .message()
            .starts_with("private.example rejects the credentials"),
        "{rejected}"
    );
    for _repetition in 0..2 {
        let request = with_request_id(1, login(IMAGE, REGISTRYS_PASSWORD));
        let stored = soon("store", bench.control.store_login(request)).await;
        assert_eq!(stored.expect("stored").into_inner().warnings.len(), 0);
    }
    assert_eq!(listed(&mut bench).await, ["private.example"]);
    let silent = login("silent.example/app", "any");
    let stored = soon("store", bench.control.store_login(silent)).await;
    let warnings = stored.expect("stored").into_inner().warnings;
    assert!(warnings[0].contains("not checked"), "{warnings:?}");

    let remove = |id| {
        let registry = "private.example".to_owned();
        with_request_id(id, v1::RemoveLoginRequest { registry })
    };
    for _repetition in 0..2 {
        let removed = soon("remove", bench.control.remove_login(remove(2))).await;
        removed.expect("removed once");
    }
    let again = soon("remove", bench.control.remove_login(remove(3))).await;
    assert_eq!(again.expect_err("it is gone").code(), Code::NotFound);
    assert_eq!(listed(&mut bench).await, ["silent.example"]);
    bench.stop().await;
}

#[tokio::test]
async fn only_the_node_of_a_task_gets_the_credentials_for_its_image() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    bench.host.push(IMAGE, ONE);
    let created = bench.create(&replicated("web", IMAGE, 1)).await;
    let warnings = created.expect("created").warnings;
    assert!(
        warnings[0].contains("log in with `muster registry login private.example`"),
        "{warnings:?}"
    );
    let is_assigned = |agent: &Agent| !agent.assigned.is_empty();
    agent.receive_until("an assignment", is_assigned).await;
    let task = agent.assigned.keys().next().expect("a task").clone();
    let dispatcher = bench.dispatcher();
    let fetch = |task_id: &str| {
        let mut dispatcher = dispatcher.clone();
        let task_id = task_id.to_owned();
        async move {
            let request = v1::FetchLoginRequest { task_id };
            let response = soon("fetch", dispatcher.fetch_login(request)).await?;
            Ok::<_, Status>(response.into_inner().login)
        }
    };
    assert_eq!(fetch(&task).await.expect("a response"), None);

    let elsewhere = login("silent.example/app", "any");
    let mut control = bench.control.clone();
    for request in [login(IMAGE, REGISTRYS_PASSWORD), elsewhere] {
        let stored = soon("store", control.store_login(request)).await;
        stored.expect("stored");
    }
    let fetched = fetch(&task).await.expect("a response");
    assert_eq!(fetched, login(IMAGE, REGISTRYS_PASSWORD).login);
    let other = NodeId::from_bits(9).to_string();
    let rejected = fetch(&other).await.expect_err("no such task");
    assert_eq!(rejected.code(), Code::NotFound);

    // The digest is looked up with the credentials.
    let updated = bench.update(&replicated("web", IMAGE, 1), true).await;
    assert_eq!(updated.expect("updated").warnings, [""; 0]);
    let service = bench.service("web").await.expect("the service");
    let container = service.spec.unwrap().task.unwrap().container.unwrap();
    assert!(container.pin.is_some());
    bench.remove("web").await.expect("removed");
    soon("the end of the right", async {
        while fetch(&task).await.is_ok() {}
    })
    .await;
    bench.stop().await;
}

#[tokio::test]
async fn services_of_one_registry_keep_their_own_credentials() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    bench.host.push(IMAGE, ONE);
    let of_user = |username: &str| {
        let login = login(IMAGE, REGISTRYS_PASSWORD).login.expect("credentials");
        Some(v1::Login {
            username: username.to_owned(),
            ..login
        })
    };
    for (user, warnings) in [("first", 0), ("fallback", 1)] {
        let stored = soon(
            "store",
            bench.control.store_login(v1::StoreLoginRequest {
                login: of_user(user),
            }),
        )
        .await;
        assert_eq!(
            stored.expect("stored").into_inner().warnings.len(),
            warnings,
            "it replaces another user"
        );
    }
    for name in ["shop", "blog"] {
        let request = v1::CreateServiceRequest {
            spec: Some((&replicated(name, IMAGE, 1)).into()),
            login: of_user(name),
        };
        soon("create", bench.control.create_service(request))
            .await
            .expect("created");
    }
    // An update without credentials keeps them.
    let mut labelled = replicated("shop", IMAGE, 1);
    labelled.labels.insert("team".to_owned(), "a".to_owned());
    bench.update(&labelled, false).await.expect("updated");
    agent
        .receive_until("both assignments", |agent| agent.assigned.len() == 2)
        .await;
    let mut users = Vec::new();
    for task_id in agent.assigned.keys().cloned() {
        let fetched = soon(
            "fetch",
            bench
                .dispatcher()
                .fetch_login(v1::FetchLoginRequest { task_id }),
        )
        .await;
        let fetched = fetched.expect("credentials").into_inner();
        users.push(
            fetched
                .login
                .into_iter()
                .chain(fetched.fallbacks)
                .map(|login| login.username)
                .collect::<Vec<_>>(),
        );
    }
    users.sort();
    assert_eq!(users, [["blog", "fallback"], ["shop", "fallback"]]);
    bench.stop().await;
}
