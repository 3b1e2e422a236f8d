//! Checks that a manager runs on its own host before it accepts a spec, and its access to backup stores. The
//! daemon implements them with its agent's executor.

use async_trait::async_trait;
use muster_proto::v1;
use muster_types::{
    container::ContainerSpec,
    endpoint::Protocol,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
};

#[async_trait]
pub trait Preflight: std::fmt::Debug + Send + Sync + 'static {
    /// Resolves the tag to the image that it names at present. If that fails, the service is
    /// accepted with a warning that contains the reason. `credentials` is for the image's registry.
    async fn resolve_image(
        &self,
        image: &str,
        credentials: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError>;

    /// Has the registry check the credentials. Returns the token that some registries issue
    /// in place of the password.
    async fn check_login(
        &self,
        credentials: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError>;

    /// Checks that an ingress port can be opened on this host. The error says what prevents it. A
    /// port that this node's own ingress holds already counts as free.
    async fn check_ingress_port(
        &self,
        protocol: Protocol,
        port: u16,
        ip: Option<std::net::IpAddr>,
    ) -> Result<(), String>;

    /// Returns what the image of a container declares, without a pull, or `None` if this host's containers are
    /// simulated. The error says why it is unknown.
    async fn image_declarations(
        &self,
        _container: &ContainerSpec,
        _credentials: Option<&RegistryCredentials>,
    ) -> Result<Option<v1::ImageDeclarations>, String> {
        Ok(None)
    }

    /// Has a node store the blobs of an image in its engine.
    async fn copy_engine_image(
        &self,
        _node: &v1::ImageHolder,
        _image: v1::EngineImage,
    ) -> Result<v1::EngineImageCopy, String> {
        Err("this manager runs outside of a daemon".to_owned())
    }

    /// Runs a job in a volume process of this host, and returns its last status.
    async fn access_store(&self, _job: v1::VolumeJob, _input: Vec<u8>) -> v1::VolumeJobStatus {
        v1::VolumeJobStatus {
            state: v1::volume_job_status::State::Failed.into(),
            error: "this manager runs outside of a daemon, and has no access to backup stores"
                .to_owned(),
            ..v1::VolumeJobStatus::default()
        }
    }
}
