//! Translates errors of Docker Engine into their meaning for a task. Only this module interprets
//! the engine's error messages.

use bollard::errors::Error;
use muster_types::{pin::ResolveError, task::TaskStatus};

use super::reference::ImageReference;
use crate::{
    executor::{ExecutorError, RegistryAccess, lines},
    words::cut,
};

const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;
const BAD_REQUEST: u16 = 400;

/// Pull errors that a retry cannot fix until somebody changes something.
const PULL_REJECTIONS: [&str; 9] = [
    "not found",
    "denied",
    "manifest unknown",
    "no such host",
    "does not exist",
    "unauthorized",
    "invalid reference format",
    "no matching manifest",
    "authentication required",
];

/// Classifies a registry error from Docker's message text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RegistryResponse {
    Denied,
    /// The registry did not respond.
    Silence,
    Absent,
    Other,
}

/// Messages and their meaning, checked in this order. "dial tcp" comes before "denied" because
/// a host may be denied the connection to its registry. "denied" comes before "does not exist"
/// because a registry may return "denied" to anonymous requests for images that it does not have.
const KNOWN_MESSAGES: [(&str, RegistryResponse); 20] = [
    ("manifest unknown", RegistryResponse::Absent),
    ("name unknown", RegistryResponse::Absent),
    ("dial tcp", RegistryResponse::Silence),
    ("denied", RegistryResponse::Denied),
    ("unauthorized", RegistryResponse::Denied),
    ("forbidden", RegistryResponse::Denied),
    ("authentication required", RegistryResponse::Denied),
    ("no basic auth credentials", RegistryResponse::Denied),
    ("no such host", RegistryResponse::Silence),
    ("connection refused", RegistryResponse::Silence),
    ("connection reset", RegistryResponse::Silence),
    ("no route to host", RegistryResponse::Silence),
    ("network is unreachable", RegistryResponse::Silence),
    ("timeout", RegistryResponse::Silence),
    ("deadline exceeded", RegistryResponse::Silence),
    ("tls: ", RegistryResponse::Silence),
    ("x509: ", RegistryResponse::Silence),
    ("http response to https client", RegistryResponse::Silence),
    ("not found", RegistryResponse::Absent),
    ("does not exist", RegistryResponse::Absent),
];

/// Start errors of an image that cannot run the command on any node of this platform.
const START_REJECTIONS: [&str; 5] = [
    "executable file not found",
    "exec format error",
    "no such file or directory",
    "permission denied",
    "is a directory",
];

/// Start errors of a rootless engine that has no permission to open the port.
const PORT_REJECTIONS: [&str; 2] = ["cannot expose privileged port", "bind: permission denied"];

pub(super) fn is_not_found(error: &Error) -> bool {
    matches!(
        error,
        Error::DockerResponseServerError {
            status_code: NOT_FOUND,
            ..
        }
    )
}

pub(super) fn is_conflict(error: &Error) -> bool {
    matches!(
        error,
        Error::DockerResponseServerError {
            status_code: CONFLICT,
            ..
        }
    )
}

/// Returns true if the engine did not respond at all, as opposed to responding with an error.
fn is_unavailable(error: &Error) -> bool {
    matches!(
        error,
        Error::RequestTimeoutError
            | Error::HyperLegacyError { .. }
            | Error::HyperResponseError { .. }
            | Error::IOError { .. }
            | Error::SocketNotFoundError(_)
    )
}

/// Converts an error about a container.
pub(super) fn of_container(error: Error) -> ExecutorError {
    if is_not_found(&error) {
        return ExecutorError::Gone;
    }
    match of_engine(error) {
        ExecutorError::Failed(text) if text.contains("does not support reading") => {
            lines::none_kept()
        }
        other => other,
    }
}

/// Converts an error without further context.
pub(super) fn of_engine(error: Error) -> ExecutorError {
    if is_unavailable(&error) {
        ExecutorError::Unavailable(format!("Docker Engine does not respond: {}", chain(&error)))
    } else {
        ExecutorError::Failed(said(error))
    }
}

