//! Identifies a repeated request by its id, and derives further ids from it.
//!
//! A client whose response was lost repeats the request under the same id. Each command that the
//! request proposes carries an id derived from it, and so do the objects that the request creates.
//! The state remembers the command's id with the outcome. A repetition finds this first outcome,
//! wherever the first attempt stopped, and gets the same response.

use muster_core::state::State;
use muster_proto::metadata::REQUEST_ID_METADATA;
use muster_raft::{consensus::LEASE, platform::Random};
use muster_types::{
    id::{FileId, NetworkId, OperationId, RequestId, ServiceId, TokenId, VolumeId},
    version::Version,
};
use tonic::{Request, Status};

use crate::{handle::Handle, status};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) struct RequestContext(RequestId);

impl RequestContext {
    /// A request without an id gets a random one, because its caller never repeats it.
    pub(in crate::api) fn of<T>(request: &Request<T>, random: &dyn Random) -> Result<Self, Status> {
        let Some(named) = request.metadata().get(REQUEST_ID_METADATA) else {
            return Ok(Self(RequestId::from_bits(random.wide_bits())));
        };
        named.to_str().ok().and_then(|text| text.parse().ok()).map(Self).ok_or_else(|| {
            Status::invalid_argument(format!(
                "the {REQUEST_ID_METADATA} of the call is no id; send 25 characters of 0-9 and a-z"
            ))
        })
    }

    /// Id of the first command that the request proposes.
    pub(in crate::api) fn first(self) -> RequestId {
        self.0
    }

    /// Id of the second command.
    pub(in crate::api) fn second(self) -> RequestId {
        RequestId::from_bits(self.derived(b"the second command"))
    }

    /// Returns the context for the part of a request that concerns one of several objects.
    pub(in crate::api) fn about(self, object: &str) -> Self {
        let purpose = format!("the part about {object}");
        Self(RequestId::from_bits(self.derived(purpose.as_bytes())))
    }

    pub(in crate::api) fn service(self) -> ServiceId {
        ServiceId::from_bits(self.derived(b"a service"))
    }

    pub(in crate::api) fn network(self) -> NetworkId {
        NetworkId::from_bits(self.derived(b"a network"))
    }

    pub(in crate::api) fn file(self) -> FileId {
        FileId::from_bits(self.derived(b"a file"))
    }

    pub(in crate::api) fn volume(self) -> VolumeId {
        VolumeId::from_bits(self.derived(b"a volume"))
    }

    pub(in crate::api) fn operation(self) -> OperationId {
        OperationId::from_bits(self.derived(b"an operation"))
    }

    pub(in crate::api) fn token(self) -> TokenId {
        TokenId::from_bits(self.derived(b"a token"))
    }

    fn derived(self, purpose: &[u8]) -> u128 {
        let digest = muster_ca::digest_of(&[&self.0.bits().to_be_bytes(), purpose].concat());
        u128::from_be_bytes(*digest.0.first_chunk().expect("a digest has 32 bytes"))
    }
}

/// Indicates whether a request was carried out before.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) enum Repetition<T> {
    Done(Version),
    New(T),
}

impl Handle {
    /// Reads the basis of a request from the state, unless the request was carried out before.
    pub(in crate::api) fn inspect<T>(
        &self,
        request: RequestId,
        inspect: impl FnOnce(&State) -> Result<T, Status>,
    ) -> Result<Repetition<T>, Status> {
        self.replica
            .read(|state| match state.first_outcome(request) {
                Some(first) => status::accepted(first).map(Repetition::Done),
                None => inspect(state).map(Repetition::New),
            })
    }

    /// Like `inspect`, for a change whose version or free name `apply` checks again, so
    /// this copy of the state suffices under three conditions: `inspect` succeeds, this manager has
    /// applied everything that earlier leaders acknowledged, and a majority has confirmed it as
    /// leader within the last lease. This saves the wait for a majority. If `inspect` fails, the
    /// object may have changed meanwhile, so `inspect` is repeated after a read index.
    pub(in crate::api) async fn rest_on<T>(
        &self,
        request: RequestId,
        inspect: impl Fn(&State) -> Result<T, Status>,
    ) -> Result<Repetition<T>, Status> {
        if self.quorum_contact.has_caught_up(LEASE)
            && !self.replica.has_old_format()
            && let Ok(known) = self.inspect(request, &inspect)
        {
            return Ok(known);
        }
        self.up_to_date().await?;
        self.inspect(request, inspect)
    }

    pub(in crate::api) fn context<T>(
        &self,
        request: &Request<T>,
    ) -> Result<RequestContext, Status> {
        RequestContext::of(request, &*self.platform.random)
    }
}

#[cfg(test)]
mod tests {
    use muster_raft::platform::random::HostRandom;

    use super::*;

    fn of(id: Option<&'static str>) -> Result<RequestContext, Status> {
        let mut request = Request::new(());
        if let Some(id) = id {
            request
                .metadata_mut()
                .insert(REQUEST_ID_METADATA, id.parse().expect("ASCII"));
        }
        RequestContext::of(&request, &HostRandom)
    }

    #[test]
    fn a_request_id_always_derives_the_same_distinct_ids() {
        let id = "0000000000000000000000abc";
        let context = of(Some(id)).unwrap();
        let again = of(Some(id)).unwrap();
        assert_eq!(context, again);
        assert_eq!(context.first().to_string(), id);
        let all = [
            context.first().bits(),
            context.second().bits(),
            context.service().bits(),
            context.token().bits(),
            context.network().bits(),
            context.file().bits(),
        ];
        assert!(
            (1..all.len()).all(|at| !all[..at].contains(&all[at])),
            "{all:?}"
        );
        assert_ne!(of(None).unwrap(), of(None).unwrap());
        assert!(
            of(Some("short"))
                .unwrap_err()
                .message()
                .contains("25 characters")
        );
    }
}
