//! The API in front of a fake embedded engine.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream, stream::BoxStream};
use http::{Method, StatusCode};
use muster_proto::v1::{
    self, exec_input, exec_output,
    host_engine_server::{HostEngine, HostEngineServer},
};
use muster_types::lock::MutexExt;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, Streaming, transport::Server};

use super::harness::{TestServer, request, text};
use crate::{
    daemon::Engine,
    engine::frame::{Stream, frame},
};

const WEB: &str = "web.1.c1";

/// An engine with one container, whose commands repeat their input.
#[derive(Clone, Debug, Default)]
struct FakeEngine {
    commands: Arc<Mutex<Vec<exec_input::Begin>>>,
    /// Input of the container itself.
    typed: Arc<Mutex<Vec<u8>>>,
}

fn containers() -> Vec<v1::HostContainer> {
    let container = |id: &str, name: &str| v1::HostContainer {
        id: id.to_owned(),
        name: name.to_owned(),
        labels: [("app".to_owned(), name[..3].to_owned())].into(),
        input: true,
        ..v1::HostContainer::default()
    };
    let exited = v1::HostContainerExit {
        code: 3,
        ..v1::HostContainerExit::default()
    };
    vec![
        v1::HostContainer {
            process: Some(7),
            ..container("c1", WEB)
        },
        v1::HostContainer {
            exit: Some(exited),
            ..container("c2", "job.1.c2")
        },
    ]
}

fn line(stderr: bool, text: &str) -> Result<v1::LogLine, Status> {
    Ok(v1::LogLine {
        stderr,
        text: text.into(),
        timestamp: "2026-11-22T10:00:00.5Z".to_owned(),
        ..v1::LogLine::default()
    })
}

fn exec_response(message: exec_output::Message) -> Result<v1::ExecOutput, Status> {
    Ok(v1::ExecOutput {
        message: Some(message),
    })
}

#[tonic::async_trait]
impl HostEngine for FakeEngine {
    type ExecStream = BoxStream<'static, Result<v1::ExecOutput, Status>>;
    type LogsStream = BoxStream<'static, Result<v1::LogLine, Status>>;

    type EventsStream = BoxStream<'static, Result<v1::HostEvent, Status>>;

    async fn remove(
        &self,
        _: Request<v1::HostContainerRequest>,
    ) -> Result<Response<v1::HostRemoveResponse>, Status> {
        Ok(Response::new(v1::HostRemoveResponse::default()))
    }

    async fn events(
        &self,
        _: Request<v1::HostEventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        Ok(Response::new(stream::empty().boxed()))
    }

    async fn create_volume(
        &self,
        _: Request<v1::CreateVolumeRequest>,
    ) -> Result<Response<v1::CreateVolumeResponse>, Status> {
        Err(Status::invalid_argument("a volume cannot have this name"))
    }

    async fn remove_volume(
        &self,
        _: Request<v1::RemoveVolumeRequest>,
    ) -> Result<Response<v1::HostRemoveResponse>, Status> {
        Err(Status::failed_precondition("volume is in use"))
    }

    async fn remove_images(
        &self,
        request: Request<v1::RemoveImagesRequest>,
    ) -> Result<Response<v1::PruneImagesResponse>, Status> {
        Ok(Response::new(v1::PruneImagesResponse {
            images: request.into_inner().ids,
            bytes: 0,
        }))
    }

