//! One request: its version, path, query and body.

use std::{borrow::Cow, str::FromStr};

use bytes::Bytes;
use http::{HeaderMap, Method, Uri};
use serde::de::DeserializeOwned;

use crate::{any_case, error::ApiError, version::ApiVersion};

/// Values with which a query says no. Every other value means yes.
const NO: [&str; 5] = ["", "0", "no", "false", "none"];

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) version: ApiVersion,
    /// The whole path with its query, as the client has written it.
    pub(crate) target: String,
    /// Parts of the path after the version, decoded.
    pub(crate) path: Vec<String>,
    query: Vec<(String, String)>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Call {
    /// Reads everything except for the body.
    pub(crate) fn new(method: Method, uri: &Uri, headers: HeaderMap) -> Result<Self, ApiError> {
        let mut path: Vec<String> = uri
            .path()
            .split('/')
            .skip(1)
            .map(decoded)
            .collect::<Result<_, _>>()?;
        let version = match path.first().and_then(|part| ApiVersion::of_path(part)) {
            Some(version) => {
                path.remove(0);
                version?
            }
            None => ApiVersion::NEWEST,
        };
        let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        Ok(Self {
            method,
            version,
            target: uri.to_string(),
            path,
            query: query.into_owned().collect(),
            headers,
            body: Bytes::new(),
        })
    }

    /// Returns the first value of the name.
    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        let mut values = self.query.iter().filter(|(key, _)| key == name);
        values.next().map(|(_, value)| value.as_str())
    }

    /// Reads a flag that takes nearly everything as yes.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.value(name)
            .is_some_and(|value| !NO.contains(&value.trim().to_ascii_lowercase().as_str()))
    }

    /// Reads a flag for which only the spellings of the Go language are allowed.
    pub(crate) fn strict_flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.value(name) {
            None | Some("" | "0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
            Some(other) => Err(ApiError::malformed(format!(
                "invalid value for {name}: {other:?}; write true or false"
            ))),
        }
    }

    /// Reads a number that has to be there.
    pub(crate) fn number<N: FromStr>(&self, name: &str) -> Result<N, ApiError> {
        let text = self.value(name).unwrap_or_default();
        text.parse().map_err(|_| {
            ApiError::malformed(format!(
                "invalid {name} '{text}': it is not a number in the allowed range"
            ))
        })
    }

    /// Reads the body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        if self.body.iter().all(u8::is_ascii_whitespace) {
            return Err(ApiError::malformed(
                "the request has no body; send a JSON object",
            ));
        }
        any_case::from_slice(&self.body)
            .map_err(|error| ApiError::malformed(format!("invalid JSON: {error}")))
    }
}

/// Decodes `%2F` and the like.
fn decoded(part: &str) -> Result<String, ApiError> {
    let decoded = percent_encoding::percent_decode_str(part).decode_utf8();
    decoded
        .map(Cow::into_owned)
        .map_err(|_| ApiError::malformed("the path is not valid UTF-8"))
}
