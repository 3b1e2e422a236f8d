//! Starts a single run with the definition of the files, while the deployed service keeps its own.
//!
//! The request is admitted and planned like a deployment, so a run gets nothing that a deployment would not get. The
//! plan is then dropped, apart from the spec that it gives the service.

use muster_core::{admission::change::ObjectKind, state::State};
use muster_proto::v1::{self, deploy_stack_request::Target};
use muster_types::stack::owner;
use tonic::Status;

use super::{StacksApi, admission::invalid, obstacles::Obstacles};
use crate::api::{
    handling::{lookup, request::RequestContext},
    jobs,
};

impl StacksApi {
    pub(super) async fn begin_run(
        &self,
        context: RequestContext,
        stack: String,
        run: v1::StackRun,
    ) -> Result<v1::DeployStackResponse, Status> {
        self.handle.up_to_date().await?;
        let find_name = |state: &State| -> Result<String, Status> {
            let spec = &lookup::service(state, &run.service)?.spec;
            if owner(&spec.labels) != Some(stack.as_str()) {
                let name = &spec.name;
                return Err(invalid(&format!(
                    "service {name} is of another stack; run it with `muster service run {name} COMMAND`"
                )));
            }
            Ok(spec.name.clone())
        };
        let name = self.handle.replica.read(find_name)?;
        let request = v1::DeployStackRequest {
            stack,
            target: run.spec.map(Target::Spec),
            restore_secrets: false,
        };
        let (plan, _, _) = self
            .admit_and_plan(request, &mut Obstacles::default())
            .await?;
        let changes = &plan.change.objects;
        // The plan has no spec for an unchanged service.
        let definition = changes
            .iter()
            .filter(|change| change.kind == ObjectKind::Service && change.name == name)
            .find_map(|change| change.after.as_deref());
        let detached = run.detached.as_ref();
        let created = jobs::begin_run(&self.handle, context, &name, definition, detached).await?;
        Ok(v1::DeployStackResponse {
            run: Some(created),
            ..v1::DeployStackResponse::default()
        })
    }
}
