//! The stream of events, with a cluster and an engine that tests play.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use expect_test::expect;
use http::{HeaderMap, Method};
use muster_proto::v1::{
    self,
    events_server::{Events, EventsServer},
};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, transport::Server};

use super::*;
use crate::{
    daemon::Engine,
    engine::tests::harness::{TestServer, request, text},
    events::period::time,
};

fn call(query: &str) -> Call {
    let uri = format!("/v1.41/events?{query}").parse().expect("a URI");
    Call::new(Method::GET, &uri, HeaderMap::new()).expect("a call")
}

#[test]
fn times_are_seconds_with_decimals() {
    let since = |text: &str| {
        time(&call(&format!("since={text}")), "since").map_err(|why| why.status.as_u16())
    };
    assert_eq!(
        since("1795305600"),
        Ok(Some(Duration::from_secs(1_795_305_600)))
    );
    assert_eq!(since("7.5"), Ok(Some(Duration::from_millis(7_500))));
    assert_eq!(since("7.000000001"), Ok(Some(Duration::new(7, 1))));
    assert_eq!(since(""), Ok(None));
    for wrong in ["x", "-1", "1.x", "1.0000000001", "10m", ".5"] {
        assert_eq!(since(wrong), Err(400), "{wrong}");
    }
    assert!(Period::of(&call("since=8&until=7")).is_err());
}

fn event(kind: &str, action: &str, attributes: &[(&str, &str)]) -> v1::Event {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    v1::Event {
        at: 1_795_305_600_123,
        r#type: kind.to_owned(),
        action: action.to_owned(),
        id: "7mzo4ftgsb3q".to_owned(),
        name: "web".to_owned(),
        attributes: attributes.iter().map(owned).collect(),
        ..v1::Event::default()
    }
}

/// A manager with a few events.
#[derive(Clone, Debug, Default)]
struct Manager {
    requests: Arc<Mutex<Vec<v1::WatchEventsRequest>>>,
}

#[tonic::async_trait]
impl Events for Manager {
    type WatchStream = stream::BoxStream<'static, Result<v1::WatchEventsResponse, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut requests = self.requests.lock().expect("no panic");
        requests.push(request.into_inner());
        let position = |command| Some(v1::EventPosition { command, number: 0 });
        let first = v1::WatchEventsResponse {
            events: vec![
                event("service", "create", &[("image", "app:1")]),
                event("task", "create", &[]),
                event(
                    "rollout",
                    "start",
                    &[("updatestate.old", ""), ("updatestate.new", "updating")],
                ),
            ],
            position: position(7),
        };
        let second = v1::WatchEventsResponse {
            events: vec![event(
                "node",
                "down",
                &[("state.old", "ready"), ("state.new", "down")],
            )],
            position: position(8),
        };
        let responses = match requests.len() {
            1 => vec![
                Ok(first),
                Err(Status::unavailable("this manager is stopping")),
            ],
            _ => vec![Ok(second)],
        };
        Ok(Response::new(stream::iter(responses).boxed()))
    }

    async fn note_exec(
        &self,
        _: Request<v1::NoteExecRequest>,
    ) -> Result<Response<v1::NoteExecResponse>, Status> {
        Err(Status::permission_denied("this is for managers"))
    }
}

fn site(manager: &Manager) -> TestServer {
    let dir = tempfile::tempdir().expect("a directory");
    let services = dir.path().join("muster.sock");
    let listener = UnixListener::bind(&services).expect("a socket");
    let server = Server::builder().add_service(EventsServer::new(manager.clone()));
    tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
    TestServer::start(dir, Engine::Embedded, Some(services))
}