pub(super) fn of_pull(image: &str, access: RegistryAccess<'_>, error: Error) -> ExecutorError {
    // The engine responds to a pull only after the registry has responded.
    if matches!(error, Error::RequestTimeoutError) {
        return ExecutorError::Failed(format!(
            "the registry of {image} did not respond; check that this host reaches it"
        ));
    }
    if is_unavailable(&error) {
        return of_engine(error);
    }
    let text = said(error);
    let classify = classify(&text, image);
    if classify == RegistryResponse::Denied {
        return access.denied(image, &text);
    }
    if contains_any(&without_name(&text, image), &PULL_REJECTIONS) {
        let next = match classify {
            RegistryResponse::Absent => "check its name, push the image, or load it on this node",
            RegistryResponse::Denied | RegistryResponse::Silence | RegistryResponse::Other => {
                "check its name, and that this node reaches its registry"
            }
        };
        ExecutorError::Rejected(format!("image {image} cannot be pulled: {text}; {next}"))
    } else {
        ExecutorError::Failed(format!("image {image} could not be pulled: {text}"))
    }
}

/// Returns whether the registry may have rejected the credentials of a pull.
pub(super) fn is_denied(image: &str, error: &Error) -> bool {
    let text = error.to_string();
    !is_unavailable(error)
        && match classify(&text, image) {
            RegistryResponse::Denied => true,
            // The containerd store passes on the registry's own words without its error code.
            RegistryResponse::Other => text.contains("error from registry:"),
            RegistryResponse::Silence | RegistryResponse::Absent => false,
        }
}

/// Returns true if an error message says that the registry rejects the credentials.
pub(super) fn is_denial(registry: &str, text: &str) -> bool {
    classify(text, registry) == RegistryResponse::Denied
}

fn classify(text: &str, image: &str) -> RegistryResponse {
    let text = without_name(text, image).to_lowercase();
    KNOWN_MESSAGES
        .iter()
        .find(|(words, _)| text.contains(words))
        .map_or(RegistryResponse::Other, |(_, classify)| *classify)
}

/// Removes all words that contain the image's name, alone or in an address. The name may contain
/// any of the strings that this module searches for.
fn without_name(text: &str, image: &str) -> String {
    fn parts(text: &str) -> Vec<&str> {
        text.split(['/', ':', '@', ',', '"', '\'']).collect()
    }
    let path = parts(ImageReference::parse(image).path());
    let is_other = |word: &&str| !parts(word).windows(path.len()).any(|part| part == path);
    text.split(' ')
        .filter(is_other)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Converts the error of a registry that was queried for `image`.
pub(super) fn of_registry(image: &str, error: Error) -> ResolveError {
    if is_unavailable(&error) {
        return ResolveError::Unknown(of_engine(error).to_string());
    }
    let text = said(error);
    match classify(&text, image) {
        RegistryResponse::Denied => ResolveError::Denied(text),
        RegistryResponse::Silence => ResolveError::Unreachable(text),
        RegistryResponse::Absent => ResolveError::Missing(text),
        RegistryResponse::Other => ResolveError::Unknown(text),
    }
}

pub(super) fn of_create(error: Error) -> ExecutorError {
    if contains_any(&error.to_string(), &["looking up volume plugin"]) {
        return ExecutorError::Rejected(format!(
            "the driver of a volume is missing: {}; install the plugin on this node, or choose \
             another driver",
            said(error)
        ));
    }
    match error {
        Error::DockerResponseServerError {
            status_code: BAD_REQUEST,
            ..
        } => ExecutorError::Rejected(said(error)),
        // This includes 404: the image has just disappeared, and a retry pulls it again.
        other => of_engine(other),
    }
}

pub(super) fn of_start(error: Error) -> ExecutorError {
    match of_container(error) {
        ExecutorError::Failed(text) if contains_any(&text, &PORT_REJECTIONS) => {
            ExecutorError::Rejected(format!(
                "Docker Engine is not allowed to open a published host port: {text}; publish port \
                 1024 or higher, or run Docker Engine as root"
            ))
        }
        // The causes in these messages are not about the command, but some have the same words.
        ExecutorError::Failed(text) if text.contains("while mounting volume") => {
            ExecutorError::Failed(format!(
                "a volume cannot be mounted: {text}; check the options of its driver, and that \
                 this node reaches the storage"
            ))
        }
        ExecutorError::Failed(text) if text.contains("/proc/sys/") => ExecutorError::Rejected(
            format!("a sysctl cannot be set: {text}; check its name and its value"),
        ),
        ExecutorError::Failed(text) if contains_any(&text, &START_REJECTIONS) => {
            ExecutorError::Rejected(format!(
                "the container cannot be started: {text}; check the command and the image"
            ))
        }
        ExecutorError::Failed(text) if text.contains("port is already allocated") => {
            ExecutorError::Failed(format!(
                "a published host port is taken by another container: {text}; stop that one or \
                 publish another port"
            ))
        }
        ExecutorError::Failed(text) if text.contains("address already in use") => {
            ExecutorError::Failed(format!(
                "a published host port is taken by another process: {text}; stop that one or \
                 publish another port"
            ))
        }
        other @ (ExecutorError::Failed(_)
        | ExecutorError::Rejected(_)
        | ExecutorError::Unavailable(_)
        | ExecutorError::Gone) => other,
    }
}

/// Returns the engine's own message without the client's text around it, as one line that is safe
/// to print on a terminal.
pub(super) fn said(error: Error) -> String {
    let text = match error {
        Error::DockerResponseServerError { message, .. } => message,
        Error::DockerStreamError { error } => error,
        other => chain(&other),
    };
    one_line(&text)
}

/// Returns an engine's message as one line that is safe to print on a terminal.
pub(super) fn one_line(text: &str) -> String {
    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    cut(
        words.collect::<Vec<_>>().join(" "),
        TaskStatus::MESSAGE_BYTES_MAX,
    )
}

/// Returns the error with its causes, because the client's own text is often only "client error
/// (Connect)".
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(next) = cause {
        let more = next.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = next.source();
    }
    text
}

