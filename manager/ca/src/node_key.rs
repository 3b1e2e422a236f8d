//! A node's own key. It is created on the node and never leaves it. Only its public half is sent,
//! to be signed.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};

use super::error::CaError;

pub struct NodeKey(pub(super) KeyPair);

/// Omits the key.
impl std::fmt::Debug for NodeKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("NodeKey(..)")
    }
}

impl NodeKey {
    pub fn generate() -> Result<Self, CaError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .map(Self)
            .map_err(CaError::Issue)
    }

    /// Restores a key from the output of [`NodeKey::key_pem`].
    pub fn from_pem(key_pem: &str) -> Result<Self, CaError> {
        KeyPair::from_pem(key_pem)
            .map(Self)
            .map_err(CaError::NodeKey)
    }

    /// Returns the input for [`super::Authority::sign`]: a SubjectPublicKeyInfo in DER.
    #[must_use]
    pub fn public_der(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// Returns the private key. Secret.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.0.serialize_pem()
    }
}
