//! Credentials in requests to the engine, with the engine's scripted responses.

use muster_types::registry::{CredentialsError, Registry, RegistryCredentials, RegistrySecret};
use serde_json::{Value, json};

use super::{fake::FakeEngine, *};
use crate::{executor::CredentialSource, task::fixture};

/// The question marks make the two alphabets of Base64 differ.
const PASSWORD: &str = "hunter2???";

/// The cluster has no credentials.
#[derive(Debug)]
pub(super) struct NoCredentials;

#[async_trait::async_trait]
impl CredentialSource for NoCredentials {
    async fn load(&self) -> std::result::Result<Vec<RegistryCredentials>, String> {
        Ok(Vec::new())
    }
}

/// The managers' response.
#[derive(Debug)]
struct FixedCredentials(std::result::Result<RegistryCredentials, String>);

#[async_trait::async_trait]
impl CredentialSource for FixedCredentials {
    async fn load(&self) -> std::result::Result<Vec<RegistryCredentials>, String> {
        self.0.clone().map(|login| vec![login])
    }
}

fn login(secret: RegistrySecret) -> RegistryCredentials {
    RegistryCredentials {
        registry: Registry::of_image("127.0.0.1:1/app:1"),
        username: "anna".to_owned(),
        secret,
    }
}

fn password() -> RegistryCredentials {
    login(RegistrySecret::Password(PASSWORD.to_owned()))
}

fn private_task() -> Assignment {
    let mut task = (*fixture::assignment(1)).clone();
    let container = &mut Arc::make_mut(&mut task.template).spec.container;
    container.image = "127.0.0.1:1/app:1".to_owned();
    container.pin = None;
    task
}

/// Returns the credentials that the first request to `path` had.
fn sent(fake: &FakeEngine, path: &str) -> Value {
    let requests = fake.requests();
    let mut with_path = requests
        .iter()
        .filter(|(request, _)| request.contains(path));
    with_path.next().expect("a request").1.clone()
}

#[tokio::test]
async fn pulls_and_digests_are_requested_with_credentials() {
    let fake = FakeEngine::start("1.53", |_| None);
    let rejection = fake
        .docker
        .fetch(&private_task(), &FixedCredentials(Ok(password())), &|_| {})
        .await
        .expect_err("the registry has no image");
    assert!(
        matches!(rejection, ExecutorError::Rejected(_)),
        "{rejection:?}"
    );
    let expected =
        json!({"username": "anna", "password": PASSWORD, "serveraddress": "127.0.0.1:1"});
    let holds = |sent: &Value| {
        let fields = expected.as_object().expect("an object");
        fields.iter().all(|(key, value)| sent[key] == *value)
    };
    let pull = sent(&fake, "/images/create");
    assert!(holds(&pull), "{pull}");

    let resolved = fake
        .docker
        .resolve("127.0.0.1:1/app:1", Some(&password()))
        .await;
    assert!(resolved.is_err(), "{resolved:?}");
    let digest = sent(&fake, "/distribution/");
    assert!(holds(&digest), "{digest}");
}

#[tokio::test]
async fn a_rejected_pull_says_how_to_log_in() {
    let denied = |_: &str| {
        Some(json!({"errorDetail": {"message": "unauthorized: authentication required"}}))
    };
    let fake = FakeEngine::start("1.53", move |request| match request {
        "POST /images/create" => denied(request),
        _ => None,
    });
    let pull = async |credentials: &dyn CredentialSource| {
        let pulled = fake
            .docker
            .fetch(&private_task(), credentials, &|_| {})
            .await;
        pulled.expect_err("rejected")
    };
    let errors = [
        pull(&NoCredentials).await,
        pull(&FixedCredentials(Ok(password()))).await,
        pull(&FixedCredentials(Err(
            "no manager can be reached".to_owned()
        )))
        .await,
    ];
    assert!(matches!(errors[0], ExecutorError::Rejected(_)));
    assert!(
        matches!(errors[2], ExecutorError::Failed(_)),
        "another try may have the credentials"
    );
    let errors = errors.map(|error| error.to_string());
    expect_test::expect![[r#"
        image 127.0.0.1:1/app:1 cannot be pulled: unauthorized: authentication required; log in with `muster registry login 127.0.0.1:1`, and check the image's name
        image 127.0.0.1:1/app:1 cannot be pulled: unauthorized: authentication required; check the image's name and the rights of anna, or log in again with `muster registry login 127.0.0.1:1`
        image 127.0.0.1:1/app:1 could not be pulled: unauthorized: authentication required; the credentials for 127.0.0.1:1 are unknown here, because no manager can be reached"#]].assert_eq(&errors.join("\n"));
}

#[tokio::test]
async fn credentials_are_checked_by_the_engine() {
    let fake = FakeEngine::start("1.41", |request| {
        (request == "POST /auth").then(|| json!({"IdentityToken": "eyJ0"}))
    });
    let token = fake.docker.check_login(&password()).await;
    assert_eq!(token, Ok(Some("eyJ0".to_owned())));
    let requests = fake.requests();
    let (_, body) = requests.last().expect("a request");
    assert_eq!(body["password"], PASSWORD);
    assert_eq!(body["serveraddress"], "127.0.0.1:1");

    let nobody = connect("/no/such/socket", fixture_identity());
    let unknown = nobody.check_login(&password()).await;
    assert!(
        matches!(unknown, Err(CredentialsError::Unknown(_))),
        "{unknown:?}"
    );
}

fn fixture_identity() -> Identity {
    Identity {
        cluster_id: ClusterId::from_bits(1),
        node_id: NodeId::from_bits(1),
    }
}
