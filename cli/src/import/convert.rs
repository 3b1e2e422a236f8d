//! Turns a service of Swarm into Muster's spec, and finds what will differ and what prevents its switch.

use std::collections::{BTreeMap, BTreeSet};

use muster_docker::SpecError;
use muster_types::{
    mount::{Mount, MountSource},
    node::NodeState,
    placement::NodeField,
    privileges, runs,
    service::{STACK_LABEL, ServiceSpec},
    stack::owner,
    validate,
    volume::Pinning,
};
use serde_json::Value;

use super::{
    engine::{items, labels, may_run, string},
    survey::{ORIGIN_LABEL, SwarmSurvey, is_held, name_of},
};

/// The label with the constraint that an undo has added in Swarm.
pub(super) const PIN_LABEL: &str = "muster.import.constraint";

pub(super) struct SwarmService {
    /// As Swarm has it, with the ports that Swarm has chosen.
    pub(super) object: Value,
    pub(super) spec: ServiceSpec,
    /// Its own name if it has none.
    pub(super) stack: String,
    /// Its stack, networks and volumes.
    pub(super) links: BTreeSet<String>,
    /// The volumes that will be pinned, each with its node in Swarm.
    pub(super) volumes: BTreeSet<(String, String)>,
    /// It has run once and stays in Swarm, because it would run again here.
    pub(super) is_finished: bool,
    pub(super) differences: Vec<String>,
    pub(super) obstacles: Vec<String>,
}

pub(super) fn stack_of(service: &Value) -> &str {
    service["Spec"]["Labels"][STACK_LABEL]
        .as_str()
        .unwrap_or(name_of(service))
}

fn items_mut<'a>(
    value: &'a mut Value,
    pointer: &str,
) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    value
        .pointer_mut(pointer)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

impl SwarmService {
    pub(super) fn new(survey: &SwarmSurvey, found: &Value) -> Self {
        let mut object = found.clone();
        for (port, chosen) in items_mut(&mut object, "/Spec/EndpointSpec/Ports")
            .filter(|port| port["PublishedPort"].is_null())
            .map(|port| {
                let chosen = items(&found["Endpoint"]["Ports"]).iter().find(|one| {
                    ["TargetPort", "Protocol", "PublishMode"]
                        .iter()
                        .all(|key| one[key] == port[key])
                });
                (port, chosen)
            })
        {
            *port = chosen.unwrap_or(port).clone();
        }
        if let Some(added) = object["Spec"]["Labels"]
            .as_object_mut()
            .and_then(|labels| labels.remove(PIN_LABEL))
            && let Some(Value::Array(all)) =
                object.pointer_mut("/Spec/TaskTemplate/Placement/Constraints")
        {
            all.retain(|one| *one != added);
        }
        let stack = stack_of(found).to_owned();
        let mut service = Self {
            spec: ServiceSpec::new(name_of(found), ""),
            links: [format!("stack {stack}")].into(),
            stack,
            object,
            volumes: BTreeSet::new(),
            is_finished: false,
            differences: Vec::new(),
            obstacles: Vec::new(),
        };
        if let Err(why) = service.read_spec(survey) {
            service.obstacles.push(why);
        }
        let tasks = survey
            .tasks
            .get(string(&found["ID"]))
            .map_or(&[][..], Vec::as_slice);
        service.check_tasks(survey, tasks);
        service.check_names(survey);
        for mount in service.spec.task.container.mounts.clone() {
            service.locate(survey, &mount, tasks);
        }
        if service.is_finished {
            service.obstacles.clear();
            service.volumes.clear();
            service.differences =
                vec!["it has finished, and stays in Swarm because it would run again".to_owned()];
        }
        service
    }

