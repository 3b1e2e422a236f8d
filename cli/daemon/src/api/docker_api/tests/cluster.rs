//! Tests of the cluster and its nodes through Docker's API, with daemons that simulate their containers.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::api::docker_api::tests::objects::Daemon;

/// Much longer than a node needs to join.
const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a cluster as the docker command does, and returns the id of its node.
async fn init(daemon: &Daemon, settings: Value) -> String {
    let mut request =
        json!({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "", "ForceNewCluster": false});
    for (field, value) in settings.as_object().expect("an object") {
        request[field] = value.clone();
    }
    let (status, id) = daemon.call("POST", "/v1.41/swarm/init", request).await;
    assert_eq!(status, 200, "{id}");
    id.as_str().expect("an id").to_owned()
}

async fn post(daemon: &Daemon, path: &str, body: Value) -> (u16, String) {
    let (status, response) = daemon.call("POST", path, body).await;
    (
        status,
        response["message"].as_str().unwrap_or_default().to_owned(),
    )
}

async fn ping(daemon: &Daemon) -> String {
    let response = daemon.send("GET", "/_ping", Value::Null).await;
    assert_eq!(
        (response.status().as_u16(), &response.body()[..]),
        (200, &b"OK"[..])
    );
    response.headers()["swarm"].to_str().unwrap().to_owned()
}

/// Joins the cluster of `of` with the command that the docker command would print there.
async fn join(daemon: &Daemon, of: &Daemon, role: &str) {
    let (_, swarm) = of.get("/swarm").await;
    let (_, info) = of.get("/info").await;
    let request = json!({
        "ListenAddr": "0.0.0.0:2377",
        "RemoteAddrs": [info["Swarm"]["RemoteManagers"][0]["Addr"]],
        "JoinToken": swarm["JoinTokens"][role],
    });
    assert_eq!(
        post(daemon, "/swarm/join", request).await,
        (200, String::new())
    );
}

