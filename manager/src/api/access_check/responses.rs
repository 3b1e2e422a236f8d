//! Removes from a response the objects of other stacks, and the values that only deployers may read.

use std::collections::BTreeMap;

use bytes::Bytes;
use muster_core::{state::State, volumes::owners};
use muster_proto::{rights::Rpc, v1};
use muster_raft::replica::Replica;
use muster_types::{
    access::{AccessRole, AccessToken, Grant, GrantKind},
    backup,
    problem::Problem,
    route::wildcard_of,
    runs::labels::HOOK_COMMAND,
    service::ServiceSpec,
    stack::owner,
};
use prost::Message;
use tonic::{Code, Status};

use super::sentences::{self, HIDDEN, Mention};

pub(super) fn filter_error(error: &Status, token: &AccessToken, replica: &Replica) -> Status {
    let mut message = error.message().to_owned();
    // That one repeats the name that the caller has asked for.
    if error.code() != Code::NotFound {
        replica.read(|state| TokenView { state, token }.sentences([&mut message]));
    }
    let details = Bytes::copy_from_slice(error.details());
    Status::with_details_and_metadata(error.code(), message, details, error.metadata().clone())
}

pub(super) fn filter(
    rpc: Rpc,
    message: Bytes,
    token: &AccessToken,
    replica: &Replica,
) -> Result<Bytes, Status> {
    macro_rules! with {
        (|$view:ident, $response:ident: $kind:ident| $body:expr) => {{
            let $response = &mut v1::$kind::decode(message)
                .map_err(|error| Status::internal(error.to_string()))?;
            replica.read(|state| {
                let $view = TokenView { state, token };
                $body;
            });
            $response.encode_to_vec().into()
        }};
    }
    Ok(match rpc {
        Rpc::GetService => with!(|view, it: GetServiceResponse| view.service(&mut it.service)),
        Rpc::ListServices => with!(|view, it: ListServicesResponse| it
            .services
            .retain_mut(|one| view.service(&mut one.service))),
        Rpc::WatchService => with!(|view, it: WatchServiceResponse| {
            view.service(&mut it.service);
            view.tasks(&mut it.tasks)
        }),
        Rpc::ListTasks => with!(|view, it: ListTasksResponse| view.tasks(&mut it.tasks)),
        Rpc::PreviewServices => with!(|view, it: PreviewResponse| {
            for spec in &mut it.specs {
                let present = view.state.service_named(&spec.name);
                redact_change(
                    present.map_or(&[], |one| &one.spec.task.container.env),
                    spec,
                    token,
                );
            }
            view.sentences(&mut it.warnings);
            view.preview(&mut it.preview)
        }),
        Rpc::GetFile => with!(|view, it: GetFileResponse| {
            it.content.take_if(|_| token.role < AccessRole::Deployer);
            it.uses.retain(|user| view.has_named(&user.service_name))
        }),
        Rpc::PlanStack => with!(|view, it: StackPlan| view.plan(it)),
        Rpc::DeployStack => with!(|view, it: DeployStackResponse| it
            .plan
            .iter_mut()
            .for_each(|plan| view.plan(plan))),
        Rpc::CompareRevision => {
            with!(|view, it: CompareRevisionResponse| view.changes(&mut it.changes))
        }
        Rpc::Watch => {
            with!(|view, it: WatchEventsResponse| it.events.retain_mut(|event| view.event(event)))
        }
        // The remaining responses have no values.
        _ if token.stacks.is_empty() => message,
        Rpc::CreateService => {
            with!(|view, it: CreateServiceResponse| view.sentences(&mut it.warnings))
        }
        Rpc::UpdateService | Rpc::RollbackService => {
            with!(|view, it: UpdateServiceResponse| view.sentences(&mut it.warnings))
        }
        Rpc::UpdateVolumes => {
            with!(|view, it: UpdateVolumesResponse| view.sentences(&mut it.warnings))
        }
        Rpc::DeleteVolume => {
            with!(|view, it: DeleteVolumeResponse| view.sentences(&mut it.warnings))
        }
        Rpc::ReplaceVolume => {
            with!(|view, it: ReplaceVolumeResponse| view.sentences(&mut it.warnings))
        }
        Rpc::WatchStack => with!(|view, it: WatchStackResponse| {
            for step in &mut it.steps {
                view.sentences([&mut step.obstacle]);
                view.failure(&mut step.failure);
            }
            it.revision
                .iter_mut()
                .for_each(|one| view.failure(&mut one.failure))
        }),
        Rpc::ListJobs => {
            with!(|view, it: ListJobsResponse| it.jobs.retain(|job| view.has_id(&job.id)))
        }
        Rpc::ListClusterImages => with!(|view, it: ListClusterImagesResponse| it
            .images
            .retain_mut(|image| {
                let is_unused = image.services.is_empty();
                image.services.retain(|name| view.has_named(name));
                is_unused || !image.services.is_empty()
            })),
        Rpc::UpdateFile => {
            with!(|view, it: UpdateFileResponse| it.services.retain(|id| view.has_id(id)))
        }
        Rpc::ListFiles => with!(|view, it: ListFilesResponse| it
            .files
            .retain(|file| file.spec.iter().all(|spec| view.has(&spec.labels)))),
        Rpc::ListNetworks => with!(|view, it: ListNetworksResponse| it
            .networks
            .retain(|one| one.spec.iter().all(|spec| view.has(&spec.labels)))),
        Rpc::GetNetwork => with!(|view, it: GetNetworkResponse| it
            .services
            .retain(|one| view.has_id(&one.service_id))),
        Rpc::ListProblems => with!(|view, it: ListProblemsResponse| {
            view.problems(&mut it.problems);
            it.checked.iter_mut().for_each(|counts| view.counts(counts))
        }),
        Rpc::CheckCluster => with!(|view, it: CheckClusterResponse| view.losses(&mut it.losses)),
        Rpc::Stats => {
            with!(|view, it: StatsResponse| it.tasks.retain(|usage| view.has_task(&usage.task_id)))
        }
        Rpc::ListStacks => with!(|view, it: ListStacksResponse| view.stacks(&mut it.stacks)),
        Rpc::ListVolumes => with!(|view, it: ListClusterVolumesResponse| {
            it.volumes.retain_mut(|volume| view.volume(volume));
            if let Some(former) = &mut it.former {
                former
                    .items
                    .retain(|item| view.token.covers(owners::of(view.state, &item.volume)));
            }
        }),
        Rpc::ListRoutes => with!(|view, it: ListRoutesResponse| it
            .routes
            .retain(|route| view.has_named(&route.service))),
        Rpc::ListCertificates => {
            with!(|view, it: ListCertificatesResponse| view.certificates(&mut it.certificates))
        }
        Rpc::GetUsage => {
            with!(|view, it: UsageHistory| it.services.retain(|id, _| view.has_id(id)))
        }
        Rpc::WatchOverview => with!(|view, it: ClusterOverview| {
            it.services
                .retain(|service| token.covers(service.stack.as_deref()));
            view.stacks(&mut it.stacks);
            it.exposed_credentials = 0;
            view.problems(&mut it.problems)
        }),
        _ => message,
    })
}

