//! Questions that a manager asks its own host before it accepts a spec. The daemon implements them
//! with its agent's executor.

use async_trait::async_trait;
use muster_types::{
    endpoint::Protocol,
    pin::{Resolution, Unresolved},
    registry::{Login, Unconfirmed},
};

#[async_trait]
pub trait Preflight: std::fmt::Debug + Send + Sync + 'static {
    /// Resolves the tag to the image that it names at present. If that fails, the service is
    /// accepted with a warning that contains the reason. `login` is for the image's registry.
    async fn resolve_image(
        &self,
        image: &str,
        login: Option<&Login>,
    ) -> Result<Resolution, Unresolved>;

    /// Asks the registry whether it accepts the login. Returns the token that some registries issue
    /// in place of the password.
    async fn check_login(&self, login: &Login) -> Result<Option<String>, Unconfirmed>;

    /// Checks that an ingress port can be opened on this host. The error says what prevents it. A
    /// port that this node's own ingress holds already counts as free.
    async fn check_ingress_port(&self, protocol: Protocol, port: u16) -> Result<(), String>;
}
