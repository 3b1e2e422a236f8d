//! The key that unlocks managers after a start.

use muster_ca::{SealError, unlock};
use muster_core::{command::Command, rejection::Rejection, state::State};
use muster_proto::{
    unlock_key::UnlockKey,
    v1::{self, LockChange},
};
use tonic::{Request, Response, Status};

use super::ClusterApi;
use crate::{
    api::{RpcResult, handling::request::Repetition},
    status,
};

const UNLOCKED: &str = "the managers are not locked, so there is no key to replace; lock them with `muster cluster \
                        update --autolock true`";

impl ClusterApi {
    pub(in crate::api) async fn change_lock(
        &self,
        request: Request<v1::GetUnlockKeyRequest>,
    ) -> RpcResult<v1::GetUnlockKeyResponse> {
        let context = self.handle.context(&request)?;
        let change = request.get_ref().change();
        // Two users who lock the managers at the same time get the same key.
        let _permit = match change {
            LockChange::Unspecified => None,
            LockChange::On | LockChange::Off | LockChange::Rotate => {
                self.handle.manager_changes.acquire().await.ok()
            }
        };
        self.handle.up_to_date().await?;
        let former = self.handle.unlock_key().map_err(|error| broken(&error))?;
        let is_locked = |state: &State| {
            let cluster = state.cluster();
            let cluster = cluster.ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
            Ok(cluster.unlock_key.is_some())
        };
        if let Repetition::New(is_locked) = self.handle.inspect(context.first(), is_locked)? {
            let key = match (change, is_locked) {
                (LockChange::Unspecified, _)
                | (LockChange::On, true)
                | (LockChange::Off, false) => {
                    return self.unlock_key(None);
                }
                (LockChange::Rotate, false) => return Err(Status::failed_precondition(UNLOCKED)),
                (LockChange::On, false) | (LockChange::Rotate, true) => {
                    let key = unlock::generate().map_err(|error| broken(&error))?;
                    let sealed = unlock::seal(&self.handle.config.cluster_key, &key);
                    Some(sealed.map_err(|error| broken(&error))?)
                }
                (LockChange::Off, true) => None,
            };
            self.handle
                .propose(context.first(), Command::SetUnlockKey(key))
                .await?;
            return self.unlock_key(former);
        }
        self.unlock_key(None)
    }

    fn unlock_key(&self, former: Option<UnlockKey>) -> RpcResult<v1::GetUnlockKeyResponse> {
        let key = self.handle.unlock_key().map_err(|error| broken(&error))?;
        Ok(Response::new(v1::GetUnlockKeyResponse {
            key: key.map(|key| key.to_string()),
            former_key: former.map(|key| key.to_string()),
        }))
    }
}

fn broken(error: &SealError) -> Status {
    Status::internal(format!("the unlock key cannot be used: {error}"))
}
