//! The fake daemon's service for `muster doctor`. It reports the prescribed problems of the engine.

use muster_proto::v1::{self, doctor_server::Doctor};
use tonic::{Request, Response};

use super::{FakeDaemon, RpcResult};

#[tonic::async_trait]
impl Doctor for FakeDaemon {
    /// Only the engine has findings, and only a request for all checks includes it.
    async fn examine(
        &self,
        request: Request<v1::ExamineRequest>,
    ) -> RpcResult<v1::ExamineResponse> {
        let world = self.world();
        let mut messages = Vec::new();
        if request.get_ref().checks.is_empty() {
            if let Some(reason) = world.engine_unavailable {
                messages.push(format!("this node runs no tasks yet: {reason}"));
            }
            messages.extend(
                world
                    .engine_problems
                    .iter()
                    .map(|&problem| problem.to_owned()),
            );
        }
        let findings = messages.into_iter().map(|message| v1::Finding {
            severity: v1::Severity::Warning.into(),
            message,
            ..v1::Finding::default()
        });
        Ok(Response::new(v1::ExamineResponse {
            findings: findings.collect(),
        }))
    }
}
