//! Interprets the error response of an S3 server: whether to retry the request, and what to tell the user.
//!
//! This module is pure. Whatever the server sends, the message is one short line without control characters.

use reqwest::{Method, StatusCode};

/// Maximum number of characters of the server's own message.
const MESSAGE_CHARS_MAX: usize = 300;

/// The error document of a response. Its parts are empty if a proxy has responded.
#[derive(Debug)]
pub(super) struct Rejection {
    status: StatusCode,
    code: String,
    message: String,
}

/// Returns the text of the first element with this name, in one line.
fn element(document: &str, name: &str) -> String {
    let rest = document
        .split_once(&format!("<{name}>"))
        .map_or("", |(_, rest)| rest);
    let text: String = rest
        .chars()
        .take_while(|c| *c != '<')
        .take(MESSAGE_CHARS_MAX)
        .collect();
    let mut text = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    for (entity, character) in [
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ] {
        text = text.replace(entity, character);
    }
    text
}

impl Rejection {
    pub(super) fn read(status: StatusCode, body: &[u8]) -> Self {
        let document = String::from_utf8_lossy(body);
        Self {
            status,
            code: element(&document, "Code"),
            message: element(&document, "Message"),
        }
    }

    /// Returns whether the object or the requested range does not exist.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self.code.as_str(), "NoSuchKey" | "InvalidRange")
    }

    /// Returns whether the server wants the bucket in the host name. S3 has no code for that.
    pub(super) fn demands_virtual_host(&self) -> bool {
        let text = format!("{} {}", self.code, self.message)
            .to_lowercase()
            .replace([' ', '-'], "");
        ["virtualhost", "pathstyle", "secondleveldomain"]
            .iter()
            .any(|word| text.contains(word))
    }

    fn is_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE || self.code.contains("Quota")
    }

    /// Returns whether a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        let is_server_error =
            self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED;
        let is_busy = matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT
        );
        let has_failed_in_transit = matches!(self.code.as_str(), "RequestTimeout" | "BadDigest");
        (is_server_error || is_busy || has_failed_in_transit) && !self.is_full()
    }

    /// Returns the rest of a sentence that begins with the store's name: the problem, the server's reason, and the next
    /// step.
    pub(super) fn explain(&self, method: &Method) -> String {
        let (problem, next_step) = match self.code.as_str() {
            "NoSuchBucket" => ("does not exist", "create the bucket, or check the URL"),
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => (
                "rejects the credentials",
                "check the access key and the secret key",
            ),
            "AuthorizationQueryParametersError"
            | "AuthorizationHeaderMalformed"
            | "PermanentRedirect"
            | "InvalidRegion"
            | "IllegalLocationConstraintException" => (
                "is in another region",
                "use its host name, and add AWS_REGION to the credentials",
            ),
            "RequestTimeTooSkewed" => ("rejects the time", "set this host's clock"),
            _ if self.demands_virtual_host() => (
                "needs the bucket in its host name",
                "write the server's DNS name in the URL, and no IP address",
            ),
            _ if self.is_full() => ("is full", "make room there, or raise its quota"),
            "AccessDenied" if method != Method::GET => (
                "denies a change",
                "check the account's limits, and allow the credentials to write and delete objects",
            ),
            "AccessDenied" => (
                "denies access",
                "check the account's limits, the rights of the credentials, and this host's clock",
            ),
            _ if self.is_transient() => ("is unavailable", "check the server, and try again later"),
            _ => ("rejects a request", "check the server and the URL"),
        };
        let status = match self.code.as_str() {
            "" => self.status.to_string(),
            code => format!("{} {code}", self.status.as_u16()),
        };
        match self.message.trim_end_matches('.') {
            "" => format!("{problem} ({status}); {next_step}"),
            message => format!("{problem} ({status}: {message}); {next_step}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_sentence_has_the_servers_reason_and_the_next_step() {
        for (status, code, message, sentence, is_transient) in [
            (
                403,
                "AccessDenied",
                "Cap\n exceeded.",
                "denies a change (403 AccessDenied: Cap exceeded); check the account's",
                false,
            ),
            (
                400,
                "AuthorizationHeaderMalformed",
                "expected &apos;garage&apos;",
                "expected 'garage'); use its host name, and add AWS_REGION",
                false,
            ),
            (
                503,
                "SlowDown",
                "",
                "is unavailable (503 SlowDown); check",
                true,
            ),
            (502, "", "", "is unavailable (502 Bad Gateway); check", true),
            (507, "XMinioStorageFull", "", "is full", false),
            (501, "NotImplemented", "", "rejects a request", false),
        ] {
            let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            let rejection = Rejection::read(StatusCode::from_u16(status).unwrap(), body.as_bytes());
            let said = rejection.explain(&Method::PUT);
            assert!(said.contains(sentence), "{said}");
            assert_eq!(rejection.is_transient(), is_transient, "{said}");
        }
    }

    proptest! {
        #[test]
        fn any_response_gives_one_short_line(text in "(<Code>|<Message>|&lt;|.|\n|\x1b|x{400}){0,12}") {
            let said = Rejection::read(StatusCode::BAD_REQUEST, text.as_bytes()).explain(&Method::GET);
            prop_assert!(said.chars().count() < 800 && !said.contains(char::is_control));
        }
    }
}