    async fn list(
        &self,
        _: Request<v1::ListHostContainersRequest>,
    ) -> Result<Response<v1::ListHostContainersResponse>, Status> {
        let containers = containers();
        Ok(Response::new(v1::ListHostContainersResponse { containers }))
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        use exec_input::Message;
        let mut messages = request.into_inner();
        let mut next = async || messages.message().await.map(|next| next?.message);
        let Some(Message::Begin(begin)) = next().await? else {
            return Err(Status::invalid_argument("no beginning"));
        };
        if begin.command == ["missing"] {
            return Err(Status::failed_precondition("there is no such executable"));
        }
        let is_terminal = begin.terminal.is_some();
        let mut commands = self.commands.locked();
        commands.push(begin);
        drop(commands);
        let responses = stream::unfold(
            (messages, false),
            move |(mut messages, exited)| async move {
                if exited {
                    return None;
                }
                let reported = match messages.message().await.ok()??.message? {
                    Message::Input(bytes) => exec_output::Message::Stdout(bytes),
                    Message::Resized(size) => {
                        exec_output::Message::Stdout(format!("{} rows", size.rows).into())
                    }
                    Message::InputEnded(_) if !is_terminal => exec_output::Message::Exited(5),
                    _ => return None,
                };
                let exited = matches!(reported, exec_output::Message::Exited(_));
                Some((exec_response(reported), (messages, exited)))
            },
        );
        Ok(Response::new(responses.boxed()))
    }

    async fn stats(
        &self,
        _: Request<v1::HostContainerRequest>,
    ) -> Result<Response<v1::TaskUsage>, Status> {
        Ok(Response::new(v1::TaskUsage {
            cpu_nanos: 1_000,
            read_at_nanos: 10_000,
            memory_bytes: 5,
            ..v1::TaskUsage::default()
        }))
    }

    async fn logs(
        &self,
        request: Request<v1::HostLogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let lines = stream::iter([line(false, "hello"), line(true, "no\n")]);
        // A followed log goes on until the container exits.
        Ok(Response::new(if request.into_inner().follow {
            lines.chain(stream::pending()).boxed()
        } else {
            lines.boxed()
        }))
    }

    async fn wait(
        &self,
        _: Request<v1::HostContainerRequest>,
    ) -> Result<Response<v1::HostContainerExit>, Status> {
        Ok(Response::new(v1::HostContainerExit {
            code: 3,
            ..v1::HostContainerExit::default()
        }))
    }

    async fn signal(
        &self,
        request: Request<v1::HostSignalRequest>,
    ) -> Result<Response<v1::HostSignalResponse>, Status> {
        assert_eq!(request.into_inner().number, 15);
        Ok(Response::new(v1::HostSignalResponse {}))
    }

    async fn write(
        &self,
        request: Request<Streaming<v1::HostInput>>,
    ) -> Result<Response<v1::HostInputResponse>, Status> {
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            let mut typed = self.typed.locked();
            typed.extend(message.bytes);
        }
        Ok(Response::new(v1::HostInputResponse {}))
    }

    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesResponse>, Status> {
        let volumes = vec![v1::HostVolume {
            name: "data".to_owned(),
            options: vec!["o".to_owned()],
            used: true,
            ..v1::HostVolume::default()
        }];
        Ok(Response::new(v1::ListVolumesResponse { volumes }))
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> Result<Response<v1::InspectImageResponse>, Status> {
        let image = request.into_inner().image;
        if image != "shop/web:1" {
            return Err(Status::not_found(format!("No such image: {image}")));
        }
        let config = json!({"os": "linux", "config": {"Cmd": ["/web"]}, "rootfs": {"diff_ids": ["sha256:l1"]}});
        Ok(Response::new(v1::InspectImageResponse {
            image: Some(v1::Image {
                id: "sha256:ab".to_owned(),
                ..v1::Image::default()
            }),
            config: config.to_string().into(),
        }))
    }
}

