//! One service of the file as a [`ServiceSpec`].

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use muster_types::{
    as_written::AsWritten,
    container::{ContainerSpec, DnsConfig, Ulimit},
    endpoint::EndpointSpec,
    engine_options::{EngineOptions, LogDriver, oom_score},
    file::FileKind,
    health::{HealthPolicy, HealthTiming},
    isolation::OnIsolation,
    parse::{self, QuotedInput},
    placement::{Comparison, Constraint, NodeField, Placement},
    resources::ResourceRequirements,
    restart::{RestartCondition, RestartPolicy},
    rollout::{FailureAction, UpdateConfig},
    runs::UnsetRolloutKeys,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
    validate,
};

use super::{
    DeclaredObjects, deploy, fields::FieldReader, files, health, ignored, keys, mounts, networks,
    ports, routes, sidecars, volumes_from,
};
use crate::{
    Dialect,
    finding::{FindingKind, Findings, Location},
    stack::{
        Dependency, DependencyCondition, IMAGE_LABEL, NAMESPACE_LABEL, StackService, service_name,
    },
    yaml::Node,
};

pub(super) fn read(
    key: &str,
    node: &Node,
    known: &DeclaredObjects,
    backups: &mut Vec<super::backups::VolumeBackup>,
    findings: &mut Findings,
) -> Option<StackService> {
    let path = format!("services.{key}");
    let Some(fields) = FieldReader::open(node, path.clone(), keys::SERVICE, findings) else {
        if node.is_null() {
            findings.error(
                node.key,
                &path,
                "the service is empty; name its image, like image: nginx:1.29",
            );
        }
        return None;
    };
    let named = fields
        .text("image", findings)
        .filter(|image| !image.is_empty());
    let built = service_name(&known.stack, key).to_ascii_lowercase();
    let build = fields.get("build").map(|node| crate::build::Build {
        node: node.clone(),
        is_required: named.is_none(),
    });
    let Some(image) = named.or(build.as_ref().map(|_| built.as_str())) else {
        findings.unsupported(
            fields.at,
            &fields.path,
            "the service has no image; name one, like image: nginx:1.29",
        );
        return None;
    };
    let mut spec = ServiceSpec {
        name: service_name(&known.stack, key),
        task: TaskSpec {
            container: container(&fields, image, known.dialect, findings),
            // Files have no key for these.
            force_update: 0,
            has_compose_semantics: false,
            on_isolation: OnIsolation::default(),
            // `deploy::read` and `networks::join` set these.
            resources: ResourceRequirements::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            networks: Vec::new(),
        },
        as_written: AsWritten::default(),
        credentials: None,
        // `deploy::read` and `ports::all` set these.
        labels: BTreeMap::new(),
        runs: Default::default(),
        role: Default::default(),
        mode: Mode::Replicated { replicas: 1 },
        update: UpdateConfig::default(),
        rollback: UpdateConfig {
            failure_action: FailureAction::Pause,
            ..UpdateConfig::default()
        },
        endpoint: EndpointSpec::default(),
    };
    let mut of_binds = mounts::BindSettings::default();
    spec.task.container.mounts = mounts::all(&fields, known, &mut of_binds, findings);
    backups.append(&mut of_binds.backups);
    for kind in [FileKind::Secret, FileKind::Config] {
        let files = files::mounts(&fields, kind, known, findings);
        spec.task.container.files.extend(files);
    }
    spec.endpoint.ports = ports::all(&fields, known.dialect, findings);
    deploy::read(&fields, known.dialect, &mut spec, findings);
    spec.labels.append(&mut of_binds.labels);
    routes::read(&fields, known, &mut spec, findings);
    networks::join(&fields, key, known, &mut spec, findings);
    add_domain(&fields, known.dialect, &mut spec, findings);
    ignored::check_service(&fields, known.dialect, findings);
    add_own_labels(&fields, &known.stack, image, &mut spec);
    if let Some(platform) = fields.text("platform", findings) {
        spec.task
            .placement
            .constraints
            .extend(platform_constraints(platform));
    }
    let spec = spec.read_labels();
    check(&fields, &spec, findings);
    let lacks = |config, key| {
        let value = node
            .get("deploy")
            .and_then(|deploy| deploy.get(config)?.get(key));
        value.is_none_or(Node::is_null)
    };
    Some(StackService {
        at: node.key,
        spec,
        build,
        never_pulls: never_pulls(&fields, known.dialect, findings),
        depends_on: dependencies(&fields, known, findings),
        unset: UnsetRolloutKeys {
            failure_action: lacks("update_config", "failure_action"),
            order: lacks("update_config", "order"),
            rollback_order: lacks("rollback_config", "order"),
        },
        has_replicas: node
            .get("scale")
            .or_else(|| node.get("deploy")?.get("replicas"))
            .is_some_and(|node| !node.is_null()),
    })
}

