//! Finds the objects that a request names, notes them for the audit log, and checks that they are the token's.
//!
//! A name in the request is replaced by the id that was checked, so the handler cannot find another object under it.

use std::collections::BTreeMap;

use muster_core::{
    admission,
    admission::MissingRight,
    cluster::access::{
        is_cluster_secret,
        policy::{PolicyCheck, kind_of},
    },
    rejection::Rejection,
    state::State,
    volumes::owners,
};
use muster_proto::{
    rights::{CallEffect, Right},
    v1,
};
use muster_types::{
    access::{AccessRole, AccessToken, EVERY_STACK, Grant, GrantKind},
    audit::AuditedCall,
    file::FileKind,
    network::NetworkSpec,
    service::{Mode, STACK_LABEL, Service, ServiceSpec},
    stack::owner,
    version::Version,
};
use tonic::{Code, Status};

use super::responses::redact;
use crate::{api::handling::lookup, status};

type Labels = BTreeMap<String, String>;
pub(super) type Verdict = Result<(), Status>;

pub(super) struct RequestCheck<'a> {
    pub(super) state: &'a State,
    /// `None` for a caller that may do everything.
    pub(super) token: Option<&'a AccessToken>,
    pub(super) right: &'a mut Right,
    pub(super) call: &'a mut AuditedCall,
    policy: Option<PolicyCheck<'a>>,
}

fn read_spec(spec: &v1::ServiceSpec) -> Result<ServiceSpec, Status> {
    spec.clone()
        .try_into()
        .map_err(|error| status::malformed(&error))
}

/// The error about an ambiguous id would name the objects of other stacks.
pub(super) fn found<T>(result: Result<T, Status>) -> Result<T, Status> {
    result.map_err(|error| match error.code() {
        Code::NotFound => error,
        _ => Status::not_found("the name or id does not identify one object; write all of it"),
    })
}

impl<'a> RequestCheck<'a> {
    pub(super) fn new(
        state: &'a State,
        token: Option<&'a AccessToken>,
        right: &'a mut Right,
        call: &'a mut AuditedCall,
    ) -> Self {
        Self {
            state,
            token: token.filter(|token| token.role < AccessRole::Admin),
            right,
            call,
            policy: None,
        }
    }

    pub(super) fn deny(&self, why: impl std::fmt::Display) -> Verdict {
        self.token.map_or(Ok(()), |token| {
            Err(Status::permission_denied(format!(
                "token {} {why}",
                token.name
            )))
        })
    }

