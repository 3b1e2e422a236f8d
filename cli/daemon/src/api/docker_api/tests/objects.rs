//! Tests of networks, secrets and configs through Docker's API, against a daemon that simulates its
//! containers.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;
use muster_proto::v1::{self, control_client::ControlClient, local_client::LocalClient};
use muster_types::{
    file::{FileKind, FileMount},
    service::ServiceSpec,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, UnixStream},
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{Settings, serve, transport::socket::channel};

/// Much longer than a daemon needs to start.
const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) struct Daemon {
    dir: TempDir,
    running: AbortOnDropHandle<anyhow::Result<()>>,
}

impl Daemon {
    /// Starts a daemon with a cluster of its own.
    async fn start() -> Self {
        let daemon = Self::alone().await;
        let mut local = LocalClient::new(channel(&daemon.socket("socket")));
        local.init(v1::InitRequest::default()).await.unwrap();
        daemon
    }

    /// Starts a daemon that is in no cluster.
    pub(crate) async fn alone() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [a, b, c] = rand::random();
        let place = SocketAddr::from(([127, a, b, c | 1], 7377));
        let settings = Settings {
            // Only an empty directory can become a data directory.
            data_dir: dir.path().join("data"),
            listen_addr: place.into(),
            docker_api_socket: Some(dir.path().join("docker.sock")),
            election_timeout: "2s".parse().unwrap(),
            ..Settings::for_tests(dir.path(), &place.to_string())
        };
        let mut daemon = Self {
            dir,
            running: AbortOnDropHandle::new(tokio::spawn(serve(settings))),
        };
        let socket = daemon.socket("docker.sock");
        let is_there = async {
            while UnixStream::connect(&socket).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            started = timeout(DEADLINE, is_there) => started.expect("the daemon starts"),
            exited = &mut daemon.running => panic!("the daemon exited: {exited:?}"),
        }
        daemon
    }

    fn socket(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn control(&self) -> ControlClient<tonic::transport::Channel> {
        ControlClient::new(channel(&self.socket("socket")))
    }

    /// Returns the status and the body, which is null if it is empty.
    pub(crate) async fn call(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let response = self.send(method, path, body).await;
        let value = if response.body().is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(response.body()).unwrap()
        };
        (response.status().as_u16(), value)
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: Value) -> Response<Bytes> {
        let stream = UnixStream::connect(self.socket("docker.sock"))
            .await
            .unwrap();
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::<Bytes>::from(body))
            .unwrap();
        let response = timeout(DEADLINE, sender.send_request(request))
            .await
            .unwrap()
            .unwrap();
        let (head, body) = response.into_parts();
        Response::from_parts(head, body.collect().await.unwrap().to_bytes())
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        self.call("GET", path, Value::Null).await
    }

    /// Creates an object and returns its id.
    async fn create(&self, path: &str, body: Value) -> String {
        let (status, created) = self.call("POST", path, body).await;
        assert_eq!(status, 201, "{created}");
        let id = created.get("ID").or_else(|| created.get("Id"));
        id.and_then(Value::as_str).expect("an id").to_owned()
    }
}

