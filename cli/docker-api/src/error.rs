//! Errors with the status codes of Docker, because clients decide by them.

use http::StatusCode;
use muster_docker::SpecError;
use muster_proto::metadata::NO_MANAGER_METADATA;
use tonic::{Code, Status};

/// Part of the message of a change that was made for an old version. Clients match on these words.
const OUT_OF_SEQUENCE: &str = "update out of sequence";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

/// Rejects what the engine does not have.
pub(crate) fn instead(what: &str, next: &str) -> ApiError {
    ApiError::not_implemented(format!("this host's engine cannot {what}; {next}"))
}

/// Docker has the same response for an unknown path and a wrong method.
pub(crate) fn no_such_page() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "page not found")
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    /// The request makes no sense as it is.
    pub(crate) fn malformed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// `kind` is the name of the object in Docker's messages, such as `service`.
    pub(crate) fn missing(kind: &str, wanted: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{kind} {wanted} not found"))
    }

    pub(crate) fn not_implemented(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// The change was made for another version of the object than the present one.
    pub(crate) fn out_of_sequence() -> Self {
        Self::internal(format!(
            "rpc error: code = Unknown desc = {OUT_OF_SEQUENCE}"
        ))
    }
}

impl From<SpecError> for ApiError {
    fn from(error: SpecError) -> Self {
        match error {
            SpecError::Malformed(message) => Self::malformed(message),
            SpecError::Unsupported(message) => Self::not_implemented(message),
        }
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        if status.metadata().contains_key(NO_MANAGER_METADATA) {
            // Clients match on the first sentence.
            let mut message = "This node is not a swarm manager. ".to_owned();
            let mut reason = status.message().chars();
            message.extend(reason.next().map(|first| first.to_ascii_uppercase()));
            message.push_str(reason.as_str());
            return Self::new(StatusCode::SERVICE_UNAVAILABLE, message);
        }
        let code = match status.code() {
            Code::Aborted => return Self::out_of_sequence(),
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(code, status.message())
    }
}