fn start() -> (TestServer, FakeEngine) {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("muster.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let fake = FakeEngine::default();
    let server = Server::builder().add_service(HostEngineServer::new(fake.clone()));
    tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
    (TestServer::start(dir, Engine::Embedded, Some(socket)), fake)
}

impl TestServer {
    async fn json(&self, method: Method, uri: &str, body: &str) -> (u16, Value) {
        let (status, text) = text(self.send(request(method, uri, body)).await).await;
        let value = serde_json::from_str(&text).unwrap_or(Value::String(text));
        (status.as_u16(), value)
    }

    async fn get(&self, uri: &str) -> Value {
        let (status, value) = self.json(Method::GET, uri, "").await;
        assert_eq!(status, 200, "{uri}: {value}");
        value
    }
}

#[tokio::test]
async fn containers_are_listed_as_clients_filter_them() {
    let (site, _fake) = start();
    let names = async |uri: &str| {
        let listed = site.get(uri).await;
        let listed = listed.as_array().expect("a list").clone();
        let ids = listed
            .iter()
            .map(|one| one["Id"].as_str().expect("an id").to_owned());
        ids.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names("/containers/json").await, "c1");
    assert_eq!(names("/v1.41/containers/json?all=1").await, "c1 c2");
    assert_eq!(names("/containers/json?limit=1").await, "c1");
    for (filters, ids) in [
        (r#"{"name":["^/job"]}"#, "c2"),
        (r#"{"label":{"app=web":true}}"#, "c1"),
        (r#"{"status":["exited"]}"#, "c2"),
        (r#"{"id":["c"]}"#, "c1 c2"),
    ] {
        let query: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        assert_eq!(
            names(&format!("/containers/json?all=1&filters={query}")).await,
            ids
        );
    }
    let inspected = site.get("/containers/job.1.c2/json").await;
    assert_eq!(inspected["State"]["ExitCode"], 3);
    let (status, _) = site.json(Method::GET, "/containers/x/json", "").await;
    assert_eq!(status, 404);
}

#[tokio::test]
async fn a_command_has_input_output_and_an_exit_code() {
    let (site, fake) = start();
    let described = r#"{"Cmd":["cat","-"],"AttachStdin":true,"AttachStdout":true,"User":"7"}"#;
    let (status, created) = site
        .json(Method::POST, "/containers/c1/exec", described)
        .await;
    assert_eq!(status, 201, "{created}");
    let id = created["Id"].as_str().expect("an id");
    let path = format!("/exec/{id}/start");
    let mut client = site.connect(request(Method::POST, &path, "{}")).await;
    assert_eq!(site.get(&format!("/exec/{id}/json")).await["Running"], true);
    client.write_all(b"hello").await.expect("input");
    client.shutdown().await.expect("the input closes");
    let mut output = Vec::new();
    client.read_to_end(&mut output).await.expect("output");
    assert_eq!(output, frame(Stream::Stdout, b"hello"));
    // It is known as soon as the output has closed.
    let exited = site.get(&format!("/exec/{id}/json")).await;
    assert_eq!(
        (&exited["Running"], &exited["ExitCode"]),
        (&json!(false), &json!(5))
    );
    let (status, _) = site.json(Method::POST, &path, "{}").await;
    assert_eq!(status, 409, "a command runs once");
    let commands = fake.commands.lock().expect("no panic");
    assert_eq!(commands[0].task_id, "c1");
    assert_eq!(
        (commands[0].user.as_deref(), commands[0].input),
        (Some("7"), true)
    );
}

#[tokio::test]
async fn a_terminal_has_no_frames_and_takes_sizes() {
    let (site, _fake) = start();
    let described = r#"{"Cmd":["sh"],"AttachStdin":true,"AttachStdout":true,"Tty":true}"#;
    let (_, created) = site
        .json(Method::POST, "/containers/c1/exec", described)
        .await;
    let id = created["Id"].as_str().expect("an id");
    let early = format!("/exec/{id}/resize?h=33&w=99");
    assert_eq!(site.json(Method::POST, &early, "").await.0, 409);
    let start = request(Method::POST, &format!("/exec/{id}/start"), "{}");
    let mut client = site.connect(start).await;
    assert_eq!(site.json(Method::POST, &early, "").await.0, 200);
    let mut output = [0; 7];
    client.read_exact(&mut output).await.expect("output");
    assert_eq!(&output, b"33 rows");
}

#[tokio::test]
async fn a_command_that_cannot_start_says_why_on_a_raw_connection() {
    let (site, _fake) = start();
    let described = r#"{"Cmd":["missing"],"AttachStdout":true,"AttachStderr":true}"#;
    let (_, created) = site
        .json(Method::POST, "/containers/c1/exec", described)
        .await;
    let id = created["Id"].as_str().expect("an id");
    let start = request(Method::POST, &format!("/exec/{id}/start"), "{}");
    let mut output = Vec::new();
    let mut client = site.connect(start).await;
    client.read_to_end(&mut output).await.expect("output");
    assert_eq!(
        output,
        frame(Stream::Stderr, b"there is no such executable\r\n")
    );
    assert_eq!(site.get(&format!("/exec/{id}/json")).await["ExitCode"], 127);
    for (container, body, status) in [
        ("c2", described, 409),
        ("c9", described, 404),
        ("c1", "{}", 400),
        ("c1", "[", 400),
    ] {
        let path = format!("/containers/{container}/exec");
        assert_eq!(
            site.json(Method::POST, &path, body).await.0,
            status,
            "{container} {body}"
        );
    }
}

#[tokio::test]
async fn output_and_input_of_the_container_itself() {
    let (site, fake) = start();
    let logs = request(
        Method::GET,
        "/containers/web.1.c1/logs?stderr=1&timestamps=1",
        "",
    );
    let (_, logs) = text(site.send(logs).await).await;
    assert!(
        logs.ends_with("2026-11-22T10:00:00.500000000Z no\n"),
        "{logs:?}"
    );
    let attach = request(
        Method::POST,
        "/containers/c1/attach?stream=1&stdin=1&stdout=1",
        "",
    );
    let mut client = site.connect(attach).await;
    let expected = frame(Stream::Stdout, b"hello\n");
    let mut output = vec![0; expected.len()];
    client.read_exact(&mut output).await.expect("output");
    assert_eq!(output, expected);
    client.write_all(b"typed").await.expect("input");
    client.shutdown().await.expect("the input closes");
    while fake.typed.lock().expect("no panic").as_slice() != b"typed" {
        tokio::task::yield_now().await;
    }
    for (path, status) in [
        ("/containers/c1/kill?signal=SIGTERM", 204),
        ("/containers/c1/kill?signal=x", 400),
        ("/containers/c2/kill", 409),
    ] {
        assert_eq!(site.json(Method::POST, path, "").await.0, status, "{path}");
    }
    let (_, exited) = site.json(Method::POST, "/containers/c2/wait", "").await;
    assert_eq!(exited["StatusCode"], 3);
}

#[tokio::test]
async fn images_volumes_and_use_are_shown() {
    let (site, _fake) = start();
    let use_now = site
        .get("/containers/c1/stats?stream=false&one-shot=true")
        .await;
    assert_eq!(use_now["cpu_stats"]["cpu_usage"]["total_usage"], 1_000);
    assert_eq!(use_now["memory_stats"]["usage"], 5);
    let image = site.get("/images/shop/web:1/json").await;
    assert_eq!(
        (&image["Id"], &image["Config"]["Cmd"]),
        (&json!("sha256:ab"), &json!(["/web"]))
    );
    assert_eq!(
        site.json(Method::GET, "/images/shop/x/json", "").await.0,
        404
    );
    assert_eq!(site.get("/volumes").await["Volumes"][0]["Name"], "data");
    assert_eq!(site.json(Method::GET, "/volumes/x", "").await.0, 404);
    assert_eq!(site.get("/plugins").await, json!([]));
}

#[tokio::test]
async fn what_the_engine_cannot_do_is_rejected_with_the_next_step() {
    let (site, _fake) = start();
    for (method, path) in [
        (Method::POST, "/containers/create"),
        (Method::POST, "/containers/c1/stop"),
        (Method::POST, "/build"),
        (Method::GET, "/images/shop/web/history"),
    ] {
        let (status, reported) = site.json(method.clone(), path, "").await;
        assert_eq!(status, 501, "{method} {path}");
        assert!(
            reported["message"]
                .as_str()
                .expect("a message")
                .contains("; "),
            "{reported}"
        );
    }
    assert_eq!(
        site.json(Method::GET, "/nothing", "").await.0,
        StatusCode::NOT_FOUND.as_u16()
    );
}
