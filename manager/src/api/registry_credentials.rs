//! Registry credentials: storage, removal and display. This host has the registry check
//! them. The secret is encrypted before it is proposed, and never shown.

use std::{sync::Arc, time::Duration};

use muster_ca::registry_credentials;
use muster_core::{command::Command, state::State};
use muster_proto::{convert, v1};
use muster_types::{
    registry::{CredentialsError, Registry, RegistryCredentials, RegistrySecret, shown_user},
    validate,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::{
    api::{RpcResult, handling::request::Repetition},
    handle::Handle,
    status,
};

/// Maximum time for a registry to confirm credentials. A person waits for the response.
const CONFIRM_MAX: Duration = Duration::from_secs(15);

/// Serves the calls about the credentials for registries.
#[derive(Debug)]
pub(super) struct RegistryCredentialsApi {
    handle: Arc<Handle>,
}

impl RegistryCredentialsApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn store(
        &self,
        request: Request<v1::StoreLoginRequest>,
    ) -> RpcResult<v1::StoreLoginResponse> {
        let context = self.handle.context(&request)?;
        let login = request
            .into_inner()
            .login
            .ok_or_else(|| Status::invalid_argument("the request has no credentials; send them"))?;
        let mut login =
            RegistryCredentials::try_from(login).map_err(|error| status::malformed(&error))?;
        validate::credentials(&login).map_err(|error| status::malformed(&error))?;
        self.handle.up_to_date().await?;
        let warnings = match self.handle.inspect(context.first(), |_| Ok(()))? {
            Repetition::Done(_) => Vec::new(),
            Repetition::New(()) => {
                let mut warnings = self.confirm(&mut login).await?;
                warnings.extend(self.replaced_user(&login));
                let secret = registry_credentials::seal(&self.handle.config.cluster_key, &login)
                    .map_err(|error| Status::internal(error.to_string()))?;
                let command = Command::StoreCredentials {
                    registry: login.registry,
                    username: login.username,
                    secret,
                };
                self.handle.propose(context.first(), command).await?;
                warnings
            }
        };
        Ok(Response::new(v1::StoreLoginResponse { warnings }))
    }

    /// Has the registry check the credentials. A registry that cannot be queried costs only a
    /// warning, because other nodes may reach it. A token that the registry issues takes the place
    /// of the password.
    pub(super) async fn confirm(
        &self,
        login: &mut RegistryCredentials,
    ) -> Result<Vec<String>, Status> {
        let response = timeout(CONFIRM_MAX, self.handle.config.preflight.check_login(login)).await;
        let registry = &login.registry;
        match response {
            Ok(Ok(None)) => Ok(Vec::new()),
            Ok(Ok(Some(token))) => {
                login.secret = RegistrySecret::IdentityToken(token);
                Ok(Vec::new())
            }
            Ok(Err(CredentialsError::Rejected(said))) => Err(Status::permission_denied(format!(
                "{registry} rejects the credentials ({said}); check the user name and the password"
            ))),
            Ok(Err(CredentialsError::Unknown(said))) => Ok(vec![unconfirmed(registry, &said)]),
            Err(_elapsed) => {
                let said = format!("no response in {} s", CONFIRM_MAX.as_secs());
                Ok(vec![unconfirmed(registry, &said)])
            }
        }
    }

    pub(super) async fn remove(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> RpcResult<v1::RemoveLoginResponse> {
        let context = self.handle.context(&request)?;
        let registry = convert::registry(&request.into_inner().registry)
            .map_err(|error| status::malformed(&error))?;
        let command = Command::RemoveCredentials { registry };
        self.handle.up_to_date().await?;
        self.handle.propose(context.first(), command).await?;
        Ok(Response::new(v1::RemoveLoginResponse {}))
    }

    pub(super) async fn list(&self) -> RpcResult<v1::ListLoginsResponse> {
        self.handle.up_to_date().await?;
        let logins = |state: &State| state.all_credentials().map(Into::into).collect();
        let logins = self.handle.replica.read(logins);
        Ok(Response::new(v1::ListLoginsResponse { logins }))
    }

    /// Warns if the credentials replace those of another user, whose images may then be denied.
    fn replaced_user(&self, login: &RegistryCredentials) -> Option<String> {
        let known = |state: &State| {
            Some(
                state
                    .registry_credentials(&login.registry)?
                    .username
                    .clone(),
            )
        };
        let other = self
            .handle
            .replica
            .read(known)
            .filter(|other| *other != login.username)?;
        Some(format!(
            "this replaces the credentials of {} at {}, so services that need them cannot pull \
             any more; give each its own credentials, as in `muster up --with-registry-auth`",
            shown_user(&other),
            login.registry
        ))
    }
}

fn unconfirmed(registry: &Registry, said: &str) -> String {
    format!(
        "the credentials were stored, but not checked, because the leader's host cannot query \
         {registry} ({said}); tasks show whether they work"
    )
}
