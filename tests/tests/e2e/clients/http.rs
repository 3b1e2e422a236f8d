//! Plain HTTP requests, written as a recorded client wrote them.

use std::io::{Read, Write};

use serde_json::Value;

/// Sends a request and returns the status line with the headers, and the body. Version 1.0 of the
/// protocol has no chunks, and the server closes the connection after its response.
pub(super) fn send(mut to: impl Read + Write, request: &str) -> (String, String) {
    let request = format!("{request} HTTP/1.0\r\nHost: api.moby.localhost\r\n\r\n");
    to.write_all(request.as_bytes()).expect("the server reads");
    let mut response = Vec::new();
    to.read_to_end(&mut response).expect("the server responds");
    let response = String::from_utf8(response).expect("the response is text");
    let (head, body) = response
        .split_once("\r\n\r\n")
        .expect("a response has headers");
    (head.to_owned(), body.to_owned())
}

/// Returns the body of a successful response.
pub(super) fn get(to: impl Read + Write, path: &str) -> Value {
    let (head, body) = send(to, &format!("GET {path}"));
    assert!(head.contains(" 200 OK"), "GET {path}: {head}\n{body}");
    serde_json::from_str(&body).expect("the body is JSON")
}
