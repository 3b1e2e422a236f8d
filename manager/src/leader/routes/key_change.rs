//! The request that changes the key of an ACME account (RFC 8555, section 7.3.5).
//!
//! The library's request returns the new key only with the response, so a lost response would lose the account.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{Request, header};
use instant_acme::{AccountCredentials, BodyWrapper, Error, HttpClient, Key, Problem};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};

use super::{account::kind_of, acme_http::AcmeClient};

const NONCE_ATTEMPTS: usize = 5;

/// Returns the credentials as JSON, with a key that the authority does not know yet.
pub(super) fn with_new_key(credentials: &AccountCredentials) -> Result<String, Error> {
    let (_, key) = Key::generate_pkcs8()?;
    let mut fields = serde_json::to_value(credentials)?;
    fields["key_pkcs8"] = encode(key.secret_pkcs8_der()).into();
    Ok(fields.to_string())
}

pub(super) fn account_url(credentials: &AccountCredentials) -> Result<Value, Error> {
    Ok(serde_json::to_value(credentials)?["id"].take())
}

pub(super) async fn send(
    client: &AcmeClient,
    directory: &str,
    old: &AccountCredentials,
    new: &AccountCredentials,
) -> Result<(), Error> {
    let (_, urls) = exchange(
        client,
        Request::get(directory).body(BodyWrapper::default())?,
    )
    .await?;
    let urls: Value = serde_json::from_slice(&urls)?;
    let (Some(url), Some(nonces)) = (urls["keyChange"].as_str(), urls["newNonce"].as_str()) else {
        return Err(Error::Str("the authority changes no keys"));
    };
    let account = account_url(old)?;
    let old = key_of(old)?;
    let new = key_of(new)?;
    let inner = signed(
        &new,
        &json!({"alg": "ES256", "jwk": jwk(&new), "url": url}),
        &json!({"account": account, "oldKey": jwk(&old)}),
    )?;
    let mut attempts = 1..NONCE_ATTEMPTS;
    loop {
        let (headers, _) =
            exchange(client, Request::head(nonces).body(BodyWrapper::default())?).await?;
        let nonce = headers
            .get("replay-nonce")
            .and_then(|nonce| nonce.to_str().ok())
            .ok_or_else(|| Error::Other("the authority sends no nonce".into()))?;
        let header = json!({"alg": "ES256", "kid": account, "nonce": nonce, "url": url});
        let request = Request::post(url)
            .header(header::CONTENT_TYPE, "application/jose+json")
            .body(serde_json::to_vec(&signed(&old, &header, &inner)?)?.into())?;
        match exchange(client, request).await {
            Err(Error::Api(problem))
                if kind_of(&problem) == "badNonce" && attempts.next().is_some() => {}
            result => return result.map(drop),
        }
    }
}

async fn exchange(
    client: &AcmeClient,
    mut request: Request<BodyWrapper<bytes::Bytes>>,
) -> Result<(http::HeaderMap, bytes::Bytes), Error> {
    let agent = header::HeaderValue::from_static(concat!("muster/", env!("CARGO_PKG_VERSION")));
    request.headers_mut().insert(header::USER_AGENT, agent);
    let mut response = client.request(request).await?;
    let body = response.body.into_bytes().await.map_err(Error::Other)?;
    if response.parts.status.is_success() {
        Ok((response.parts.headers, body))
    } else {
        Err(Error::Api(serde_json::from_slice::<Problem>(&body)?))
    }
}

fn key_of(credentials: &AccountCredentials) -> Result<EcdsaKeyPair, Error> {
    let der = credentials.private_key().secret_pkcs8_der();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &SystemRandom::new())
        .map_err(|_| Error::Crypto)
}

fn jwk(key: &EcdsaKeyPair) -> Value {
    // An uncompressed point is a tag and two coordinates.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    json!({"kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)})
}

fn signed(key: &EcdsaKeyPair, header: &Value, payload: &Value) -> Result<Value, Error> {
    let protected = encode(header.to_string());
    let payload = encode(payload.to_string());
    let signature = key
        .sign(
            &SystemRandom::new(),
            format!("{protected}.{payload}").as_bytes(),
        )
        .map_err(|_| Error::Crypto)?;
    Ok(json!({"protected": protected, "payload": payload, "signature": encode(signature)}))
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