#[tokio::test]
async fn events_have_dockers_form_and_go_on_after_a_break() {
    let manager = Manager::default();
    let site = site(&manager);
    let uri = "/v1.41/events?since=1795305600&until=1795305601";
    let (status, body) = text(site.send(request(Method::GET, uri, "")).await).await;
    assert_eq!(status, 200);
    expect![[r#"
        {"Type":"service","Action":"create","Actor":{"ID":"7mzo4ftgsb3q","Attributes":{"name":"web"}},"scope":"swarm","time":1795305600,"timeNano":1795305600123000000}
        {"Type":"service","Action":"update","Actor":{"ID":"7mzo4ftgsb3q","Attributes":{"name":"web","updatestate.new":"updating","updatestate.old":""}},"scope":"swarm","time":1795305600,"timeNano":1795305600123000000}
        {"Type":"node","Action":"update","Actor":{"ID":"7mzo4ftgsb3q","Attributes":{"name":"web","state.new":"down","state.old":"ready"}},"scope":"swarm","time":1795305600,"timeNano":1795305600123000000}
    "#]]
    .assert_eq(&body);
    let requests = manager.requests.lock().expect("no panic");
    assert_eq!(requests[0].since, Some(1_795_305_600_000));
    assert_eq!(requests[1].after.map(|after| after.command), Some(7));
}

#[tokio::test]
async fn filters_are_those_of_docker() {
    let site = site(&Manager::default());
    let actions = async |filters: &str| {
        let filters: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        let uri = format!("/events?until=1&filters={filters}");
        let (status, body) = text(site.send(request(Method::GET, &uri, "")).await).await;
        (status.as_u16(), body.matches("\"Action\"").count())
    };
    assert_eq!(actions(r#"{"type":["service"]}"#).await, (200, 2));
    assert_eq!(actions(r#"{"tipe":["service"]}"#).await.0, 400);
    assert_eq!(actions(r#"{"scope":{"local":true}}"#).await, (200, 0));
    assert_eq!(actions("x").await.0, 400);
}

#[test]
fn filters_match_the_name_and_the_id() {
    let created = event("service", "create", &[]);
    let passes = |filters: &str| {
        let filters: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        let filters = Filters::of(&call(&format!("filters={filters}")), FILTERS).expect(&filters);
        let message = message::Message::of(&created, &filters).expect("a type of Docker's");
        message.passes(&filters, &[("tier".to_owned(), "front".to_owned())].into())
    };
    for fits in [
        r#"{"service":["web"]}"#,
        r#"{"service":["7mzo"],"event":["create","remove"]}"#,
        r#"{"label":["tier=front"]}"#,
        r#"{}"#,
    ] {
        assert!(passes(fits), "{fits}");
    }
    for other in [
        r#"{"service":["db"]}"#,
        r#"{"event":["remove"]}"#,
        r#"{"type":["node"]}"#,
        r#"{"label":["tier=back"]}"#,
        r#"{"container":["db"]}"#,
    ] {
        assert!(!passes(other), "{other}");
    }
}

#[test]
fn a_client_that_requests_tasks_gets_them_with_their_reasons() {
    let stopped = v1::Event {
        name: "db.1".to_owned(),
        service_name: "db".to_owned(),
        node_name: "host1".to_owned(),
        reason: v1::EventReason::NodeDrained.into(),
        ..event("task", "stop", &[("image", "db:1")])
    };
    let shown = |filters: &str| {
        let filters: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        let filters = Filters::of(&call(&format!("filters={filters}")), FILTERS).expect(&filters);
        let message = message::Message::of(&stopped, &filters)?;
        let message = Some(message).filter(|message| message.passes(&filters, &[].into()))?;
        serde_json::to_string(&message).ok()
    };
    assert_eq!(shown("{}"), None);
    assert_eq!(shown(r#"{"type":["task"],"node":["host2"]}"#), None);
    let found = shown(r#"{"type":["task"],"node":["host1"],"service":["db"]}"#);
    expect![[r#"{"Type":"task","Action":"stop","Actor":{"ID":"7mzo4ftgsb3q","Attributes":{"image":"db:1","name":"db.1","node.name":"host1","reason":"its node is drained","service.name":"db"}},"scope":"swarm","time":1795305600,"timeNano":1795305600123000000}"#]]
    .assert_eq(&found.expect("it passes"));
}