    fn read_spec(&mut self, survey: &SwarmSurvey) -> Result<(), String> {
        let mut written = self.object["Spec"].clone();
        for pointer in ["/TaskTemplate/Networks", "/Networks"] {
            for attachment in items_mut(&mut written, pointer) {
                let network = survey
                    .networks
                    .get(string(&attachment["Target"]))
                    .unwrap_or(&Value::Null);
                let name = string(&network["Name"]);
                if name != "host" {
                    self.links.insert(format!("network {name}"));
                    if network["Driver"] != "overlay" {
                        self.obstacles.push(format!(
                            "its network {name} is no overlay network; move it to one, or to the \
                             host's network"
                        ));
                    }
                }
                attachment["Target"] = name.into();
            }
        }
        let volumes = items(&written["TaskTemplate"]["ContainerSpec"]["Mounts"])
            .iter()
            .filter(|mount| mount["Type"] == "volume");
        self.links.extend(
            volumes.filter_map(|mount| Some(format!("volume {}", mount["Source"].as_str()?))),
        );
        let resources = written
            .pointer_mut("/TaskTemplate/Resources/Reservations")
            .and_then(|all| all.as_object_mut()?.remove("GenericResources"))
            .unwrap_or_default();
        let written = serde_json::from_value(written)
            .map_err(|error| format!("its spec cannot be read: {error}"))?;
        let parsed = muster_docker::service::read(written, None)
            .map_err(|(SpecError::Malformed(why) | SpecError::Unsupported(why))| why)?;
        self.spec = parsed.spec;
        self.differences.extend(parsed.warnings);
        for resource in items(&resources)
            .iter()
            .map(|one| &one["DiscreteResourceSpec"])
        {
            let (class, count) = privileges::resource(&format!(
                "{}={}",
                string(&resource["Kind"]),
                resource["Value"]
            ))
            .map_err(|error| error.to_string())?;
            self.differences.push(format!(
                "its generic resource {class} needs a CDI file on the nodes, and \
                 `muster cluster update --allow-privileges`"
            ));
            self.spec
                .task
                .container
                .options
                .privileges
                .resources
                .insert(class, count);
        }
        for constraint in self
            .spec
            .task
            .placement
            .constraints
            .iter_mut()
            .filter(|one| one.field == NodeField::Id)
        {
            let host = survey.hostname(&constraint.value).to_owned();
            constraint.value = survey
                .own_node(&constraint.value)
                .ok_or_else(|| {
                    format!("a constraint names host {host}, which is not in Muster; join it")
                })?
                .id
                .clone();
            self.differences.push(format!(
                "its constraint on host {host} becomes {constraint}; change that in your files too"
            ));
        }
        if runs::adopt_swarm_cronjob(&mut self.spec).map_err(|error| error.to_string())? {
            self.differences.push(
                "it becomes a job with the schedule of its swarm.cronjob labels, in UTC unless \
                 they name a zone"
                    .to_owned(),
            );
        }
        validate::service_spec(&self.spec, 0).map_err(|error| error.to_string())
    }

    fn check_tasks(&mut self, survey: &SwarmSurvey, tasks: &[Value]) {
        let latest = tasks.iter().max_by_key(|task| string(&task["CreatedAt"]));
        let runs_once = self.spec.mode.is_job()
            || self.spec.task.restart.condition != muster_types::restart::RestartCondition::Any
                && latest.is_some_and(|task| task["Status"]["State"] == "complete");
        if runs_once && self.spec.runs.schedule().is_none() {
            self.is_finished = !tasks.iter().any(may_run);
            if self.spec.mode.is_job() {
                self.obstacles
                    .push("the job is still running; wait for it".to_owned());
            }
        }
        let nodes: BTreeSet<_> = tasks
            .iter()
            .filter(|task| may_run(task))
            .map(|task| string(&task["NodeID"]))
            .collect();
        for node in nodes
            .into_iter()
            .filter(|node| survey.nodes.contains_key(*node))
        {
            let host = survey.hostname(node);
            if !survey.is_ready(node) {
                self.obstacles.push(format!(
                    "host {host} is down, so Swarm cannot stop the task there; start it, or run \
                     `docker node rm`"
                ));
            }
        }
    }

