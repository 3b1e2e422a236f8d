//! A registry on loopback that misbehaves as tests want.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use muster_types::lock::MutexExt;

use super::image::ImageParts;
use crate::digest;

/// Misbehaviour at one path.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// Sends this many bytes of the body, and closes the connection.
    Break(usize),
    /// Sends this many bytes of the body, and then nothing until the client gives up.
    Hang(usize),
    /// Sends another body.
    Lie(Vec<u8>),
    Status(u16, &'static str),
    /// Sends this status with one header, and no body.
    Header(u16, String),
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Vec<u8>>,
    /// Faults for the next requests of a path. The last one remains.
    faults: BTreeMap<String, Vec<Fault>>,
    requests: Vec<Request>,
    guard: Option<AuthScheme>,
    ignores_ranges: bool,
    has_open_root: bool,
}

/// A demand for credentials.
#[derive(Clone, Debug)]
pub(super) enum AuthScheme {
    /// Header that is accepted.
    Basic(String),
    /// Header or text in the form that is accepted for a token, and the token.
    Token { credentials: String, token: String },
    /// The token server has no time.
    Busy,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) range: Option<usize>,
    authorization: String,
    body: String,
}

pub(super) struct Registry {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Registry {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = shared.clone();
                thread::spawn(move || respond(stream, address, &state));
            }
        });
        Self { address, state }
    }

    /// Adds an image as `web:TAG` and returns its name.
    pub(super) fn push(&self, tag: &str, image: &ImageParts) -> String {
        for blob in image.layers.iter().chain([&image.config]) {
            self.put(&blob_path(blob), blob);
        }
        self.put_manifest(tag, &image.manifest)
    }

    pub(super) fn put_manifest(&self, tag: &str, manifest: &[u8]) -> String {
        for version in [tag, &digest::of(manifest)] {
            self.put(&format!("/v2/web/manifests/{version}"), manifest);
        }
        self.name(tag)
    }

    pub(super) fn put(&self, path: &str, body: &[u8]) {
        let files = &mut self.state.locked().files;
        files.insert(path.to_owned(), body.to_owned());
    }

    pub(super) fn name(&self, tag: &str) -> String {
        format!("{}/web:{tag}", self.address)
    }

    pub(super) fn fail(&self, path: &str, faults: &[Fault]) {
        let all = &mut self.state.locked().faults;
        all.insert(path.to_owned(), faults.iter().rev().cloned().collect());
    }

    pub(super) fn guard(&self, guard: AuthScheme) {
        self.state.locked().guard = Some(guard);
    }

    /// Exempts `/v2/` from the guard.
    pub(super) fn open_root(&self) {
        self.state.locked().has_open_root = true;
    }

    pub(super) fn ignore_ranges(&self) {
        self.state.locked().ignores_ranges = true;
    }

    /// Returns the requests for this path so far.
    pub(super) fn requests(&self, path: &str) -> Vec<Request> {
        let state = self.state.locked();
        let requests = state.requests.iter();
        requests
            .filter(|request| request.path == path)
            .cloned()
            .collect()
    }
}

pub(super) fn blob_path(blob: &[u8]) -> String {
    format!("/v2/web/blobs/{}", digest::of(blob))
}