/// Returns the values of a field in a list.
fn field<'a>(list: &'a Value, pointer: &str) -> Vec<&'a str> {
    let list = list.as_array().expect("a list").iter();
    list.map(|one| {
        one.pointer(pointer)
            .and_then(Value::as_str)
            .expect("a string")
    })
    .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_and_configs_are_kept_until_nobody_uses_them() {
    let daemon = Daemon::start().await;
    for kind in ["secrets", "configs"] {
        let spec = json!({"Name": "site", "Labels": {"team": "shop"}, "Data": "bGlzdGVuIDgwOwo="});
        let create = format!("/{kind}/create");
        let id = daemon.create(&create, spec.clone()).await;
        let other = json!({"Name": "other", "Data": "YQ=="});
        daemon.create(&create, other).await;
        assert_eq!(daemon.call("POST", &create, spec).await.0, 409);

        let (_, found) = daemon.get(&format!("/v1.41/{kind}/site")).await;
        assert_eq!(found["ID"], id);
        let is_config = kind == "configs";
        assert_eq!(found["Spec"].get("Data").is_some(), is_config);
        for (filters, count) in [
            ("", 2),
            (r#"{"name":["si"]}"#, 1),
            (r#"{"label":{"team=shop":true}}"#, 1),
            (r#"{"id":["-"]}"#, 0),
        ] {
            let filters = filters
                .replace('"', "%22")
                .replace('{', "%7B")
                .replace('}', "%7D");
            let (_, list) = daemon.get(&format!("/{kind}?filters={filters}")).await;
            assert_eq!(list.as_array().map(Vec::len), Some(count), "{filters}");
        }

        let update = |version: &Value| format!("/{kind}/{id}/update?version={version}");
        let version = &found["Version"]["Index"];
        let mut spec = found["Spec"].clone();
        spec["Labels"] = json!({"team": "bank"});
        let changed = daemon.call("POST", &update(version), spec.clone()).await;
        assert_eq!(changed, (200, Value::Null));
        let (status, rejected) = daemon.call("POST", &update(version), spec.clone()).await;
        let said = rejected["message"].as_str().unwrap();
        assert!(
            status == 500 && said.contains("update out of sequence"),
            "{said}"
        );
        let (_, found) = daemon.get(&format!("/{kind}/{id}")).await;
        assert_eq!(found["Spec"], spec);
        let version = &found["Version"]["Index"];
        let mut wrong = spec.clone();
        wrong["Name"] = json!("new");
        assert_eq!(daemon.call("POST", &update(version), wrong).await.0, 400);
        // `docker stack deploy` writes the content again.
        spec["Data"] = json!("Yg==");
        let changed = daemon.call("POST", &update(version), spec).await;
        assert_eq!(changed, (200, Value::Null));
        let (_, found) = daemon.get(&format!("/{kind}/{id}")).await;
        let content = found["Spec"].get("Data").and_then(Value::as_str);
        assert_eq!(content, is_config.then_some("Yg=="));

        let path = format!("/{kind}/{id}");
        assert_eq!(
            daemon.call("DELETE", &path, Value::Null).await,
            (204, Value::Null)
        );
        assert_eq!(daemon.call("DELETE", &path, Value::Null).await.0, 404);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_keeps_its_id_over_new_revisions() {
    let daemon = Daemon::start().await;
    let id = daemon
        .create("/secrets/create", json!({"Name": "db", "Data": "YQ=="}))
        .await;
    let mut spec = ServiceSpec::new("web", "app:1.0.0");
    spec.task.container.files = vec![FileMount::new(FileKind::Secret, "db")];
    let request = v1::CreateServiceRequest {
        spec: Some((&spec).into()),
        login: None,
    };
    daemon.control().create_service(request).await.unwrap();
    let (_, before) = daemon.get(&format!("/secrets/{id}")).await;
    let content = v1::UpdateFileRequest {
        kind: v1::FileKind::Secret.into(),
        file: "db".to_owned(),
        version: before["Version"]["Index"].as_u64().unwrap(),
        content: Some(v1::FileContent {
            bytes: b"b".to_vec(),
        }),
        ..v1::UpdateFileRequest::default()
    };
    daemon.control().update_file(content).await.unwrap();
    let (status, after) = daemon.get(&format!("/secrets/{id}")).await;
    assert_eq!(status, 200);
    assert!(after["Version"]["Index"].as_u64() > before["Version"]["Index"].as_u64());

    let (status, rejected) = daemon
        .call("DELETE", &format!("/secrets/{id}"), Value::Null)
        .await;
    assert_eq!(status, 400);
    assert_eq!(
        rejected["message"],
        "secret 'db' is in use by the following services: web"
    );
    // Its tasks are still stopping when the secret is removed.
    let service = v1::RemoveServiceRequest {
        id: "web".to_owned(),
    };
    daemon.control().remove_service(service).await.unwrap();
    let removed = daemon
        .call("DELETE", &format!("/secrets/{id}"), Value::Null)
        .await;
    assert_eq!(removed, (204, Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn networks_of_the_cluster_are_listed_beside_those_of_the_host() {
    let daemon = Daemon::start().await;
    let spec = json!({
        "Name": "app", "Driver": "overlay", "Attachable": true, "Labels": {"team": "shop"},
        "IPAM": {"Config": [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1"}]},
    });
    let id = daemon.create("/networks/create", spec.clone()).await;
    assert_eq!(daemon.call("POST", "/networks/create", spec).await.0, 409);
    let (_, list) = daemon.get("/networks").await;
    assert_eq!(field(&list, "/Name"), ["app", "bridge", "host"]);
    let (_, list) = daemon
        .get("/networks?filters=%7B%22scope%22:%7B%22swarm%22:true%7D%7D")
        .await;
    assert_eq!(field(&list, "/Id"), [id.as_str()]);

    for name in ["app", &id, &id[..12]] {
        let (_, found) = daemon.get(&format!("/networks/{name}?verbose=true")).await;
        assert_eq!(found["Id"], id, "{name}");
        let ranges = json!([{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1"}]);
        assert_eq!(found["IPAM"]["Config"], ranges);
        assert_eq!(
            (&found["Containers"], &found["Services"]),
            (&json!({}), &json!({}))
        );
    }
    assert_eq!(daemon.get("/networks/app?scope=local").await.0, 404);
    let for_services = daemon.get("/networks/host?scope=swarm").await.1;
    assert_eq!(for_services["Id"], "host");
    let host = daemon.get("/networks/host").await.1;
    assert_eq!(
        (host["Driver"].as_str(), host["Scope"].as_str()),
        (Some("host"), Some("local"))
    );

    let bridge = json!({"Name": "own", "Driver": "bridge"});
    assert_eq!(daemon.call("POST", "/networks/create", bridge).await.0, 501);
    let (_, pruned) = daemon.call("POST", "/networks/prune", Value::Null).await;
    assert_eq!(pruned, json!({"NetworksDeleted": ["app"]}));
    assert_eq!(
        daemon.call("DELETE", "/networks/app", Value::Null).await.0,
        404
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_for_published_ports_can_be_replaced() {
    let daemon = Daemon::start().await;
    assert_eq!(
        daemon
            .call("DELETE", "/networks/ingress", Value::Null)
            .await
            .0,
        204
    );
    let own = json!({"Name": "own", "Driver": "overlay", "Ingress": true});
    let id = daemon.create("/networks/create", own.clone()).await;
    assert_eq!(
        daemon.get(&format!("/networks/{id}")).await.1["Ingress"],
        true
    );
    let second = json!({"Name": "second", "Driver": "overlay", "Ingress": true});
    assert_eq!(daemon.call("POST", "/networks/create", second).await.0, 409);
    assert_eq!(
        daemon.call("DELETE", "/networks/own", Value::Null).await.0,
        204
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_images_queries_no_registry() {
    let daemon = Daemon::start().await;
    // Nobody connects to it.
    let registry = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = registry.local_addr().unwrap().to_string();
    let path = format!("/distribution/{address}/team/app:1.0/json");
    let (status, rejected) = daemon.get(&path).await;
    assert_eq!(status, 400, "{rejected}");
    let login = json!({"username": "anna", "password": "hunter2", "serveraddress": address});
    let (status, rejected) = daemon.call("POST", "/auth", login).await;
    let said = rejected["message"].as_str().unwrap();
    assert!(status == 500 && said.contains("simulates"), "{said}");
}
