//! Logins at registries: storage, removal and display. This host asks the registry whether it accepts
//! a login. The secret is encrypted before it is proposed, and never shown.

use std::time::Duration;

use muster_core::{command::Command, state::State};
use muster_proto::{convert, v1};
use muster_types::{
    registry::{Login, LoginSecret, Registry, Unconfirmed, shown_user},
    validate,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{Control, RpcResult, request::Repetition};
use crate::{api::status, ca::logins};

/// Maximum time for a registry to confirm a login. A person waits for the answer.
const CONFIRM_MAX: Duration = Duration::from_secs(15);

impl Control {
    pub(super) async fn put_login(
        &self,
        request: Request<v1::StoreLoginRequest>,
    ) -> RpcResult<v1::StoreLoginResponse> {
        let asked = self.asked(&request)?;
        let login = request
            .into_inner()
            .login
            .ok_or_else(|| Status::invalid_argument("the request has no login; send one"))?;
        let mut login = Login::try_from(login).map_err(|error| status::malformed(&error))?;
        validate::login(&login).map_err(|error| status::malformed(&error))?;
        self.up_to_date().await?;
        let warnings = match self.look(asked.first(), |_| Ok(()))? {
            Repetition::Done(_) => Vec::new(),
            Repetition::New(()) => {
                let mut warnings = self.confirm(&mut login).await?;
                warnings.extend(self.replaced_user(&login));
                let secret = logins::seal(&self.handle.config.cluster_key, &login)
                    .map_err(|error| Status::internal(error.to_string()))?;
                let command = Command::StoreLogin {
                    registry: login.registry,
                    username: login.username,
                    secret,
                };
                self.propose(asked.first(), command).await?;
                warnings
            }
        };
        Ok(Response::new(v1::StoreLoginResponse { warnings }))
    }

    /// Asks the registry whether it accepts the login. A registry that cannot be asked costs only a
    /// warning, because other nodes may reach it. A token that the registry issues takes the place
    /// of the password.
    pub(super) async fn confirm(&self, login: &mut Login) -> Result<Vec<String>, Status> {
        let answer = timeout(CONFIRM_MAX, self.handle.config.preflight.check_login(login)).await;
        let registry = &login.registry;
        match answer {
            Ok(Ok(None)) => Ok(Vec::new()),
            Ok(Ok(Some(token))) => {
                login.secret = LoginSecret::IdentityToken(token);
                Ok(Vec::new())
            }
            Ok(Err(Unconfirmed::Refused(said))) => Err(Status::permission_denied(format!(
                "{registry} refuses the login ({said}); check the user name and the password"
            ))),
            Ok(Err(Unconfirmed::Unknown(said))) => Ok(vec![unconfirmed(registry, &said)]),
            Err(_elapsed) => {
                let said = format!("no answer in {} s", CONFIRM_MAX.as_secs());
                Ok(vec![unconfirmed(registry, &said)])
            }
        }
    }

    pub(super) async fn delete_login(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> RpcResult<v1::RemoveLoginResponse> {
        let asked = self.asked(&request)?;
        let registry = convert::registry(&request.into_inner().registry)
            .map_err(|error| status::malformed(&error))?;
        let command = Command::RemoveLogin { registry };
        self.up_to_date().await?;
        self.check_first(&command)?;
        self.propose(asked.first(), command).await?;
        Ok(Response::new(v1::RemoveLoginResponse {}))
    }

    pub(super) async fn all_logins(&self) -> RpcResult<v1::ListLoginsResponse> {
        self.up_to_date().await?;
        let logins = |state: &State| state.logins().map(Into::into).collect();
        let logins = self.handle.replica.read(logins);
        Ok(Response::new(v1::ListLoginsResponse { logins }))
    }

    /// Warns if the login replaces that of another user, whose images may then be denied.
    fn replaced_user(&self, login: &Login) -> Option<String> {
        let known = |state: &State| Some(state.login(&login.registry)?.username.clone());
        let other = self
            .handle
            .replica
            .read(known)
            .filter(|other| *other != login.username)?;
        Some(format!(
            "this replaces the login of {} at {}, so services that need it cannot pull any more; deploy them with \
         --with-registry-auth to give each its own credentials",
            shown_user(&other),
            login.registry
        ))
    }
}

fn unconfirmed(registry: &Registry, said: &str) -> String {
    format!(
        "the login was stored, but not checked, because the leader's host cannot ask {registry} ({said}); tasks show whether \
         it works"
    )
}