/// Waits until the first node of the filtered list is as wanted.
async fn until(daemon: &Daemon, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let found = async {
        loop {
            let (_, found) = daemon.get(path).await;
            if wanted(&found) {
                return found;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, found)
        .await
        .unwrap_or_else(|_| panic!("{path} does not become what it should be"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_creates_and_dissolves_a_cluster() {
    let daemon = Daemon::alone().await;
    assert_eq!(ping(&daemon).await, "inactive");
    let (_, info) = daemon.get("/info").await;
    assert_eq!(
        (&info["Swarm"]["LocalNodeState"], &info["Swarm"]["NodeID"]),
        (&json!("inactive"), &json!(""))
    );
    let (status, rejected) = daemon.get("/swarm").await;
    assert!(
        status == 503
            && rejected["message"]
                .as_str()
                .unwrap()
                .starts_with("This node is not a swarm manager.")
    );
    assert_eq!(
        post(&daemon, "/swarm/leave?force=True", Value::Null)
            .await
            .0,
        503
    );

    let spec = json!({"Raft": {"SnapshotInterval": 5000}, "CAConfig": {"ForceRotate": 7}});
    let settings = json!({"Spec": spec, "DefaultAddrPool": ["2.0.0.0/16"], "SubnetSize": 28, "Availability": "drain"});
    let id = init(&daemon, settings).await;
    assert_eq!(ping(&daemon).await, "active/manager");
    let (_, nodes) = daemon.get("/nodes").await;
    assert_eq!(
        (&nodes[0]["ID"], &nodes[0]["Spec"]["Availability"]),
        (&json!(id), &json!("drain"))
    );
    let (_, swarm) = daemon.get("/swarm").await;
    assert_eq!(swarm["Spec"]["Raft"]["SnapshotInterval"], 5_000);
    assert_eq!(
        (&swarm["DefaultAddrPool"], &swarm["SubnetSize"]),
        (&json!(["2.0.0.0/16"]), &json!(28))
    );

    for (path, request) in [
        ("/swarm/init", json!({"ListenAddr": "0.0.0.0:2377"})),
        (
            "/swarm/join",
            json!({"RemoteAddrs": ["127.0.0.1"], "JoinToken": "x"}),
        ),
    ] {
        let (status, said) = post(&daemon, path, request).await;
        assert!(
            status == 503 && said.starts_with("This node is already part of a swarm."),
            "{said}"
        );
    }
    let (status, said) = post(&daemon, "/swarm/leave", Value::Null).await;
    assert!(status == 503 && said.contains("only manager"), "{said}");
    assert_eq!(
        post(&daemon, "/swarm/leave?force=1", Value::Null).await.0,
        200
    );
    assert_eq!(
        (daemon.get("/swarm").await.0, ping(&daemon).await),
        (503, "inactive".to_owned())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_cluster_leaves_nothing_behind() {
    let daemon = Daemon::alone().await;
    for (settings, status) in [
        (json!({"SubnetSize": 99}), 400),
        (json!({"Availability": "lazy"}), 400),
        (json!({"AdvertiseAddr": "no-such"}), 400),
        (json!({"DefaultAddrPool": ["127.0.0.0/8"]}), 400),
    ] {
        let (found, said) = post(&daemon, "/swarm/init", settings.clone()).await;
        assert_eq!(found, status, "{settings}: {said}");
        assert_eq!(ping(&daemon).await, "inactive", "{settings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_of_the_cluster_needs_its_version() {
    let daemon = Daemon::alone().await;
    init(&daemon, json!({})).await;
    let (_, before) = daemon.get("/swarm").await;
    let mut spec = before["Spec"].clone();
    spec["Orchestration"]["TaskHistoryRetentionLimit"] = json!(2);
    spec["Labels"] = json!({"a": "b"});
    let path = format!(
        "/swarm/update?version={}&rotateWorkerToken=true&rotateManagerToken=False",
        before["Version"]["Index"]
    );
    assert_eq!(post(&daemon, &path, spec.clone()).await.0, 200);
    let (_, after) = daemon.get("/swarm").await;
    assert_eq!(after["Spec"], spec);
    assert_ne!(
        after["JoinTokens"]["Worker"],
        before["JoinTokens"]["Worker"]
    );
    assert_eq!(
        after["JoinTokens"]["Manager"],
        before["JoinTokens"]["Manager"]
    );

    let (status, said) = post(&daemon, &path, spec.clone()).await;
    assert!(
        status == 500 && said.contains("update out of sequence"),
        "{said}"
    );
    assert_eq!(
        post(&daemon, "/swarm/update?version=x", spec.clone())
            .await
            .0,
        400
    );

    // `docker swarm ca --rotate` raises this number, and waits for the nodes.
    spec["CAConfig"]["ForceRotate"] = json!(1);
    let path = format!("/swarm/update?version={}", after["Version"]["Index"]);
    assert_eq!(post(&daemon, &path, spec).await.0, 200);
    let is_new = |swarm: &Value| {
        swarm["RootRotationInProgress"] == false
            && swarm["TLSInfo"]["TrustRoot"] != after["TLSInfo"]["TrustRoot"]
    };
    let swarm = until(&daemon, "/swarm", is_new).await;
    until(&daemon, "/nodes", |nodes| {
        nodes[0]["Description"]["TLSInfo"] == swarm["TLSInfo"]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn managers_are_locked_and_get_another_key() {
    let daemon = Daemon::alone().await;
    init(&daemon, json!({"AutoLockManagers": true})).await;
    let key = async || {
        let (status, response) = daemon.get("/swarm/unlockkey").await;
        assert_eq!(status, 200, "{response}");
        response["UnlockKey"].as_str().unwrap().to_owned()
    };
    let update = async |settings: &str, locks: bool| {
        let (_, swarm) = daemon.get("/swarm").await;
        let mut spec = swarm["Spec"].clone();
        spec["EncryptionConfig"]["AutoLockManagers"] = json!(locks);
        let version = &swarm["Version"]["Index"];
        let path = format!("/swarm/update?version={version}{settings}");
        post(&daemon, &path, spec).await.0
    };
    let first = key().await;
    assert!(first.starts_with("MSTKEY-1-"), "{first}");
    assert_eq!((update("", true).await, key().await), (200, first.clone()));
    assert_eq!(update("&rotateManagerUnlockKey=true", true).await, 200);
    assert_ne!(key().await, first);
    let request = json!({"UnlockKey": first});
    assert_eq!(post(&daemon, "/swarm/unlock", request).await.0, 409);
    assert_eq!((update("", false).await, key().await), (200, String::new()));
    assert_eq!(update("&rotateManagerUnlockKey=true", false).await, 400);
}

fn filtered(text: &str) -> String {
    let text: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("/nodes?filters={text}")
}

async fn nodes_are_filtered(first: &Daemon) {
    for (text, count) in [
        (r#"{"role":["worker"]}"#, 1),
        (r#"{"role":{"manager":true}}"#, 2),
        (r#"{"membership":["accepted"]}"#, 3),
        (r#"{"membership":["pending"]}"#, 0),
        (r#"{"node.label":["zone"]}"#, 0),
    ] {
        let (_, nodes) = first.get(&filtered(text)).await;
        assert_eq!(nodes.as_array().unwrap().len(), count, "{text}");
    }
    assert_eq!(first.get(&filtered(r#"{"role":["boss"]}"#)).await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_change_and_go() {
    let (first, second, third) = tokio::join!(Daemon::alone(), Daemon::alone(), Daemon::alone());
    init(&first, json!({})).await;
    join(&second, &first, "Manager").await;
    join(&third, &first, "Worker").await;
    let (_, info) = third.get("/info").await;
    let own = &info["Swarm"]["NodeID"];
    let swarm = &info["Swarm"];
    assert_eq!(
        (&swarm["ControlAvailable"], ping(&third).await.as_str()),
        (&json!(false), "active/worker")
    );
    let managers = swarm["RemoteManagers"].as_array().unwrap();
    assert!(
        !managers.is_empty() && managers.iter().all(|manager| manager["NodeID"] != ""),
        "{swarm}"
    );
    assert_eq!(third.get("/nodes").await.0, 503);

    let path = format!("/nodes/{}", own.as_str().unwrap());
    let node = until(&first, &path, |node| node["Status"]["State"] == "ready").await;
    assert_eq!(node.get("ManagerStatus"), None);
    nodes_are_filtered(&first).await;

    let update = |node: &Value| format!("{path}/update?version={}", node["Version"]["Index"]);
    let spec = json!({"Name": "third", "Labels": {"zone": "a"}, "Role": "manager", "Availability": "pause"});
    assert_eq!(post(&second, &update(&node), spec.clone()).await.0, 200);
    let (status, said) = post(&second, &update(&node), spec.clone()).await;
    assert!(
        status == 500 && said.contains("update out of sequence"),
        "{said}"
    );
    let is_manager = |node: &Value| node["ManagerStatus"]["Reachability"] == "reachable";
    let node = until(&first, &path, is_manager).await;
    assert_eq!(node["Spec"], spec);
    assert_eq!(
        first.get(&filtered(r#"{"node.label":["zone=a"]}"#)).await.1[0]["ID"],
        *own
    );

    until(&third, "/info", |info| {
        info["Swarm"]["ControlAvailable"] == true
    })
    .await;
    let demoted = json!({"Labels": {}, "Role": "worker", "Availability": "active"});
    let node = until(&third, &path, is_manager).await;
    assert_eq!(
        post(&third, &update(&node), demoted.clone()).await,
        (200, String::new())
    );
    assert_eq!(first.get(&path).await.1["Spec"], demoted);

    assert_eq!(
        first.call("DELETE", "/nodes/nobody", Value::Null).await.0,
        404
    );
    assert_eq!(first.call("DELETE", &path, Value::Null).await.0, 400);
    assert_eq!(
        first
            .call("DELETE", &format!("{path}?force=1"), Value::Null)
            .await,
        (200, Value::Null)
    );
    assert_eq!(first.get(&path).await.0, 404);
}