pub(super) fn redact(spec: &mut v1::ServiceSpec, token: &AccessToken) {
    if token.role < AccessRole::Deployer {
        spec.as_written = None;
        redact_routes(spec);
        redact_labels(&mut spec.labels);
        redact_task(&mut spec.task);
    }
}

/// Hides the values of `after`, but shows which variables differ from `before`, because a plan has to name them.
fn redact_change(before: &[String], after: &mut v1::ServiceSpec, token: &AccessToken) {
    let before: std::collections::BTreeSet<_> = before.iter().collect();
    let changed: Vec<_> = variables(after)
        .iter()
        .map(|one| one.contains('=') && !before.contains(one))
        .collect();
    redact(after, token);
    for (variable, is_changed) in variables(after).iter_mut().zip(changed) {
        variable
            .extend((is_changed && token.role < AccessRole::Deployer).then_some(" (new value)"));
    }
}

fn variables(spec: &mut v1::ServiceSpec) -> &mut [String] {
    let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
    container
        .map(|container| container.env.as_mut_slice())
        .unwrap_or_default()
}

/// A header for the task can carry credentials.
fn redact_routes(spec: &mut v1::ServiceSpec) {
    let mut options = spec
        .routing
        .iter()
        .flat_map(|routing| &routing.route_options);
    if options.all(String::is_empty) {
        return;
    }
    let parsed = ServiceSpec::try_from(spec.clone()).ok();
    spec.routing = parsed.and_then(|mut parsed| {
        let routes = parsed.endpoint.routes.iter_mut();
        for value in routes.flat_map(|route| route.options.request_headers.values_mut()) {
            HIDDEN.clone_into(value);
        }
        v1::ServiceSpec::from(&parsed).routing
    });
}

