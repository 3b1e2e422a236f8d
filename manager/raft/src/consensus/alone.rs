//! The transport of a manager that has no other manager to talk to.

use futures_util::future::{BoxFuture, ready};

use crate::platform::transport::{Call, Chunks, Target, Transport, TransportError};

type CallResult = Result<Vec<u8>, TransportError>;

#[derive(Clone, Copy, Debug, Default)]
pub struct SingleNodeTransport;

fn nobody<'a>(target: &Target) -> BoxFuture<'a, CallResult> {
    Box::pin(ready(Err(TransportError::Unreachable(format!(
        "no connection to {target}"
    )))))
}

impl Transport for SingleNodeTransport {
    fn call<'a>(
        &'a self,
        target: &'a Target,
        _call: Call,
        _message: Vec<u8>,
    ) -> BoxFuture<'a, CallResult> {
        nobody(target)
    }

    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        _offer: Vec<u8>,
        _chunks: Chunks,
    ) -> BoxFuture<'a, CallResult> {
        nobody(target)
    }
}