    pub(super) fn role(&self, needed: AccessRole, what: &str) -> Verdict {
        match self.token.filter(|token| token.role < needed) {
            Some(token) => self.deny(MissingRight::Role {
                has: token.role,
                needs: needed,
                what: what.to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// Returns `None` for a caller that needs no grants.
    pub(super) fn policy(&mut self) -> Option<&mut PolicyCheck<'a>> {
        let token = self.token?;
        Some(
            self.policy
                .get_or_insert_with(|| PolicyCheck::new(self.state, token)),
        )
    }

    pub(super) fn check_grants(&self) -> Verdict {
        let missing = self.policy.as_ref().and_then(PolicyCheck::missing);
        missing.map_or(Ok(()), |missing| self.deny(missing))
    }

    pub(super) fn name(&mut self, object: &str) -> Verdict {
        object.clone_into(&mut self.call.object);
        Ok(())
    }

    pub(super) fn read_only_if(&mut self, changes_nothing: bool) -> Verdict {
        if changes_nothing {
            self.right.effect = CallEffect::Read;
        }
        Ok(())
    }

    pub(super) fn owned(&mut self, name: &str, stack: Option<&str>) -> Verdict {
        self.call.object = name.to_owned();
        self.call.stack = stack.unwrap_or_default().to_owned();
        match self.token.filter(|token| !token.covers(stack)) {
            Some(token) => self.deny(format!(
                "applies only to the stack {}; name something of that stack, or use another token",
                token
                    .stacks
                    .iter()
                    .cloned()
                    .collect::<Vec<_>>()
                    .join(" or ")
            )),
            None => Ok(()),
        }
    }

    pub(super) fn stack(&mut self, name: &str) -> Verdict {
        self.owned(name, Some(name))
    }

    pub(super) fn node(&mut self, wanted: &str) -> Verdict {
        self.name(
            &lookup::node(self.state, wanted)
                .map_or_else(|_| wanted.to_owned(), |node| lookup::name(self.state, node)),
        )
    }

    pub(super) fn service(&mut self, wanted: &mut String) -> Result<&'a Service, Status> {
        let service = found(lookup::service(self.state, wanted))?;
        self.owned(&service.spec.name, owner(&service.spec.labels))?;
        *wanted = service.id.to_string();
        Ok(service)
    }

    /// The handler checks the version again, so it changes the spec that was checked here.
    fn service_at(&mut self, wanted: &mut String, version: u64) -> Result<&'a Service, Status> {
        let service = self.service(wanted)?;
        if service.version.0 != version {
            return Err(status::rejected(&Rejection::ServiceChanged {
                read: Version(version),
                now: service.version,
            }));
        }
        Ok(service)
    }

    pub(super) fn volume(&mut self, wanted: &str) -> Verdict {
        let name = &lookup::volume_name(self.state, wanted.to_owned());
        self.owned(name, owners::of(self.state, name))
    }

    pub(super) fn file_kind(&mut self, kind: v1::FileKind) -> Result<FileKind, Status> {
        let kind = FileKind::try_from(kind).map_err(|error| status::malformed(&error))?;
        self.call.action = self.call.action.replace("secret", &kind.to_string());
        Ok(kind)
    }

    /// `labels` are the new ones of an update.
    pub(super) fn file(
        &mut self,
        kind: v1::FileKind,
        wanted: &mut String,
        labels: Option<&Labels>,
    ) -> Verdict {
        let file = found(lookup::file(self.state, self.file_kind(kind)?, wanted))?;
        self.owned(&file.spec.name, owner(&file.spec.labels))?;
        *wanted = file.id.to_string();
        if labels.is_some_and(|labels| owner(labels) != owner(&file.spec.labels)) {
            let object = format!("{} {}", file.spec.kind, file.spec.name);
            return self.deny(MissingRight::OtherStack(object));
        }
        Ok(())
    }

    /// Checks the name of a new object. Adds the label of its stack if only the name has the stack.
    pub(super) fn new_object(&mut self, name: &str, labels: &mut Labels) -> Verdict {
        let mut stacks = self.token.into_iter().flat_map(|token| &token.stacks);
        let first = stacks.clone().next();
        if let Some(stack) = self
            .policy()
            .and_then(|policy| stacks.find(|stack| policy.may_name(stack, name)))
            .or(first)
        {
            labels
                .entry(STACK_LABEL.to_owned())
                .or_insert_with(|| stack.clone());
        }
        self.owned(name, owner(labels))?;
        self.new_name(owner(labels).unwrap_or(EVERY_STACK), name)
    }

    fn new_name(&mut self, stack: &str, name: &str) -> Verdict {
        if self
            .policy()
            .is_none_or(|policy| policy.may_name(stack, name))
        {
            return Ok(());
        }
        let name = name.to_owned();
        let stack = stack.to_owned();
        self.deny(MissingRight::OtherName { name, stack })
    }

    /// Denies what a spec asks for beyond the present one, before a handler queries hosts and registries about it.
    fn screen(&mut self, present: Option<&ServiceSpec>, spec: &mut v1::ServiceSpec) -> Verdict {
        // Docker's API would show it in place of the spec that was checked.
        spec.as_written = None;
        let Some(policy) = self.policy() else {
            return Ok(());
        };
        let spec = read_spec(spec)?;
        match present {
            Some(present) => policy.beyond(present, &spec),
            None => policy.spec(None, &spec),
        }
        admission::check_owner(present, &spec).or_else(|lack| self.deny(lack))
    }

    pub(super) fn new_network(&mut self, spec: &mut v1::NetworkSpec) -> Verdict {
        spec.as_written.clear();
        let spec =
            NetworkSpec::try_from(spec.clone()).map_err(|error| status::malformed(&error))?;
        self.policy()
            .into_iter()
            .for_each(|policy| policy.network(owner(&spec.labels).unwrap_or(EVERY_STACK), &spec));
        Ok(())
    }

    pub(super) fn create_service(&mut self, request: &mut v1::CreateServiceRequest) -> Verdict {
        let spec = request.spec.get_or_insert_default();
        self.new_object(&spec.name, &mut spec.labels)?;
        self.role(AccessRole::Deployer, "a new service")?;
        self.screen(None, spec)
    }

    pub(super) fn update_service(&mut self, request: &mut v1::UpdateServiceRequest) -> Verdict {
        let present = &self.service_at(&mut request.id, request.version)?.spec;
        let spec = request.spec.get_or_insert_default();
        let Some(token) = self.token else {
            return Ok(());
        };
        // A scale or restart sends the spec as the token has read it, without the values that it may not see.
        let sent = read_spec(spec)?;
        let mut scaled = present.clone();
        scaled.task.force_update = sent.task.force_update;
        if matches!(
            (present.mode, sent.mode),
            (Mode::Replicated { .. }, Mode::Replicated { .. })
                | (Mode::ReplicatedJob { .. }, Mode::ReplicatedJob { .. })
        ) {
            scaled.mode = sent.mode;
        }
        let mut as_read = v1::ServiceSpec::from(&scaled);
        redact(&mut as_read, token);
        if read_spec(&as_read)? == sent && !request.resolve_image && request.login.is_none() {
            *spec = (&scaled).into();
            return Ok(());
        }
        self.role(AccessRole::Deployer, "any change but a scale or restart")?;
        self.screen(Some(present), spec)
    }

    pub(super) fn roll_back_service(
        &mut self,
        request: &mut v1::RollbackServiceRequest,
    ) -> Verdict {
        self.service_at(&mut request.id, request.version).map(drop)
    }

    pub(super) fn deploy(&mut self, request: &mut v1::DeployStackRequest) -> Verdict {
        use v1::deploy_stack_request::Target;
        if let Some(Target::RollbackTo(_)) = request.target {
            "stack rollback".clone_into(&mut self.call.action);
        }
        self.stack(&request.stack)?;
        if request.restore_secrets {
            self.role(AccessRole::Deployer, "--restore-secrets")?;
        }
        match &mut request.target {
            Some(Target::Spec(spec)) if self.token.is_some() => {
                self.role(AccessRole::Deployer, "`stack deploy`")?;
                self.stack_spec(&request.stack, spec)
            }
            Some(Target::Run(run)) => self.stack_run(&request.stack, run),
            Some(Target::Spec(_) | Target::RollbackTo(_)) | None => Ok(()),
        }
    }

    /// Requires the rights of `service run`, and those of a deployment of the spec.
    fn stack_run(&mut self, stack: &str, run: &mut v1::StackRun) -> Verdict {
        "service run".clone_into(&mut self.call.action);
        self.role(AccessRole::Deployer, "`run`")?;
        let service = self.service(&mut run.service)?;
        if let Some(policy) = self.policy() {
            policy.present(&service.spec);
        }
        match &mut run.spec {
            Some(spec) if self.token.is_some() => self.stack_spec(stack, spec),
            Some(_) | None => Ok(()),
        }
    }

    fn stack_spec(&mut self, stack: &str, spec: &mut v1::StackSpec) -> Verdict {
        let v1::StackSpec {
            services,
            networks,
            files,
            // It only leaves obstacles out of a dry run.
            takeover: _,
            prune: _,
            pause_on_failure: _,
            resolve_images: _,
            unset_variables: _,
            // They only keep services of this stack as they are.
            partial: _,
            kept_services: _,
        } = spec;
        // The state is locked meanwhile.
        if services.len().max(networks.len()).max(files.len()) > muster_types::stack::SERVICES_MAX {
            return Err(Status::invalid_argument(
                "nothing was changed: the stack has too many objects; split it",
            ));
        }
        let state = self.state;
        let is_own = |labels: Option<&Labels>| labels.and_then(owner) == Some(stack);
        for spec in services
            .iter_mut()
            .filter_map(|service| service.spec.as_mut())
        {
            spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            let present = state.service_named(&spec.name).map(|service| &service.spec);
            let present = present.filter(|present| is_own(Some(&present.labels)));
            if present.is_none() {
                self.new_name(stack, &spec.name)?;
            }
            self.screen(present, spec)?;
        }
        // A name without the stack's prefix needs a grant, as that of an existing object does.
        let declare = |this: &mut Self, kind, name: &str, labels: Option<&Labels>| {
            if let Some(policy) = this.policy()
                && !is_own(labels)
                && !policy.may_name(stack, name)
            {
                policy.need(stack, Grant::new(kind, name));
            }
        };
        for network in networks {
            network
                .labels
                .insert(STACK_LABEL.to_owned(), stack.to_owned());
            declare(
                self,
                GrantKind::Network,
                &network.name,
                state
                    .network_named(&network.name)
                    .map(|known| &known.spec.labels),
            );
            if state.network_named(&network.name).is_none() {
                self.new_network(network)?;
            }
            network.as_written.clear();
        }
        for file in files
            .iter()
            .filter(|file| file.content.is_some())
            .filter_map(|file| file.spec.as_ref())
        {
            let kind = self.file_kind(file.kind())?;
            declare(
                self,
                kind_of(kind),
                &file.name,
                state
                    .file_named(kind, &file.name)
                    .map(|known| &known.spec.labels),
            );
            // A plan would show whether the content is the same.
            if kind == FileKind::Secret && is_cluster_secret(state, &file.name) {
                self.role(
                    AccessRole::Admin,
                    "the secret of a DNS zone, webhook or backup store",
                )?;
            }
        }
        Ok(())
    }
}
