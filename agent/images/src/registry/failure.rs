//! Converts failed requests and error responses into a [`RegistryError`].
//!
//! An error code in the body takes precedence over the HTTP status. Users see the registry's own message, so it is
//! shortened to one line without control characters.

use std::error::Error;

use serde::Deserialize;

use super::tls::NoHostRoots;
use crate::error::RegistryError;

/// Maximum number of characters that are shown of a message from a server or a library.
const MESSAGE_CHARS_MAX: usize = 300;

/// The body of an error, as the distribution specification has it.
#[derive(Deserialize)]
struct Envelope {
    errors: Vec<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    code: String,
    #[serde(default)]
    message: String,
}

/// Converts the status and the body of a response that is not a success.
pub(super) fn of_response(status: u16, body: &[u8]) -> RegistryError {
    match serde_json::from_slice::<Envelope>(body) {
        Ok(envelope) if !envelope.errors.is_empty() => of_envelope(status, &envelope),
        Ok(_) | Err(_) => of_status(status, &String::from_utf8_lossy(body)),
    }
}

fn of_envelope(status: u16, envelope: &Envelope) -> RegistryError {
    let Some(first) = envelope.errors.first() else {
        return of_status(status, "");
    };
    let text = match first.message.as_str() {
        "" => one_line(&first.code.to_lowercase().replace('_', " ")),
        message => one_line(message),
    };
    match first.code.as_str() {
        "UNAUTHORIZED" | "DENIED" => RegistryError::Denied(text),
        "MANIFEST_UNKNOWN"
        | "NAME_UNKNOWN"
        | "BLOB_UNKNOWN"
        | "MANIFEST_BLOB_UNKNOWN"
        | "NOT_FOUND" => RegistryError::Missing(text),
        _ => of_status(status, &text),
    }
}

fn of_status(status: u16, body: &str) -> RegistryError {
    let mut text = one_line(body);
    // The HTML page of a proxy is of no use in a message.
    if text.is_empty() || text.starts_with('<') {
        text = format!("status {status}");
    }
    match status {
        401 | 403 => RegistryError::Denied(text),
        404 => RegistryError::Missing(text),
        _ => RegistryError::Unknown(text),
    }
}

/// Converts an error without a response.
pub(super) fn of_request(error: reqwest::Error) -> RegistryError {
    let text = root_cause(&error);
    match tls_error(&error) {
        // The server does not speak TLS at all.
        Some(rustls::Error::InvalidMessage(_)) => RegistryError::Unreachable(format!(
            "{text}; list a registry without TLS under insecure-registries in /etc/docker/daemon.json"
        )),
        Some(error) => of_tls(error),
        None if error.is_builder() => RegistryError::Unknown(text),
        None => RegistryError::Unreachable(text),
    }
}

pub(super) fn of_tls(error: &rustls::Error) -> RegistryError {
    match error {
        rustls::Error::Other(inner) if inner.0.is::<NoHostRoots>() => RegistryError::NoHostRoots,
        _ => RegistryError::Tls(describe_tls(error)),
    }
}

/// Finds the error of `rustls` in a chain of causes.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(tls) = error.downcast_ref::<rustls::Error>() {
        return Some(tls);
    }
    // `source` skips the error that an `io::Error` wraps.
    if let Some(io_error) = error.downcast_ref::<std::io::Error>()
        && let Some(wrapped) = io_error.get_ref()
    {
        return tls_error(wrapped);
    }
    tls_error(error.source()?)
}

fn describe_tls(error: &rustls::Error) -> String {
    use rustls::{AlertDescription, CertificateError, Error};
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)) => {
            "this host does not trust its certificate".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "it requires a client certificate".to_owned()
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "it requires a client certificate, or its key is not RSA, P-256, P-384 or Ed25519"
                .to_owned()
        }
        _ => one_line(&error.to_string()),
    }
}

/// Returns the innermost cause. The outer ones only repeat the address.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    one_line(&cause.to_string())
}

/// Returns a short text without control characters.
fn one_line(text: &str) -> String {
    let printable = text.replace(char::is_control, " ");
    let words: Vec<&str> = printable.split_whitespace().collect();
    let line = words.join(" ").trim_end_matches('.').to_owned();
    match line.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_count_more_than_the_status() {
        let body =
            |code: &str| format!(r#"{{"errors":[{{"code":"{code}","message":"no\n{code}"}}]}}"#);
        let of = |status, code: &str| of_response(status, body(code).as_bytes());
        assert_eq!(
            of(404, "MANIFEST_UNKNOWN"),
            RegistryError::Missing("no MANIFEST_UNKNOWN".to_owned())
        );
        assert!(matches!(of(404, "DENIED"), RegistryError::Denied(_)));
        assert!(matches!(
            of(429, "TOOMANYREQUESTS"),
            RegistryError::Unknown(_)
        ));
        assert!(matches!(of(403, "ODD"), RegistryError::Denied(_)));
        let silent = br#"{"errors":[{"code":"NAME_UNKNOWN"}]}"#;
        let missing = RegistryError::Missing("name unknown".to_owned());
        assert_eq!(of_response(404, silent), missing);
    }

    #[test]
    fn pages_and_control_characters_are_not_shown() {
        let page = of_response(502, b"<html>Bad Gateway</html>");
        assert_eq!(page, RegistryError::Unknown("status 502".to_owned()));
        let RegistryError::Denied(text) = of_response(401, "\u{1b}[2J no".repeat(200).as_bytes())
        else {
            panic!("rejected credentials")
        };
        assert!(!text.contains(char::is_control) && text.chars().count() == MESSAGE_CHARS_MAX + 1);
    }
}