    fn check_names(&mut self, survey: &SwarmSurvey) {
        if survey
            .own_services
            .get(&self.spec.name)
            .is_some_and(|own| !is_held(own))
        {
            self.obstacles
                .push("Muster runs a service of that name; remove one of the two".to_owned());
        }
        for (kind, file) in survey.files.iter().filter(|(kind, file)| {
            self.spec
                .task
                .container
                .files
                .iter()
                .any(|mount| mount.kind == *kind && mount.name == name_of(file))
        }) {
            let (name, theirs) = (name_of(file), labels(&file["Spec"]));
            let own = survey
                .own_files
                .get(&(*kind, name.to_owned()))
                .map(|own| &own.labels);
            if own.is_some_and(|own| {
                !own.contains_key(ORIGIN_LABEL)
                    && (owner(own).is_none() || owner(own) != owner(&theirs))
            }) {
                self.obstacles
                    .push(format!("Muster has another {kind} named {name}; remove it"));
            }
            if !file["Spec"]["Driver"].is_null() {
                self.obstacles.push(format!(
                    "secret {name} comes from a plugin; replace it with an ordinary secret"
                ));
            }
        }
    }

    fn locate(&mut self, survey: &SwarmSurvey, mount: &Mount, tasks: &[Value]) {
        let unconstrained =
            self.spec.task.placement.constraints.is_empty() && !self.spec.mode.is_global();
        let source = match (&mount.source, self.spec.pinning(mount)) {
            (MountSource::Volume { name, .. }, Some(Pinning::Always)) => name
                .replace(' ', "")
                .replace("{{.Service.Name}}", &self.spec.name),
            (MountSource::Volume { name, .. }, _) if name.is_empty() => {
                let target = &mount.target;
                let text = format!(
                    "Swarm deletes the volume without a name at {target}, as at each update"
                );
                return self.differences.push(text);
            }
            (MountSource::Volume { name, .. }, Some(_)) => {
                return self.differences.push(format!(
                    "each host keeps its own volume {name}, and tasks may start on other hosts \
                     than now"
                ));
            }
            (source @ MountSource::Bind { path, .. }, _) if source.api_socket().is_some() => {
                let text = format!("{path} leads to Muster's API, and no longer to Docker Engine");
                return self.differences.push(text);
            }
            (MountSource::Bind { path, .. }, Some(Pinning::Always)) if unconstrained => {
                return self.differences.push(format!(
                    "it will stay on the host that has the files of {path}, and waits for \
                     `muster volume adopt` if several have some"
                ));
            }
            (MountSource::Bind { path, .. }, _) if unconstrained => {
                return self.differences.push(format!(
                    "it mounts {path} and has no constraint, so it may start on a host with other \
                     files"
                ));
            }
            (_, _) => return,
        };
        let mut started: Vec<_> = tasks
            .iter()
            .filter(|task| !string(&task["Status"]["ContainerStatus"]["ContainerID"]).is_empty())
            .collect();
        if started.is_empty() {
            self.differences.push(format!(
                "no task shows the host of volume {source}; check it with `muster volume ls`"
            ));
        }
        started.sort_by_key(|task| (may_run(task), string(&task["CreatedAt"])));
        let places: BTreeMap<_, _> = started
            .iter()
            .map(|task| {
                (
                    source.replace("{{.Task.Slot}}", &task["Slot"].to_string()),
                    string(&task["NodeID"]),
                )
            })
            .collect();
        if places.values().collect::<BTreeSet<_>>().len() > 1 {
            self.differences.push(
                "its switch can be undone only after its volumes are moved to one host".to_owned(),
            );
        }
        for (name, node) in places {
            let shares_engine = survey.own_node(node).is_some_and(|own| {
                own.state != NodeState::Down
                    && own
                        .description
                        .as_ref()
                        .is_some_and(|own| own.engine == "docker")
            });
            if name.contains("{{") {
                self.obstacles.push(format!(
                    "the volume {name} could get another name here; write its name without that \
                     placeholder"
                ));
            } else if !shares_engine {
                self.obstacles.push(format!(
                    "its volume {name} is on host {}, which is not a node of Muster with Docker \
                     Engine; join it",
                    survey.hostname(node)
                ));
            }
            if name == source
                && let Some(other) = started.iter().find(|task| task["NodeID"] != node)
            {
                self.differences.push(format!(
                    "volume {name} also has data on host {}, which will not be used",
                    survey.hostname(string(&other["NodeID"]))
                ));
            }
            self.volumes.insert((name, node.to_owned()));
        }
    }
}