fn contains_any(text: &str, needles: &[&str]) -> bool {
    let lower = text.to_lowercase();
    needles.iter().any(|needle| lower.contains(needle))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(status_code: u16, message: &str) -> Error {
        Error::DockerResponseServerError {
            status_code,
            message: message.to_owned(),
        }
    }

    #[test]
    fn a_pull_that_can_never_work_is_rejected_with_the_engines_words() {
        for (text, next) in [
            ("manifest unknown: x", "push the image"),
            ("dial tcp: lookup z: no such host", "reaches its registry"),
        ] {
            let ExecutorError::Rejected(said) =
                of_pull("web:1", RegistryAccess::Anonymous, server(500, text))
            else {
                panic!("{text}")
            };
            assert!(
                said.contains(text) && said.contains("check its name") && said.contains(next),
                "{said}"
            );
        }
        assert!(matches!(
            of_pull(
                "web:1",
                RegistryAccess::Anonymous,
                server(500, "toomanyrequests: slow down")
            ),
            ExecutorError::Failed(_)
        ));
    }

    #[test]
    fn registry_errors_are_classified_as_missing_denied_or_unreachable() {
        let missing = "manifest unknown: manifest unknown";
        assert_eq!(
            of_registry("web:1", server(404, missing)),
            ResolveError::Missing(missing.to_owned())
        );
        let hub = "errors:\ndenied: requested access to the resource is denied\nunauthorized: \
                   authentication required\n";
        let ResolveError::Denied(said) = of_registry("web:1", server(401, hub)) else {
            panic!("{hub}")
        };
        assert!(!said.contains('\n'), "one line: {said}");
        let pull =
            "pull access denied for y, repository does not exist or may require 'docker login'";
        assert!(matches!(
            of_registry("web:1", server(404, pull)),
            ResolveError::Denied(_)
        ));
        for text in [
            "Get \"https://z/v2/\": dial tcp: lookup z: no such host",
            "Get \"http://127.0.0.1:9/v2/\": dial tcp 127.0.0.1:9: connect: connection refused",
            "Get \"https://z/v2/\": net/http: TLS handshake timeout",
            "Get \"https://z/v2/\": x509: certificate signed by unknown authority",
            "Get \"https://z/v2/\": dial tcp 10.0.0.1:443: connect: permission denied",
        ] {
            assert_eq!(
                of_registry("web:1", server(500, text)),
                ResolveError::Unreachable(text.to_owned())
            );
        }
        assert!(matches!(
            of_registry("web:1", server(500, "toomanyrequests: slow down")),
            ResolveError::Unknown(_)
        ));
        let away = Error::IOError {
            err: std::io::ErrorKind::ConnectionRefused.into(),
        };
        assert!(
            matches!(of_registry("web:1", away), ResolveError::Unknown(said) if said.contains("engine unavailable"))
        );
    }

    #[test]
    fn the_name_of_an_image_does_not_affect_the_classification() {
        for image in [
            "enix/x509-certificate-exporter:3",
            "org/mtls:1",
            "z:5000/org/access-denied:1",
            "timeout-proxy",
        ] {
            let tagged = ImageReference::parse(image).tagged();
            let unknown =
                format!("manifest for {tagged} not found: manifest unknown: manifest unknown");
            assert_eq!(
                of_registry(image, server(404, &unknown)),
                ResolveError::Missing(unknown)
            );
            let gone = format!("reference \"{tagged}\": not found");
            assert_eq!(
                of_registry(image, server(404, &gone)),
                ResolveError::Missing(gone)
            );
            let name = ImageReference::parse(image).path();
            let busy =
                format!("Get \"https://z/v2/{name}/manifests/1\": toomanyrequests: slow down");
            assert_eq!(
                of_registry(image, server(500, &busy)),
                ResolveError::Unknown(busy.clone())
            );
            assert!(
                matches!(
                    of_pull(image, RegistryAccess::Anonymous, server(500, &busy)),
                    ExecutorError::Failed(_)
                ),
                "{image}"
            );
        }
        let hidden = "pull access denied for a, repository does not exist";
        assert!(matches!(
            of_registry("a:1", server(404, hidden)),
            ResolveError::Denied(_)
        ));
    }

    #[test]
    fn registry_errors_are_shortened_and_lose_control_characters() {
        let loud = format!("denied:\u{1b}[2J\r\u{7}\u{9b}5A {}", "no ".repeat(1_000));
        let ResolveError::Denied(said) = of_registry("web:1", server(401, &loud)) else {
            panic!("{loud}")
        };
        assert!(
            said.starts_with("denied: [2J 5A no no") && said.ends_with('…'),
            "{said}"
        );
        assert!(
            said.len() <= TaskStatus::MESSAGE_BYTES_MAX && !said.contains(char::is_control),
            "{said}"
        );
        let ExecutorError::Rejected(said) = of_create(server(400, "no\u{1b}[2Jname")) else {
            panic!("{loud}")
        };
        assert_eq!(said, "no [2Jname");
    }

    #[test]
    fn a_command_that_is_not_there_is_rejected_and_a_taken_port_is_not() {
        let missing = "OCI runtime create failed: exec: \"nope\": executable file not found in \
                       $PATH: unknown";
        assert!(matches!(
            of_start(server(400, missing)),
            ExecutorError::Rejected(_)
        ));
        let taken = "driver failed programming external connectivity: port is already allocated";
        assert!(matches!(
            of_start(server(500, taken)),
            ExecutorError::Failed(_)
        ));
        assert!(matches!(
            of_start(server(404, "No such container: x")),
            ExecutorError::Gone
        ));
    }

    #[test]
    fn volumes_and_sysctls_are_no_fault_of_the_command() {
        let mount = "error while mounting volume '/var/lib/docker/volumes/data/_data': failed to \
                     mount local volume: mount :/x:/var/lib/docker/volumes/data/_data, data: \
                     addr=10.0.0.9: permission denied";
        assert!(matches!(
            of_start(server(500, mount)),
            ExecutorError::Failed(said) if said.contains("options of its driver")
        ));
        let sysctl =
            "error during container init: open /proc/sys/net/core/none: no such file or directory";
        assert!(
            matches!(of_start(server(400, sysctl)), ExecutorError::Rejected(said) if said.contains("check its name"))
        );
        let plugin = "error looking up volume plugin rexray: plugin \"rexray\" not found";
        assert!(matches!(
            of_create(server(404, plugin)),
            ExecutorError::Rejected(said) if said.contains("install the plugin")
        ));
    }

    #[test]
    fn a_port_that_a_rootless_engine_may_not_open_is_no_fault_of_the_image() {
        let forbidden = "driver failed programming external connectivity on endpoint web.1: Error \
                         starting userland proxy: error while calling PortManager.AddPort(): \
                         cannot expose privileged port 80, you can add \
                         'net.ipv4.ip_unprivileged_port_start=80' to /etc/sysctl.conf (currently \
                         1024): listen tcp4 0.0.0.0:80: bind: permission denied";
        let ExecutorError::Rejected(said) = of_start(server(500, forbidden)) else {
            panic!("another try is the same")
        };
        assert!(
            said.contains("port 1024 or higher") && !said.contains("check the command"),
            "{said}"
        );
    }

    #[test]
    fn a_refused_connection_means_that_the_engine_is_unavailable() {
        let rejected = Error::IOError {
            err: std::io::ErrorKind::ConnectionRefused.into(),
        };
        assert!(matches!(
            of_container(rejected),
            ExecutorError::Unavailable(_)
        ));
    }
}
