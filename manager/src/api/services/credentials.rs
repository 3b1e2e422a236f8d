//! Registry credentials that come with a deployment. They belong to its services.

use muster_ca::registry_credentials;
use muster_proto::v1;
use muster_types::{
    registry::{Registry, RegistryCredentials, ServiceCredentials},
    service::{Service, ServiceSpec},
    validate,
};
use tonic::Status;

use super::ServicesApi;
use crate::status;

impl ServicesApi {
    /// Gives the spec the credentials that were sent, or else those that the service has. Returns all
    /// credentials for its image, in the order in which to try them.
    pub(super) async fn take_credentials(
        &self,
        spec: &mut ServiceSpec,
        current: Option<&Service>,
        sent: Option<v1::Login>,

        warnings: &mut Vec<String>,
    ) -> Result<Vec<RegistryCredentials>, Status> {
        let internal = |error: muster_ca::SealError| Status::internal(error.to_string());
        let key = &self.handle.config.cluster_key;
        let registry = Registry::of_image(&spec.task.container.image);
        let kept = current.and_then(|service| service.spec.credentials.clone());
        spec.credentials = kept.filter(|kept| kept.registry == registry);
        let sent = sent.map(RegistryCredentials::try_from).transpose();
        let sent = sent.map_err(|error| status::malformed(&error))?;
        if let Some(mut login) = sent.filter(|login| login.registry == registry) {
            validate::credentials(&login).map_err(|error| status::malformed(&error))?;
            let known = spec
                .credentials
                .as_deref()
                .map(|kept| registry_credentials::open(key, kept));
            // Each encryption gives other bytes, which would look like a change.
            if known.and_then(Result::ok).as_ref() != Some(&login) {
                warnings.extend(self.registry_credentials.confirm(&mut login).await?);
                let secret = registry_credentials::seal(key, &login).map_err(internal)?;
                let RegistryCredentials {
                    registry, username, ..
                } = login;
                spec.credentials = Some(Box::new(ServiceCredentials {
                    registry,
                    username,
                    secret,
                }));
            }
        }
        let sealed = self
            .handle
            .replica
            .read(|state| registry_credentials::candidates(state, &registry, [&*spec]));
        let opened = sealed
            .iter()
            .map(|sealed| registry_credentials::open(key, sealed));
        opened.collect::<Result<_, _>>().map_err(internal)
    }
}