fn redact_labels(labels: &mut BTreeMap<String, String>) {
    let has_credentials = |key: &str| key.to_ascii_lowercase().contains(".middlewares.");
    labels
        .iter_mut()
        .filter(|(key, _)| has_credentials(key))
        .for_each(|(_, value)| HIDDEN.clone_into(value));
    for (key, value) in labels {
        if key == HOOK_COMMAND {
            // Clients parse it.
            *value = format!("[{HIDDEN:?}]");
        } else if key.starts_with(backup::LABEL_PREFIX) && key.ends_with("command") {
            HIDDEN.clone_into(value);
        }
    }
}

/// A Compose file can put a variable anywhere in a command. A single empty word clears the image's entry point.
fn redact_command(words: &mut Vec<String>) {
    if words.iter().any(|word| !word.is_empty()) {
        *words = vec![HIDDEN.to_owned()];
    }
}

fn redact_commands(container: &mut v1::ContainerSpec) {
    redact_command(&mut container.entrypoint);
    redact_command(&mut container.args);
    let policy = container
        .health
        .as_mut()
        .and_then(|health| health.policy.as_mut());
    let health_check = match policy {
        Some(v1::health_policy::Policy::Check(check)) => Some(check),
        Some(_) | None => None,
    };
    let checks = [
        health_check,
        container.ready_check.as_mut(),
        container.primary_check.as_mut(),
    ];
    for check in checks.into_iter().flatten() {
        if let Some(v1::health_check::Probe::Command(command)) = &mut check.probe {
            redact_command(&mut command.argv);
        }
    }
}

fn redact_task(task: &mut Option<v1::TaskSpec>) {
    let Some(container) = task.as_mut().and_then(|task| task.container.as_mut()) else {
        return;
    };
    for variable in &mut container.env {
        if let Some(end) = variable.find('=') {
            variable.replace_range(end + 1.., HIDDEN);
        }
    }
    redact_commands(container);
    redact_labels(&mut container.labels);
    let of_volumes = container
        .mounts
        .iter_mut()
        .filter_map(|mount| match &mut mount.source {
            Some(v1::mount::Source::Volume(volume)) => Some(&mut volume.driver_options),
            Some(v1::mount::Source::Bind(_) | v1::mount::Source::Tmpfs(_)) | None => None,
        });
    let options = of_volumes.chain(
        container
            .options
            .as_mut()
            .map(|options| &mut options.log_options),
    );
    options
        .flatten()
        .filter(|(key, _)| !key.starts_with("max-"))
        .for_each(|(_, value)| HIDDEN.clone_into(value));
}

/// The methods that return a `bool` say whether the object stays.
struct TokenView<'a> {
    state: &'a State,
    token: &'a AccessToken,
}