fn add_own_labels(fields: &FieldReader<'_>, stack: &str, image: &str, spec: &mut ServiceSpec) {
    for labels in [&mut spec.labels, &mut spec.task.container.labels] {
        labels.insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
    }
    spec.labels.insert(IMAGE_LABEL.to_owned(), image.to_owned());
    spec.labels
        .extend(super::privileges::private_ipc_label(fields));
}

fn container(
    fields: &FieldReader<'_>,
    image: &str,
    dialect: Dialect,
    findings: &mut Findings,
) -> ContainerSpec {
    let text = |key: &str, findings: &mut Findings| {
        fields
            .text(key, findings)
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let mut container = ContainerSpec {
        image: image.to_owned(),
        pin: None,
        entrypoint: entrypoint(fields, findings),
        args: command(fields, findings),
        no_new_privileges: no_new_privileges(fields, findings),
        env: environment(fields, findings),
        labels: fields.pairs("labels", findings),
        user: text("user", findings).as_deref().map(complete_user),
        workdir: text("working_dir", findings),
        hostname: text("hostname", findings),
        read_only: fields.truth("read_only", findings).unwrap_or_default(),
        init: fields.truth("init", findings).unwrap_or_default(),
        cap_add: capabilities(&fields.words("cap_add", findings)),
        cap_drop: capabilities(&fields.words("cap_drop", findings)),
        ulimits: ulimits(fields, findings),
        stop_signal: fields.parse("stop_signal", parse::signal, findings),
        hosts: hosts(fields, findings),
        dns: dns(fields, findings),
        options: engine_options(fields, dialect, findings),
        stop_grace_period: fields
            .duration("stop_grace_period", findings)
            .unwrap_or(ContainerSpec::STOP_GRACE_PERIOD),
        // `health::read` sets these.
        health: HealthPolicy::default(),
        health_timing: HealthTiming::default(),
        checks: Default::default(),
        // The caller sets these, because they refer to other objects of the file.
        mounts: Vec::new(),
        files: Vec::new(),
    };
    health::read(fields, &mut container, findings);
    container
}

/// Completes `USER:GROUP` as Docker does, because unset variables leave its parts empty. An empty user is root, and an
/// empty group is that of the user.
fn complete_user(text: &str) -> String {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let user = if user.is_empty() { "0" } else { user };
    if group.is_empty() {
        user.to_owned()
    } else {
        format!("{user}:{group}")
    }
}

/// Appends `domainname` to the host name in the dialect of Compose, so the service finds its fully qualified name. The
/// short host name stays a name in the service's networks.
fn add_domain(
    fields: &FieldReader<'_>,
    dialect: Dialect,
    spec: &mut ServiceSpec,
    findings: &mut Findings,
) {
    let Some(domain) = fields.text("domainname", findings) else {
        return;
    };
    match &mut spec.task.container.hostname {
        Some(hostname) if dialect == Dialect::Compose && !hostname.contains(['.', '{']) => {
            for network in &mut spec.task.networks {
                if !network.aliases.contains(hostname) {
                    network.aliases.push(hostname.clone());
                }
            }
            hostname.push('.');
            hostname.push_str(domain);
        }
        Some(_) | None => {
            let at = fields.get("domainname").map_or(fields.at, |node| node.key);
            let text = "this has no effect: write the whole name in hostname";
            findings.warning(at, &fields.path("domainname"), text);
        }
    }
}

fn engine_options(
    fields: &FieldReader<'_>,
    dialect: Dialect,
    findings: &mut Findings,
) -> EngineOptions {
    let logging = fields.below("logging", keys::LOGGING, findings);
    let log = logging.map(|logging| LogDriver {
        name: logging
            .text("driver", findings)
            .unwrap_or_default()
            .to_owned(),
        options: logging.pairs("options", findings),
    });
    let score = fields.parse("oom_score_adj", oom_score, findings);
    EngineOptions {
        sysctls: fields.pairs("sysctls", findings),
        log: log.unwrap_or_default(),
        tty: fields.truth("tty", findings).unwrap_or_default(),
        stdin_open: fields.truth("stdin_open", findings).unwrap_or_default(),
        groups: fields.words("group_add", findings),
        oom_score_adj: score.unwrap_or_default(),
        // `networks::join` sets these.
        host_network: false,
        no_network: false,
        network_of: None,
        privileges: super::privileges::read(fields, dialect, findings),
    }
}

fn is_empty_list(node: &&Node) -> bool {
    node.as_list().is_some_and(<[Node]>::is_empty)
}

/// An empty entrypoint removes that of the image.
fn entrypoint(fields: &FieldReader<'_>, findings: &mut Findings) -> Vec<String> {
    match fields.get("entrypoint").filter(is_empty_list) {
        Some(_) => vec![String::new()],
        None => fields.words("entrypoint", findings),
    }
}

fn command(fields: &FieldReader<'_>, findings: &mut Findings) -> Vec<String> {
    // With an entrypoint of its own, the service does not get the image's command.
    if let Some(node) = fields.get("command").filter(is_empty_list)
        && fields.get("entrypoint").is_none()
    {
        let text = "this has no effect: the command of the image stays; write a command here to \
                    replace it";
        findings.warning(node.key, &fields.path("command"), text);
    }
    fields.words("command", findings)
}

fn no_new_privileges(fields: &FieldReader<'_>, findings: &mut Findings) -> Option<bool> {
    let path = fields.path("security_opt");
    let mut choice = None;
    for (text, at) in fields.strings("security_opt", findings) {
        match parse::no_new_privileges(text) {
            Ok(value) => choice = value,
            Err(error) if text.starts_with(parse::NO_NEW_PRIVILEGES) => {
                findings.error(at, &path, error.to_string())
            }
            // `privileges::read` reads the others.
            Err(_) => {}
        }
    }
    choice
}

fn environment(fields: &FieldReader<'_>, findings: &mut Findings) -> Vec<String> {
    let mut variables = Vec::new();
    for (name, node) in fields.entries("environment", findings) {
        match node.as_text() {
            Some(value) => variables.push(format!("{name}={value}")),
            None if node.is_null() => {
                let text = format!(
                    "{name} is not set in your environment, so the containers run without it, \
                     even if the image sets it; write a value, or \"\" for an empty one"
                );
                let kind = FindingKind::UnsetEnvironment(name.to_owned());
                findings.warning_of(kind, node.key, &fields.path("environment"), text);
                variables.push(name.to_owned());
            }
            None => {
                let text = format!(
                    "the value of {name} is {}; put it in quotes if it is a string",
                    node.kind()
                );
                findings.error(node.at, &fields.path("environment"), text);
            }
        }
    }
    variables
}

/// Converts names to docker's form, which is upper case with the prefix `CAP_`, or `ALL`.
fn capabilities(names: &[String]) -> Vec<String> {
    let full = names.iter().map(|name| {
        let upper = name.to_ascii_uppercase();
        match upper.strip_prefix("CAP_").unwrap_or(&upper) {
            "ALL" => "ALL".to_owned(),
            bare => format!("CAP_{bare}"),
        }
    });
    full.collect()
}

fn ulimits(fields: &FieldReader<'_>, findings: &mut Findings) -> Vec<Ulimit> {
    let path = fields.path("ulimits");
    let entries = fields.entries("ulimits", findings);
    let mut ulimits = Vec::new();
    for (name, node) in entries {
        let Some(limits) =
            FieldReader::open(node, format!("{path}.{name}"), keys::ULIMIT, findings)
        else {
            continue;
        };
        let soft = limits.text("soft", findings).unwrap_or("-1");
        let hard = limits.text("hard", findings).unwrap_or(soft);
        match parse::ulimit(&format!("{name}={soft}:{hard}")) {
            Ok(ulimit) => ulimits.push(ulimit),
            Err(error) => findings.error(node.at, &path, error.wrong),
        }
    }
    ulimits
}

fn hosts(fields: &FieldReader<'_>, findings: &mut Findings) -> Vec<String> {
    let mut hosts = Vec::new();
    for (text, at) in fields.strings("extra_hosts", findings) {
        match parse::host_entry(text) {
            Ok(host) => hosts.push(host),
            Err(error) => findings.error(at, &fields.path("extra_hosts"), error.to_string()),
        }
    }
    hosts
}

fn dns(fields: &FieldReader<'_>, findings: &mut Findings) -> DnsConfig {
    let mut servers = Vec::new();
    for (text, at) in fields.strings("dns", findings) {
        match parse::ip(text) {
            Ok(server) => servers.push(server),
            Err(error) => findings.error(at, &fields.path("dns"), error.to_string()),
        }
    }
    let mut search = fields.words("dns_search", findings);
    let mut options = fields.words("dns_opt", findings);
    options.retain(|option| !option.is_empty());
    // An empty domain still replaces the search list of the host. A dot does the same.
    let replaces_search = !search.is_empty();
    search.retain(|domain| !domain.is_empty());
    if replaces_search && search.is_empty() {
        search.push(".".to_owned());
    }
    DnsConfig {
        servers,
        search,
        options,
    }
}

fn never_pulls(fields: &FieldReader<'_>, dialect: Dialect, findings: &mut Findings) -> bool {
    match fields.text("pull_policy", findings) {
        Some("never") => return true,
        None | Some("missing" | "if_not_present") => {}
        Some("always" | "build") if dialect == Dialect::Compose => {}
        Some(_) => findings.warning(
            fields.get("pull_policy").map_or(fields.at, |node| node.key),
            &fields.path("pull_policy"),
            "this has no effect: an image is resolved once for all nodes, and pulled where it is \
             missing",
        ),
    }
    false
}

/// Returns constraints for `linux/amd64`, `linux` or `amd64`.
fn platform_constraints(platform: &str) -> impl Iterator<Item = Constraint> {
    let parts: Vec<String> = platform.split('/').map(str::to_owned).collect();
    let fields = match (parts.len(), platform.to_ascii_lowercase().as_str()) {
        (2.., _) | (_, "linux" | "windows") => vec![NodeField::PlatformOs, NodeField::PlatformArch],
        (_, _) => vec![NodeField::PlatformArch],
    };
    fields
        .into_iter()
        .zip(parts)
        .map(|(field, value)| Constraint {
            field,
            comparison: Comparison::Equal,
            value,
        })
}

fn dependencies(
    fields: &FieldReader<'_>,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Vec<Dependency> {
    let path = fields.path("depends_on");
    let mut dependencies = Vec::new();
    for (name, node) in fields.entries("depends_on", findings) {
        let on = FieldReader::open(node, format!("{path}.{name}"), keys::DEPENDENCY, findings);
        let condition = match on.as_ref().and_then(|on| on.text("condition", findings)) {
            None | Some("service_started") => DependencyCondition::Started,
            Some("service_healthy") => DependencyCondition::Healthy,
            Some("service_completed_successfully") => DependencyCondition::Completed,
            Some(other) => {
                let text = format!(
                    "there is no condition {}; write service_started, service_healthy or \
                     service_completed_successfully",
                    QuotedInput(other)
                );
                findings.error(node.at, &path, text);
                continue;
            }
        };
        dependencies.push(Dependency {
            service: name.to_owned(),
            condition,
        });
    }
    let mut named: BTreeSet<String> = dependencies.iter().map(|on| on.service.clone()).collect();
    let links = fields
        .strings("links", findings)
        .into_iter()
        .map(|(link, _)| link);
    let sources = volumes_from::sources(fields, known.dialect, findings);
    for link in links.chain(sidecars::owner(fields, known)).chain(sources) {
        let service = link.split(':').next().unwrap_or_default().to_owned();
        if named.insert(service.clone()) {
            dependencies.push(Dependency {
                service,
                condition: DependencyCondition::Started,
            });
        }
    }
    dependencies
}

/// Turns a service into a job, because another service waits for it to complete.
pub(super) fn convert_to_job(
    service: &mut StackService,
    name: &str,
    at: Location,
    findings: &mut Findings,
) {
    if service.spec.mode.is_job() {
        return;
    }
    if service.spec.task.restart.condition == RestartCondition::Any {
        let text = format!(
            "a service waits until {name} has completed, so it runs as a job; write deploy.mode: \
             replicated-job there to say so"
        );
        findings.warning(at, &format!("services.{name}.restart"), text);
    }
    if service.spec.update != UpdateConfig::default() {
        let text = format!("this has no effect, because {name} runs as a job");
        let path = format!("services.{name}.deploy.update_config");
        findings.warning(at, &path, text);
    }
    deploy::become_job(&mut service.spec);
}

/// Parts of a spec, and the keys of the file that they come from. Longer names come first.
const ORIGINS: &[(&str, &str)] = &[
    ("task.container.args", "command"),
    ("task.container.cap_add", "cap_add"),
    ("task.container.cap_drop", "cap_drop"),
    ("task.container.dns", "dns"),
    ("task.container.entrypoint", "entrypoint"),
    ("task.container.env", "environment"),
    ("task.container.health", "healthcheck"),
    ("task.container.hostname", "hostname"),
    ("task.container.hosts", "extra_hosts"),
    ("task.container.image", "image"),
    ("task.container.labels", "labels"),
    ("task.container.mounts", "volumes"),
    ("task.container.options.groups", "group_add"),
    ("task.container.options.log", "logging"),
    ("task.container.options.sysctls", "sysctls"),
    ("task.container.stop_grace_period", "stop_grace_period"),
    ("task.container.user", "user"),
    ("task.container.workdir", "working_dir"),
    ("task.networks", "networks"),
    ("ports", "ports"),
    ("runs", "x-muster"),
];

/// Checks the spec by the rules for all services.
fn check(fields: &FieldReader<'_>, spec: &ServiceSpec, findings: &mut Findings) {
    if let Some(key) = spec.reserved_label(None) {
        findings.error(
            fields.at,
            &fields.path("deploy.labels"),
            muster_types::runs::labels::reserved(key),
        );
    }
    // The command line checks the size of the message. This crate does not know messages.
    let checked = validate::service_spec(spec, 0)
        .and_then(|()| validate::new_variables(&spec.task.container.env));
    let Err(invalid) = checked else { return };
    // The name of the service was rejected in the words of the file.
    if invalid.field == "name" && !super::is_service_name(fields.name()) {
        return;
    }
    let key = ORIGINS
        .iter()
        .find(|(field, _)| invalid.field.starts_with(field))
        .map_or("deploy", |(_, key)| key);
    let (at, path) = match fields.get(key) {
        Some(node) => (node.key, fields.path(key)),
        None => (fields.at, fields.path.clone()),
    };
    findings.unsupported(at, &path, invalid.to_string());
}
