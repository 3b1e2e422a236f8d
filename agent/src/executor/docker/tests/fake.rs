//! A fake engine with scripted responses, for versions of Docker Engine that are not installed.

use std::sync::{Arc, Mutex};

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    task::JoinHandle,
};

use super::*;

/// A request: its method and its path with the version but without the query, and its body. The credentials
/// in its header take the place of an empty body.
pub(super) type RecordedRequest = (String, Value);
/// Returns the response to a method and a path without the version. None becomes a 404 with a
/// registry's message.
type Responder = dyn Fn(&str) -> Option<Value> + Send + Sync;

pub(super) struct FakeEngine {
    pub(super) docker: Docker,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    serving: JoinHandle<()>,
    _dir: tempfile::TempDir,
}

impl FakeEngine {
    /// `api_version` is the newest version that the engine supports.
    pub(super) fn start(
        api_version: &'static str,
        responder: impl Fn(&str) -> Option<Value> + Send + Sync + 'static,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).expect("a socket");
        let requests = Arc::new(Mutex::new(Vec::new()));
        let responder = Arc::<Responder>::from(Box::new(responder) as Box<Responder>);
        let notes = requests.clone();
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_request(
                    stream,
                    api_version,
                    responder.clone(),
                    notes.clone(),
                ));
            }
        });
        let identity = Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(1),
        };
        let docker = Docker::connect(Options {
            socket,
            identity,
            dir: dir.path().to_owned(),
            files: dir.path().to_owned(),
        });
        Self {
            docker,
            requests,
            serving,
            _dir: dir,
        }
    }

    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.requests.lock().expect("nobody panicked").clone()
    }

    /// Returns true if the method and path of any request contain `part`.
    pub(super) fn was_requested(&self, part: &str) -> bool {
        self.requests()
            .iter()
            .any(|(request, _)| request.contains(part))
    }
}

impl Drop for FakeEngine {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// Serves one request and closes the connection.
async fn serve_request(
    stream: UnixStream,
    api_version: &str,
    responder: Arc<Responder>,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
) {
    let mut stream = BufReader::new(stream);
    let mut head = Vec::new();
    let mut length = 0;
    let mut login = Value::Null;
    loop {
        let mut line = String::new();
        stream
            .read_line(&mut line)
            .await
            .expect("a line of the request");
        match line.trim_end() {
            "" => break,
            line => {
                let header = line.to_ascii_lowercase();
                if header.starts_with("x-registry-auth: ") {
                    let json = URL_SAFE.decode(&line["x-registry-auth: ".len()..]);
                    login = serde_json::from_slice(&json.expect("Base64")).expect("JSON");
                }
                length = header
                    .strip_prefix("content-length: ")
                    .map_or(length, |value| value.parse().expect("a number"));
                head.push(line.to_owned());
            }
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.expect("the body");
    let mut words = head
        .first()
        .expect("a request has a first line")
        .split([' ', '?']);
    let method = words.next().unwrap_or_default();
    let path = words.next().unwrap_or_default();
    let plain = path
        .strip_prefix("/v1.")
        .and_then(|rest| rest.split_once('/'))
        .map_or(path, |(version, _)| &path["/v1.".len() + version.len()..]);
    let body = serde_json::from_slice(&body).unwrap_or(login);
    requests
        .lock()
        .expect("nobody panicked")
        .push((format!("{method} {path}"), body));
    let (status, response) = match responder(&format!("{method} {plain}")) {
        Some(response) => ("200 OK", response),
        None => ("404 Not Found", json!({"message": "manifest unknown"})),
    };
    let response = response.to_string();
    let head = format!(
        "HTTP/1.1 {status}\r\nApi-Version: {api_version}\r\nContent-Type: application/json\r\n"
    );
    let rest = format!(
        "Content-Length: {}\r\nConnection: close\r\n\r\n{response}",
        response.len()
    );
    // The client may have disconnected.
    drop(stream.get_mut().write_all((head + &rest).as_bytes()).await);
}