impl TokenView<'_> {
    fn has(&self, labels: &BTreeMap<String, String>) -> bool {
        self.token.covers(owner(labels))
    }

    fn has_id(&self, service: &str) -> bool {
        self.token.covers(
            service
                .parse()
                .ok()
                .and_then(|id| owner(&self.state.service(id)?.spec.labels)),
        )
    }

    fn has_named(&self, service: &str) -> bool {
        self.token.covers(
            self.state
                .service_named(service)
                .and_then(|service| owner(&service.spec.labels)),
        )
    }

    fn has_task(&self, task: &str) -> bool {
        task.parse()
            .ok()
            .and_then(|id| self.state.task(id))
            .is_some_and(|task| self.has_id(&task.service_id.to_string()))
    }

    fn sentences<'t>(&self, texts: impl IntoIterator<Item = &'t mut String>) {
        if self.token.stacks.is_empty() {
            return;
        }
        let state = self.state;
        let is_foreign = |mention: Mention<'_>| match mention {
            Mention::Service(name) => match state.service_named(name) {
                Some(service) => !self.has(&service.spec.labels),
                // A volume and a failure remember a service that was removed.
                None => {
                    name.contains('_')
                        && !name
                            .match_indices('_')
                            .any(|(end, _)| self.token.covers(Some(&name[..end])))
                }
            },
            Mention::Network(name) => state.network_named(name).is_some_and(|network| {
                let mut grants = self
                    .token
                    .stacks
                    .iter()
                    .flat_map(|stack| state.access().grants_of(stack));
                let needed = Grant::new(GrantKind::Network, name);
                !self.has(&network.spec.labels) && !grants.any(|grant| grant.includes(&needed))
            }),
            Mention::Stack(name) => {
                let mut owners = state.services().map(|one| owner(&one.spec.labels));
                !self.token.covers(Some(name))
                    && (state.stack(name).is_some() || owners.any(|one| one == Some(name)))
            }
        };
        for text in texts {
            *text = sentences::without_foreign(text, is_foreign);
        }
    }

    fn failure(&self, failure: &mut Option<v1::StackFailure>) {
        self.sentences(failure.iter_mut().map(|one| &mut one.summary));
    }

    fn spec(&self, spec: &mut Option<v1::ServiceSpec>) -> bool {
        spec.iter_mut().for_each(|spec| redact(spec, self.token));
        spec.take_if(|spec| !self.has(&spec.labels)).is_none()
    }

    fn service(&self, service: &mut Option<v1::Service>) -> bool {
        service
            .take_if(|service| {
                self.spec(&mut service.previous_spec);
                !self.spec(&mut service.spec)
            })
            .is_none()
    }

    fn tasks(&self, tasks: &mut Vec<v1::Task>) {
        tasks.retain(|task| self.has_id(&task.service_id));
        self.sentences(tasks.iter_mut().flat_map(|task| &mut task.waiting));
        if self.token.role < AccessRole::Deployer {
            tasks
                .iter_mut()
                .for_each(|task| redact_task(&mut task.spec));
        }
    }

    fn preview(&self, preview: &mut Option<v1::Preview>) {
        if let Some(preview) = preview {
            let is_visible =
                |name: &str| self.state.service_named(name).is_none() || self.has_named(name);
            preview.tasks.retain(|task| is_visible(&task.service));
            self.sentences(preview.tasks.iter_mut().flat_map(|task| &mut task.waiting));
            preview.before_update.retain(|name| is_visible(name));
        }
    }

    fn changes(&self, changes: &mut Vec<v1::StackChange>) {
        changes.retain_mut(|change| {
            let (Some(before), Some(after)) = (&mut change.before, &mut change.after) else {
                return self.spec(&mut change.before) && self.spec(&mut change.after);
            };
            redact_change(variables(before), after, self.token);
            self.has(&after.labels) && self.spec(&mut change.before)
        });
    }

    fn plan(&self, plan: &mut v1::StackPlan) {
        self.changes(&mut plan.changes);
        self.preview(&mut plan.tasks);
        self.sentences(plan.notes.iter_mut().chain(&mut plan.warnings));
    }

    fn stacks(&self, stacks: &mut Vec<v1::Stack>) {
        stacks.retain(|stack| self.token.covers(Some(&stack.name)));
        for revision in stacks.iter_mut().flat_map(|stack| &mut stack.revisions) {
            self.failure(&mut revision.failure);
        }
        for home in stacks.iter_mut().filter_map(|stack| stack.home.as_mut()) {
            self.sentences(&mut home.apart);
            self.sentences(home.latest_move.as_mut().map(|latest| &mut latest.error));
        }
    }

    fn event(&self, event: &mut v1::Event) -> bool {
        redact_labels(&mut event.labels);
        self.sentences([&mut event.details]);
        self.has(&event.labels) || event.r#type == "node" || event.action == "gap"
    }

    /// Problems of nodes and of the quorum concern every stack.
    fn problems(&self, problems: &mut Vec<v1::Problem>) {
        problems.retain(|problem| {
            let is_shared = problem.subject_kind() == v1::SubjectKind::Node
                && problem.tasks.is_empty()
                || matches!(
                    problem.kind(),
                    v1::ProblemKind::QuorumAtRisk | v1::ProblemKind::RoutePortClosed
                )
                || problem.kind() == v1::ProblemKind::HostLossRisk
                    && problem.subject_kind() == v1::SubjectKind::Cluster;
            is_shared || self.token.covers(problem.stack.as_deref())
        });
        self.sentences(problems.iter_mut().map(|problem| &mut problem.detail));
        let standbys = problems.iter_mut().filter_map(|one| one.standby.as_mut());
        self.sentences(standbys.map(|standby| &mut standby.detail));
        let visible = problems
            .iter()
            .filter_map(|problem| Some(Problem::try_from(problem.clone()).ok()?.id()));
        let visible: std::collections::BTreeSet<_> = visible.into_iter().collect();
        for problem in problems {
            problem.users.clear();
            problem.volumes.clear();
            problem.caused_by.take_if(|id| !visible.contains(id));
        }
    }

    fn losses(&self, losses: &mut [v1::HostLoss]) {
        for v1::HostLoss { effects, sites, .. } in losses {
            sites.retain(|site| self.token.covers(site.stack.as_deref()));
            for site in sites {
                let count = site.services.len();
                site.services.retain(|name| {
                    let service = self.state.service_named(name);
                    service.is_some_and(|service| self.has(&service.spec.labels))
                });
                // The sentence would name that service or its volume.
                if site.services.len() < count {
                    site.summary = format!(
                        "{} suffers from the loss of a service of another stack",
                        site.name
                    );
                    site.backup_at = None;
                }
            }
            for one in effects
                .iter_mut()
                .filter(|one| !self.token.covers(one.stack.as_deref()))
            {
                // It would hit the token's services too.
                if one.outcome() == v1::loss_effect::Outcome::Overloads {
                    (one.service, one.stack) = Default::default();
                }
            }
            effects.retain(|one| {
                one.service.is_empty() && one.volume.is_empty() && one.stack.is_none()
                    || self.token.covers(one.stack.as_deref())
            });
            self.sentences(effects.iter_mut().map(|one| &mut one.summary));
        }
    }

    fn counts(&self, counts: &mut v1::ObjectCounts) {
        // It would confirm guesses at the secrets of other stacks.
        counts.exposed_credentials = 0;
        let services = || self.state.services().map(|service| &service.spec.labels);
        let stacks = self
            .token
            .stacks
            .iter()
            .filter(|stack| services().any(|labels| owner(labels) == Some(stack)));
        let volumes = self
            .state
            .volumes()
            .pinned()
            .filter(|volume| self.has(&volume.labels));
        [counts.stacks, counts.services, counts.volumes] = [
            stacks.count(),
            services().filter(|labels| self.has(labels)).count(),
            volumes.count(),
        ]
        .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    }

    fn volume(&self, volume: &mut v1::Volume) -> bool {
        volume.services.retain(|service| self.has_named(service));
        self.token.covers(owners::of(self.state, &volume.name))
            || self.has(&volume.labels)
            || !volume.services.is_empty()
    }

    fn certificates(&self, certificates: &mut Vec<v1::CertificateInfo>) {
        let routes = self
            .state
            .services()
            .filter(|service| self.has(&service.spec.labels))
            .flat_map(|service| &service.spec.endpoint.routes);
        let hosts: std::collections::BTreeSet<_> = routes
            .flat_map(|route| [Some(route.host.clone()), wildcard_of(&route.host)])
            .flatten()
            .collect();
        certificates
            .retain(|certificate| certificate.names.iter().any(|name| hosts.contains(name)));
    }
}
