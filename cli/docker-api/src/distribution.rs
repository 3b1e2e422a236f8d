//! Images in registries, for clients that pin the digest themselves, and logins at registries.
//!
//! The engine of this host asks the registries.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use muster_proto::v1;
use muster_types::{
    parse,
    registry::{Login, LoginSecret, Registry},
};
use serde_json::{Map, Value, json};

use crate::{
    answer::{self, Outcome},
    api::Api,
    call::Call,
    error::ApiError,
};

/// Header with the client's login for a registry.
const LOGIN: &str = "x-registry-auth";
/// Clients in Go write the padding, and some others do not.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(crate) async fn inspect(api: &Api, call: &Call, name: &str) -> Outcome {
    // Docker asks without a login if it cannot read the one of the client.
    let login = registry_auth(call).ok().flatten().map(|login| Login {
        // Clients send the login for the image that they name. Some of them leave the registry out.
        registry: Registry::of_image(name),
        ..login
    });
    let request = v1::DescribeImageRequest {
        image: name.to_owned(),
        login: login.as_ref().map(Into::into),
    };
    let found = api.images().describe(request).await?.into_inner();
    answer::ok(&described(&found))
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

/// Checks a login at its registry. The client keeps it.
pub(crate) async fn login(api: &Api, call: &Call) -> Outcome {
    let written: Map<String, Value> = call.json()?;
    let login = read(written)?.ok_or_else(|| {
        ApiError::malformed("the login has no password; send one, or an identity token")
    })?;
    let request = v1::CheckLoginRequest {
        login: Some((&login).into()),
    };
    let checked = api.images().check_login(request).await?.into_inner();
    let token = checked.issued.map(|issued| issued.identity_token);
    answer::ok(&json!({
        "Status": "Login Succeeded",
        "IdentityToken": token.unwrap_or_default(),
    }))
}

/// Returns the login that the client sends for the registry of an image. A login without an address is for
/// Docker Hub.
pub(crate) fn registry_auth(call: &Call) -> Result<Option<Login>, ApiError> {
    let Some(header) = call.headers.get(LOGIN).filter(|header| !header.is_empty()) else {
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

/// Reads a login. Clients write the names of its fields in different cases.
fn read(written: Map<String, Value>) -> Result<Option<Login>, ApiError> {
    let fields = written.into_iter().filter_map(|(name, value)| match value {
        Value::String(text) if !text.is_empty() => Some((name.to_ascii_lowercase(), text)),
        _ => None,
    });
    let mut fields: BTreeMap<String, String> = fields.collect();
    let secret = if let Some(token) = fields.remove("identitytoken") {
        LoginSecret::IdentityToken(token)
    } else if let Some(password) = fields.remove("password") {
        LoginSecret::Password(password)
    } else if fields.contains_key("registrytoken") {
        return Err(ApiError::not_implemented(
            "a registry token ends before all nodes have pulled; send a user name and a password, or an identity token",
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
    Ok(Some(Login {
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

    fn sent(header: &str) -> Result<Option<Login>, u16> {
        let mut headers = HeaderMap::new();
        headers.insert(LOGIN, HeaderValue::try_from(header).expect(header));
        let uri = "/services/create".parse().expect("a path");
        let call = Call::new(Method::POST, &uri, headers).expect("a call");
        registry_auth(&call).map_err(|refused| refused.status.as_u16())
    }

    #[test]
    fn a_login_comes_with_and_without_padding() {
        let login = Login {
            registry: parse::registry("registry.example:5000").expect("an address"),
            username: "anna".to_owned(),
            secret: LoginSecret::Password("hunter2??>".to_owned()),
        };
        let text = r#"{"username":"anna","password":"hunter2??>","email":null,"serveraddress":"https://registry.example:5000/v2/"}"#;
        for header in [PADDED.encode(text), URL_SAFE_NO_PAD.encode(text)] {
            assert_eq!(sent(&header), Ok(Some(login.clone())), "{header}");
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
        let login = Login {
            registry: Registry::docker_hub(),
            username: String::new(),
            secret: LoginSecret::IdentityToken("eyJ0".to_owned()),
        };
        assert_eq!(sent, Ok(Some(login)));
    }

    #[test]
    fn an_empty_login_is_none() {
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
