//! The node's copy of the route table. It is on disk, so the node serves its routes after a restart without a manager.
//!
//! The table has private keys, and is encrypted with a key that is derived from the node's own.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use muster_types::route::table::{RouteTable, SecretString};
use ring::{
    aead::{self, Aad, LessSafeKey, Nonce},
    hkdf,
};
use serde::{Deserialize, Serialize, Serializer, ser::Error};

use crate::{ingress, store::kept::PersistedValue};

/// The writer of the file encrypts, so a session does not wait for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRouteTable {
    #[serde(rename(deserialize = "sealed"), skip_serializing)]
    read: Option<String>,
    #[serde(rename(serialize = "sealed"), skip_deserializing)]
    to_write: Option<TableToSeal>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TableToSeal(Arc<RouteTable>, SecretString);

fn cipher(node_key: &SecretString) -> Option<LessSafeKey> {
    let key =
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"muster route table, 1").extract(node_key.0.as_bytes());
    Some(LessSafeKey::new(
        key.expand(&[], &aead::AES_256_GCM).ok()?.into(),
    ))
}

impl Serialize for TableToSeal {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut bytes = serde_json::to_vec(&self.0).map_err(S::Error::custom)?;
        let nonce = rand::random();
        cipher(&self.1)
            .and_then(|cipher| {
                cipher
                    .seal_in_place_append_tag(
                        Nonce::assume_unique_for_key(nonce),
                        Aad::empty(),
                        &mut bytes,
                    )
                    .ok()
            })
            .ok_or_else(|| S::Error::custom("the routes cannot be encrypted"))?;
        bytes.extend(nonce);
        out.serialize_str(&BASE64_STANDARD.encode(bytes))
    }
}

fn open(sealed: &str, node_key: &SecretString) -> Option<RouteTable> {
    let mut bytes = BASE64_STANDARD.decode(sealed).ok()?;
    let (bytes, nonce) = bytes.split_last_chunk_mut()?;
    serde_json::from_slice(
        cipher(node_key)?
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), bytes)
            .ok()?,
    )
    .ok()
}

#[derive(Debug)]
pub(crate) struct NodeRoutes {
    pub(crate) ingress: ingress::Handle,
    stored: PersistedValue<StoredRouteTable>,
    node_key: SecretString,
}

impl NodeRoutes {
    /// Gives the stored table to the ingress.
    pub(crate) fn restore(
        ingress: ingress::Handle,
        stored: PersistedValue<StoredRouteTable>,
        node_key: SecretString,
    ) -> Self {
        let routes = Self {
            ingress,
            stored,
            node_key,
        };
        match routes
            .stored
            .get()
            .read
            .map(|sealed| open(&sealed, &routes.node_key))
        {
            Some(Some(table)) => routes.set(Arc::new(table)),
            Some(None) => {
                tracing::warn!("the stored routes cannot be decrypted; waiting for a manager")
            }
            None => {}
        }
        routes
    }

    pub(crate) fn set(&self, table: Arc<RouteTable>) {
        let to_write =
            (!table.services.is_empty()).then(|| TableToSeal(table.clone(), self.node_key.clone()));
        self.stored.set(StoredRouteTable {
            read: None,
            to_write,
        });
        self.ingress.set_routes(table);
    }
}