fn respond(mut stream: TcpStream, address: SocketAddr, state: &Mutex<State>) -> Option<()> {
    let request = read(&stream)?;
    let mut state = state.locked();
    state.requests.push(request.clone());
    let guard = state
        .guard
        .as_ref()
        .filter(|_| request.path != "/v2/" || !state.has_open_root);
    if let Some(response) = demand(&request, address, guard) {
        return stream.write_all(response.as_bytes()).ok();
    }
    let fault = state
        .faults
        .get_mut(&request.path)
        .and_then(|faults| match faults.len() {
            0 | 1 => faults.first().cloned(),
            _ => faults.pop(),
        });
    let file = state.files.get(&request.path).cloned();
    let ignores_ranges = state.ignores_ranges;
    drop(state);
    let body = match (&fault, file) {
        (Some(Fault::Status(status, body)), _) => {
            return stream
                .write_all(head(*status, "", body.len()).as_bytes())
                .and_then(|()| stream.write_all(body.as_bytes()))
                .ok();
        }
        (Some(Fault::Header(status, header)), _) => {
            return stream
                .write_all(head(*status, &format!("{header}\r\n"), 0).as_bytes())
                .ok();
        }
        (Some(Fault::Lie(body)), _) => body.clone(),
        (_, Some(body)) => body,
        (_, None) if request.path == "/v2/" => Vec::new(),
        (_, None) => return stream.write_all(head(404, "", 0).as_bytes()).ok(),
    };
    let from = request.range.filter(|_| !ignores_ranges);
    let rest = &body[from.unwrap_or(0).min(body.len())..];
    let status = if from.is_some() { 206 } else { 200 };
    stream
        .write_all(head(status, "", rest.len()).as_bytes())
        .ok()?;
    if request.method == "HEAD" {
        return Some(());
    }
    let (sent, hangs) = match fault {
        Some(Fault::Break(bytes)) => (bytes.min(rest.len()), false),
        Some(Fault::Hang(bytes)) => (bytes.min(rest.len()), true),
        Some(Fault::Lie(_) | Fault::Status(..) | Fault::Header(..)) | None => (rest.len(), false),
    };
    stream.write_all(&rest[..sent]).ok()?;
    if hangs {
        // Returns when the client closes the connection.
        let _ = stream.read(&mut [0]);
    }
    Some(())
}

/// Returns the response to a request without the right credentials.
fn demand(request: &Request, address: SocketAddr, guard: Option<&AuthScheme>) -> Option<String> {
    let rejected = |challenge: &str| head(401, &format!("WWW-Authenticate: {challenge}\r\n"), 0);
    match guard? {
        AuthScheme::Basic(credentials) => {
            (request.authorization != *credentials).then(|| rejected("Basic realm=\"x\""))
        }
        AuthScheme::Token { credentials, token } if request.path.starts_with("/token") => {
            let body = format!("{{\"access_token\":\"{token}\"}}");
            let known = request.authorization == *credentials || request.body.contains(credentials);
            Some(if known {
                head(200, "", body.len()) + &body
            } else {
                head(401, "", 0)
            })
        }
        AuthScheme::Busy if request.path.starts_with("/token") => Some(head(503, "", 0)),
        AuthScheme::Busy => {
            let challenge = format!("Bearer realm=\"http://{address}/token\"");
            Some(rejected(&challenge))
        }
        AuthScheme::Token { token, .. } => {
            let challenge = format!("Bearer realm=\"http://{address}/token\",service=\"tests\"");
            (request.authorization != format!("Bearer {token}")).then(|| rejected(&challenge))
        }
    }
}

fn head(status: u16, headers: &str, length: usize) -> String {
    format!("HTTP/1.1 {status} X\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n")
}

fn read(stream: &TcpStream) -> Option<Request> {
    let mut lines = BufReader::new(stream);
    let mut first = String::new();
    lines.read_line(&mut first).ok()?;
    let mut words = first.split(' ');
    let method = words.next()?.to_owned();
    let path = words.next()?;
    let mut request = Request {
        method,
        path: path.split('?').next()?.to_owned(),
        range: None,
        authorization: String::new(),
        body: String::new(),
    };
    let mut length = 0;
    loop {
        let mut line = String::new();
        lines.read_line(&mut line).ok()?;
        let Some((name, value)) = line.trim_end().split_once(": ") else {
            break;
        };
        match name.to_ascii_lowercase().as_str() {
            "range" => {
                request.range = value
                    .strip_prefix("bytes=")?
                    .strip_suffix('-')?
                    .parse()
                    .ok()
            }
            "authorization" => request.authorization = value.to_owned(),
            "content-length" => length = value.parse().ok()?,
            _ => {}
        }
    }
    lines.take(length).read_to_string(&mut request.body).ok()?;
    Some(request)
}
