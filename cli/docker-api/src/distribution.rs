//! Images in registries, for clients that pin the digest themselves, and registry credentials.
//!
//! The engine of this host queries the registries.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use muster_proto::v1;
use muster_types::{
    parse,
    registry::{Registry, RegistryCredentials, RegistrySecret},
};
use serde_json::{Map, Value, json};

use crate::{
    api::Api,
    call::Call,
    error::ApiError,
    response::{self, Outcome},
};

/// Header with the client's credentials for a registry.
const AUTH_HEADER: &str = "x-registry-auth";
/// Clients in Go write the padding, and some others do not.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(crate) async fn inspect(api: &Api, call: &Call, name: &str) -> Outcome {
    // Docker queries without credentials if it cannot read those of the client.
    let credentials = registry_auth(call)
        .ok()
        .flatten()
        .map(|credentials| RegistryCredentials {
            // Clients send the credentials for the image that they name. Some of them leave the registry out.
            registry: Registry::of_image(name),
            ..credentials
        });
    let request = v1::DescribeImageRequest {
        image: name.to_owned(),
        login: credentials.as_ref().map(Into::into),
    };
    let found = api.images().describe(request).await?.into_inner();
    response::ok(&described(&found))
}

fn described(found: &v1::DescribeImageResponse) -> Value {
    let platforms = found.platforms.iter().map(|platform| {
        let mut shown = json!({"architecture": platform.architecture, "os": platform.os});
        if !platform.variant.is_empty() {
            shown["variant"] = json!(platform.variant);
        }
        shown
    });
    json!({
        "Descriptor": {
            "mediaType": found.media_type,
            "digest": found.digest,
            "size": found.size_bytes,
        },
        "Platforms": platforms.collect::<Vec<_>>(),
    })
}

/// Checks credentials at their registry. The client stores them.
pub(crate) async fn login(api: &Api, call: &Call) -> Outcome {
    let written: Map<String, Value> = call.json()?;
    let credentials = read(written)?.ok_or_else(|| {
        ApiError::malformed("the credentials have no password; send one, or an identity token")
    })?;
    let request = v1::CheckLoginRequest {
        login: Some((&credentials).into()),
    };
    let checked = api.images().check_login(request).await?.into_inner();
    let token = checked.issued.map(|issued| issued.identity_token);
    response::ok(&json!({
        "Status": "Login Succeeded",
        "IdentityToken": token.unwrap_or_default(),
    }))
}

/// Returns the credentials that the client sends for the registry of an image. Credentials without an
/// address are for
/// Docker Hub.
pub(crate) fn registry_auth(call: &Call) -> Result<Option<RegistryCredentials>, ApiError> {
    let Some(header) = call
        .headers
        .get(AUTH_HEADER)
        .filter(|header| !header.is_empty())
    else {
        return Ok(None);
    };
    let unreadable =
        |why: String| ApiError::malformed(format!("invalid X-Registry-Auth header: {why}"));
    let text = BASE64
        .decode(header)
        .map_err(|error| unreadable(error.to_string()))?;
    let written = serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
    read(written)
}

/// Reads credentials. Clients write the field names in different cases.
fn read(written: Map<String, Value>) -> Result<Option<RegistryCredentials>, ApiError> {
    let fields = written.into_iter().filter_map(|(name, value)| match value {
        Value::String(text) if !text.is_empty() => Some((name.to_ascii_lowercase(), text)),
        _ => None,
    });
    let mut fields: BTreeMap<String, String> = fields.collect();
    let secret = if let Some(token) = fields.remove("identitytoken") {
        RegistrySecret::IdentityToken(token)
    } else if let Some(password) = fields.remove("password") {
        RegistrySecret::Password(password)
    } else if fields.contains_key("registrytoken") {
        return Err(ApiError::not_implemented(
            "a registry token expires before all nodes have pulled; send a user name and a \
             password, or an identity token",
        ));
    } else {
        return Ok(None);
    };
    let registry = match fields.get("serveraddress") {
        Some(address) => {
            parse::registry(address).map_err(|error| ApiError::malformed(error.to_string()))?
        }
        None => Registry::docker_hub(),
    };
    Ok(Some(RegistryCredentials {
        registry,
        username: fields.remove("username").unwrap_or_default(),
        secret,
    }))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE as PADDED, URL_SAFE_NO_PAD};
    use http::{HeaderMap, HeaderValue, Method};

    use super::*;

    fn sent(header: &str) -> Result<Option<RegistryCredentials>, u16> {
        let mut headers = HeaderMap::new();
        headers.insert(AUTH_HEADER, HeaderValue::try_from(header).expect(header));
        let uri = "/services/create".parse().expect("a path");
        let call = Call::new(Method::POST, &uri, headers).expect("a call");
        registry_auth(&call).map_err(|rejected| rejected.status.as_u16())
    }

    #[test]
    fn credentials_come_with_and_without_padding() {
        let credentials = RegistryCredentials {
            registry: parse::registry("registry.example:5000").expect("an address"),
            username: "anna".to_owned(),
            secret: RegistrySecret::Password("hunter2??>".to_owned()),
        };
        let text = r#"{"username":"anna","password":"hunter2??>","email":null,"serveraddress":"https://registry.example:5000/v2/"}"#;
        for header in [PADDED.encode(text), URL_SAFE_NO_PAD.encode(text)] {
            assert_eq!(sent(&header), Ok(Some(credentials.clone())), "{header}");
        }
        assert_eq!(
            sent(&STANDARD.encode(text)),
            Err(400),
            "it has another alphabet"
        );
    }

    #[test]
    fn names_of_fields_have_any_case() {
        let sent = sent(&PADDED.encode(r#"{"IdentityToken":"eyJ0","Password":""}"#));
        let credentials = RegistryCredentials {
            registry: Registry::docker_hub(),
            username: String::new(),
            secret: RegistrySecret::IdentityToken("eyJ0".to_owned()),
        };
        assert_eq!(sent, Ok(Some(credentials)));
    }

    #[test]
    fn empty_credentials_are_none() {
        assert_eq!(
            (sent("e30="), sent("e30"), sent("")),
            (Ok(None), Ok(None), Ok(None))
        );
        for wrong in ["bnVsbA==", "x", "W10="] {
            assert_eq!(sent(wrong), Err(400), "{wrong}");
        }
        assert_eq!(
            sent(&PADDED.encode(r#"{"registrytoken":"eyJ0"}"#)),
            Err(501)
        );
    }

    #[test]
    fn an_image_has_a_descriptor_and_platforms() {
        let platform = |architecture: &str, variant: &str| v1::ImagePlatform {
            os: "linux".to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        };
        let shown = described(&v1::DescribeImageResponse {
            digest: "sha256:ab".to_owned(),
            media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
            size_bytes: 1024,
            platforms: vec![platform("amd64", ""), platform("arm64", "v8")],
        });
        expect_test::expect![[r#"
            {
              "Descriptor": {
                "mediaType": "application/vnd.oci.image.index.v1+json",
                "digest": "sha256:ab",
                "size": 1024
              },
              "Platforms": [
                {
                  "architecture": "amd64",
                  "os": "linux"
                },
                {
                  "architecture": "arm64",
                  "os": "linux",
                  "variant": "v8"
                }
              ]
            }"#]]
        .assert_eq(&serde_json::to_string_pretty(&shown).expect("JSON"));
    }
}
