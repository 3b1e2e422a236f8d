//! Logins in requests to the engine, with the engine's scripted answers.

use muster_types::registry::{Login, LoginSecret, Registry, Unconfirmed};
use serde_json::{Value, json};

use super::{fake::Fake, *};
use crate::{executor::Logins, task::fixture};

/// The question marks make the two alphabets of Base64 differ.
const PASSWORD: &str = "hunter2???";

/// The cluster has no login.
#[derive(Debug)]
pub(super) struct NoLogin;

#[async_trait::async_trait]
impl Logins for NoLogin {
    async fn logins(&self) -> std::result::Result<Vec<Login>, String> {
        Ok(Vec::new())
    }
}

/// What the managers answer.
#[derive(Debug)]
struct Known(std::result::Result<Login, String>);

#[async_trait::async_trait]
impl Logins for Known {
    async fn logins(&self) -> std::result::Result<Vec<Login>, String> {
        self.0.clone().map(|login| vec![login])
    }
}

fn login(secret: LoginSecret) -> Login {
    Login {
        registry: Registry::of_image("127.0.0.1:1/app:1"),
        username: "anna".to_owned(),
        secret,
    }
}

fn password() -> Login {
    login(LoginSecret::Password(PASSWORD.to_owned()))
}

fn private_task() -> Assignment {
    let mut task = (*fixture::assignment(1)).clone();
    let container = &mut Arc::make_mut(&mut task.template).spec.container;
    (container.image, container.pin) = ("127.0.0.1:1/app:1".to_owned(), None);
    task
}

/// Returns the login that the first request to `path` had.
fn sent(fake: &Fake, path: &str) -> Value {
    let asked = fake.asked();
    let mut with_path = asked.iter().filter(|(request, _)| request.contains(path));
    with_path.next().expect("a request").1.clone()
}

#[tokio::test]
async fn pulls_and_digests_are_asked_for_with_the_login() {
    let fake = Fake::start("1.53", |_| None);
    let refusal = fake
        .docker
        .fetch(&private_task(), &Known(Ok(password())), &|_| {})
        .await
        .expect_err("the registry has no image");
    assert!(matches!(refusal, ExecutorError::Refused(_)), "{refusal:?}");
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
async fn a_refused_pull_says_how_to_log_in() {
    let denied = |_: &str| {
        Some(json!({"errorDetail": {"message": "unauthorized: authentication required"}}))
    };
    let fake = Fake::start("1.53", move |request| match request {
        "POST /images/create" => denied(request),
        _ => None,
    });
    let pull = async |logins: &dyn Logins| {
        let pulled = fake.docker.fetch(&private_task(), logins, &|_| {}).await;
        pulled.expect_err("refused")
    };
    let texts = [
        pull(&NoLogin).await,
        pull(&Known(Ok(password()))).await,
        pull(&Known(Err("no manager can be reached".to_owned()))).await,
    ];
    assert!(matches!(texts[0], ExecutorError::Refused(_)));
    assert!(
        matches!(texts[2], ExecutorError::Failed(_)),
        "another try may have the login"
    );
    let texts = texts.map(|error| error.to_string());
    expect_test::expect![[r#"
        image 127.0.0.1:1/app:1 cannot be pulled: unauthorized: authentication required; log in with `muster registry login 127.0.0.1:1`, and check the image's name
        image 127.0.0.1:1/app:1 cannot be pulled: unauthorized: authentication required; check the image's name and the rights of anna, or log in again with `muster registry login 127.0.0.1:1`
        image 127.0.0.1:1/app:1 could not be pulled: unauthorized: authentication required; the login for 127.0.0.1:1 is unknown here, because no manager can be reached"#]].assert_eq(&texts.join("\n"));
}

#[tokio::test]
async fn a_login_is_checked_by_the_engine() {
    let fake = Fake::start("1.41", |request| {
        (request == "POST /auth").then(|| json!({"IdentityToken": "eyJ0"}))
    });
    let token = fake.docker.check_login(&password()).await;
    assert_eq!(token, Ok(Some("eyJ0".to_owned())));
    let asked = fake.asked();
    let (_, body) = asked.last().expect("a request");
    assert_eq!(body["password"], PASSWORD);
    assert_eq!(body["serveraddress"], "127.0.0.1:1");

    let nobody = connect("/no/such/socket", fixture_identity());
    let unknown = nobody.check_login(&password()).await;
    assert!(
        matches!(unknown, Err(Unconfirmed::Unknown(_))),
        "{unknown:?}"
    );
}

fn fixture_identity() -> Identity {
    Identity {
        cluster_id: ClusterId::from_bits(1),
        node_id: NodeId::from_bits(1),
    }
}
