//! Checks that need this host before a spec goes to the log: its ports must be free here, and its
//! image tag is resolved.

use std::time::Duration;

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    consent::{ACCEPT_LABEL, LossKind, LossKinds},
    endpoint::{PortConfig, PublishMode},
    id::ServiceId,
    parse,
    parse::QuotedInput,
    pin::{ImagePin, Resolution, ResolveError},
    registry::{Registry, RegistryCredentials},
    runs::labels::{HELD, reserved},
    service::{Service, ServiceSpec},
    task::TaskSpec,
    validate,
};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Status;

use crate::{preflight::Preflight, status};

/// Maximum time to resolve an image. An unreachable registry must not hold up a service whose image
/// every node has.
const RESOLVE_MAX: Duration = Duration::from_secs(20);

/// Indicates whether an image is resolved again if its name has not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum ResolvePolicy {
    /// A new image gets no pin.
    Never,
    IfChanged,
    Always,
}

/// A valid spec that awaits admission.
#[derive(Debug)]
pub(in crate::api) struct Candidate<'a> {
    pub(in crate::api) id: ServiceId,
    pub(in crate::api) spec: ServiceSpec,
    /// The service that is updated.
    pub(in crate::api) current: Option<&'a Service>,
    pub(in crate::api) login: Option<v1::Login>,
    pub(in crate::api) resolve: ResolvePolicy,
    pub(in crate::api) preflight: &'a dyn Preflight,
    /// Not set for a single service.
    pub(in crate::api) deployment: Option<DeploymentNeeds>,
}

/// What the deployment of a stack needs of a service.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct DeploymentNeeds {
    /// False in a dry run, which has not pushed the client's images.
    pub(in crate::api) image: bool,
    pub(in crate::api) health_check: bool,
}

/// This host, with what the cluster knows about the image.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct AdmissionHost<'a> {
    pub(in crate::api) preflight: &'a dyn Preflight,
    /// In the order in which to try them.
    pub(in crate::api) credentials: &'a [RegistryCredentials],
    /// The digest that another service has for the same tag.
    pub(in crate::api) known: Option<&'a Resolution>,
}

#[derive(Debug)]
pub(in crate::api) struct AdmittedSpec {
    pub(in crate::api) spec: ServiceSpec,
    /// Messages for the user, one sentence each.
    pub(in crate::api) warnings: Vec<String>,
}

/// Converts and validates the spec of a request.
pub(in crate::api) fn read_spec(wire: Option<v1::ServiceSpec>) -> Result<ServiceSpec, Status> {
    let mut wire =
        wire.ok_or_else(|| Status::invalid_argument("the request has no spec; send one"))?;
    // Only managers pin images. A pin from a client is ignored.
    if let Some(container) = wire.task.as_mut().and_then(|task| task.container.as_mut()) {
        container.pin = None;
    }
    // No import writes another value.
    if wire.labels.get(HELD).is_some_and(|value| value != "true") {
        return Err(Status::invalid_argument(reserved(HELD)));
    }
    if let Some(list) = wire.labels.get(ACCEPT_LABEL) {
        check_accepted_kinds(list)?;
    }
    let bytes = wire.encoded_len();
    let spec = ServiceSpec::try_from(wire).map_err(|error| status::malformed(&error))?;
    validate::service_spec(&spec, bytes).map_err(|error| status::malformed(&error))?;
    Ok(spec)
}

fn check_accepted_kinds(list: &str) -> Result<(), Status> {
    let mut names = list.split(',').map(str::trim);
    let Some(unknown) = names.find(|name| !name.is_empty() && LossKinds::parse(name).0.is_empty())
    else {
        return Ok(());
    };
    Err(Status::invalid_argument(format!(
        "the label {ACCEPT_LABEL} has the unknown kind {}; choose from {}",
        QuotedInput(unknown),
        LossKinds(LossKind::ALL.into())
    )))
}

/// `current` is the service that is updated.
pub(in crate::api) async fn admit(
    host: AdmissionHost<'_>,
    mut spec: ServiceSpec,
    current: Option<&Service>,
    resolve: ResolvePolicy,
) -> Result<AdmittedSpec, Status> {
    check_ports(host.preflight, &spec, current).await?;
    let mut warnings = Vec::new();
    let image = &spec.task.container.image;
    let before = current.map(|service| &service.spec.task);
    let kept = before.filter(|before| before.container.image == *image);
    let of_cluster = host
        .known
        .filter(|known| matches!(known.pin, ImagePin::Cluster(_)));
    let resolved = match (kept, resolve) {
        (Some(kept), ResolvePolicy::IfChanged | ResolvePolicy::Never) => resolution_of(kept),
        (_, _) if of_cluster.is_some() => of_cluster.cloned(),
        (None, ResolvePolicy::Never) => None,
        (Some(kept), ResolvePolicy::Always) => {
            pin_anew(host, image, resolution_of(kept), &mut warnings).await
        }
        (None, ResolvePolicy::IfChanged | ResolvePolicy::Always) => {
            pin(host, image, &mut warnings).await
        }
    };
    let (pin, of_image) = resolved.map(|found| (found.pin, found.platforms)).unzip();
    spec.task.container.pin = pin;
    // A client that sends the earlier platforms back has not chosen them.
    let sent = &mut spec.task.placement.platforms;
    if sent.is_empty() || before.is_some_and(|before| before.placement.platforms == *sent) {
        let unchanged = kept.map(|kept| kept.placement.platforms.clone());
        *sent = of_image.or(unchanged).unwrap_or_default();
    }
    Ok(AdmittedSpec { spec, warnings })
}

fn resolution_of(task: &TaskSpec) -> Option<Resolution> {
    Some(Resolution {
        platforms: task.placement.platforms.clone(),
        ..task.container.pin.clone()?.into()
    })
}

/// Returns the digest that the most recently changed service has for the spec's tag. Returns None
/// without reading all services if [`admit`] does not resolve the tag.
pub(in crate::api) fn known_image(
    state: &State,
    spec: &ServiceSpec,
    current: Option<&Service>,
    resolve: ResolvePolicy,
) -> Option<Resolution> {
    let image = &spec.task.container.image;
    let is_kept = current.is_some_and(|service| service.spec.task.container.image == *image);
    if is_kept && resolve == ResolvePolicy::IfChanged {
        return None;
    }
    if let Some(pushed) = muster_core::images::resolve(state, image) {
        return Some(pushed);
    }
    let with_digest = state.services().filter(|service| {
        let container = &service.spec.task.container;
        container.image == *image && matches!(container.pin, Some(ImagePin::Digest(_)))
    });
    resolution_of(
        &with_digest
            .max_by_key(|service| service.template_version)?
            .spec
            .task,
    )
}

/// Skips ports that the service already holds, and ports that the allocator has yet to choose.
async fn check_ports(
    preflight: &dyn Preflight,
    spec: &ServiceSpec,
    current: Option<&Service>,
) -> Result<(), Status> {
    let held = |port: &PortConfig| {
        current.is_some_and(|service| {
            service
                .ports
                .iter()
                .any(|own| own.mode == PublishMode::Ingress && own.conflicts_with(port))
        })
    };
    for port in spec
        .endpoint
        .ingress_ports()
        .filter(|port| port.published != 0 && !held(port))
    {
        preflight
            .check_ingress_port(port.protocol, port.published, port.host_ip)
            .await
            .map_err(Status::failed_precondition)?;
    }
    Ok(())
}

async fn pin(
    host: AdmissionHost<'_>,
    image: &str,
    warnings: &mut Vec<String>,
) -> Option<Resolution> {
    warn_unpinned(image, warnings);
    let (why, of_host) = match resolve_in_time(host, image).await {
        Ok(mut found) => match found.stale.take() {
            None => return Some(found),
            Some(why) => (why, Some(found)),
        },
        Err(why) => (why, None),
    };
    // The digest of another service is of no use if the registry denies the image or has dropped it.
    let is_away = matches!(why, ResolveError::Unreachable(_) | ResolveError::Unknown(_));
    let known = host.known.filter(|_| is_away).cloned().or(of_host);
    let login = host.credentials.first();
    warnings.push(match &known {
        Some(known) => {
            let (what, next) = obstacle(image, &why, login);
            format!(
                "image {image} is pinned to its last known digest {}: {what}; {next}",
                known.pin
            )
        }
        None => unresolved(image, &why, login),
    });
    known
}

/// Resolves the tag again. If that fails, the service keeps its pin, so its running tasks go
/// on.
async fn pin_anew(
    host: AdmissionHost<'_>,
    image: &str,
    kept: Option<Resolution>,
    warnings: &mut Vec<String>,
) -> Option<Resolution> {
    let Some(kept) = kept else {
        return pin(host, image, warnings).await;
    };
    warn_unpinned(image, warnings);
    match resolve_in_time(host, image).await {
        Ok(found) if found.stale.is_none() && found.pin != kept.pin => Some(found),
        Ok(Resolution { stale: None, .. }) => Some(kept),
        Ok(Resolution {
            stale: Some(why), ..
        })
        | Err(why) => {
            warnings.push(unresolved_anew(
                image,
                &kept.pin,
                &why,
                host.credentials.first(),
            ));
            Some(kept)
        }
    }
}

fn unresolved_anew(
    image: &str,
    kept: &ImagePin,
    why: &ResolveError,
    login: Option<&RegistryCredentials>,
) -> String {
    let (what, next) = obstacle(image, why, login);
    format!("image {image} stays pinned to {kept}: {what}; {next}")
}

/// Warns instead of rejecting, because other nodes may have the image. A task that fails for the
/// same reason shows the registry's whole response, so the warning does not repeat it.
fn unresolved(image: &str, why: &ResolveError, login: Option<&RegistryCredentials>) -> String {
    match why {
        ResolveError::Missing(_) => format!(
            "image {image} is not on this host, and its registry does not have it; check the \
             name, push the image, or load it on every node"
        ),
        ResolveError::Denied(_) => {
            let (what, next) = denied(image, login);
            format!("image {image} is not on this host, and {what}; {next}")
        }
        ResolveError::Unreachable(said) => format!(
            "image {image} is not on this host, and its registry cannot be reached ({}); nodes \
             may run different versions of the image, so load the same one on every node, or \
             update the service once the registry responds",
            last_cause(said)
        ),
        ResolveError::Unknown(said) => format!(
            "nodes may run different versions of image {image}, because its digest is unknown \
             ({said}); load the same one on every node"
        ),
    }
}

/// Describes why the registry gave no digest, and the next step.
fn obstacle(
    image: &str,
    why: &ResolveError,
    login: Option<&RegistryCredentials>,
) -> (String, String) {
    match why {
        ResolveError::Missing(_) => (
            "its registry no longer has it".to_owned(),
            "push it again, or choose another image with --image, or image in the Compose file"
                .to_owned(),
        ),
        ResolveError::Denied(_) => denied(image, login),
        ResolveError::Unreachable(said) => (
            format!("its registry cannot be reached ({})", last_cause(said)),
            "update the service once the registry responds".to_owned(),
        ),
        ResolveError::Unknown(said) => (
            format!("its digest is unknown ({said})"),
            "fix that, then update the service".to_owned(),
        ),
    }
}

/// Describes a registry that denies the image, and the next step. Registries also deny images that
/// they do not have.
fn denied(image: &str, login: Option<&RegistryCredentials>) -> (String, String) {
    let registry = Registry::of_image(image);
    match login {
        None => (
            "its registry requires credentials".to_owned(),
            format!("log in with `muster registry login {registry}`, and check the name"),
        ),
        Some(login) => (
            format!("its registry denies it to {}", login.user()),
            format!(
                "check the name and the user's rights, or log in again with \
                 `muster registry login {registry}`"
            ),
        ),
    }
}

/// Returns the root cause of an engine's error, such as `connection refused`. The addresses that
/// were tried precede it.
fn last_cause(said: &str) -> &str {
    said.rsplit(": ").next().unwrap_or(said)
}

fn warn_unpinned(image: &str, warnings: &mut Vec<String>) {
    if parse::image(image).is_ok_and(|reference| reference.is_unpinned()) {
        warnings.push(format!(
            "image {image} names no version, so it is unclear what an update changes; name one, \
             like {}:1.0.0",
            image.strip_suffix(":latest").unwrap_or(image)
        ));
    }
}

/// Tries all credentials that the registry denies, and then none: a public image needs no valid token.
async fn resolve(host: AdmissionHost<'_>, image: &str) -> Result<Resolution, ResolveError> {
    let mut denied = None;
    for login in host.credentials.iter().map(Some).chain([None]) {
        let response = host.preflight.resolve_image(image, login).await;
        let why = response
            .as_ref()
            .map_or_else(Some, |found| found.stale.as_ref());
        if !matches!(why, Some(ResolveError::Denied(_))) {
            return response;
        }
        denied.get_or_insert(response);
    }
    denied.expect("one attempt is without credentials")
}

async fn resolve_in_time(host: AdmissionHost<'_>, image: &str) -> Result<Resolution, ResolveError> {
    let response = timeout(RESOLVE_MAX, resolve(host, image)).await;
    response.unwrap_or_else(|_elapsed| {
        Err(ResolveError::Unknown(format!(
            "no response in {} s",
            RESOLVE_MAX.as_secs()
        )))
    })
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use muster_types::registry::{CredentialsError, RegistrySecret};

    use super::*;

    #[derive(Debug)]
    struct UnreachableRegistry;

    const NOWHERE: AdmissionHost<'_> = AdmissionHost {
        preflight: &UnreachableRegistry,
        credentials: &[],
        known: None,
    };

    #[async_trait]
    impl Preflight for UnreachableRegistry {
        async fn resolve_image(
            &self,
            _image: &str,
            _credentials: Option<&RegistryCredentials>,
        ) -> Result<Resolution, ResolveError> {
            std::future::pending().await
        }

        async fn check_login(
            &self,
            _credentials: &RegistryCredentials,
        ) -> Result<Option<String>, CredentialsError> {
            std::future::pending().await
        }

        async fn check_ingress_port(
            &self,
            _protocol: muster_types::endpoint::Protocol,
            _port: u16,
            _ip: Option<std::net::IpAddr>,
        ) -> Result<(), String> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_registry_times_out() {
        let mut warnings = Vec::new();
        assert_eq!(pin(NOWHERE, "app:1", &mut warnings).await, None);
        assert!(
            warnings.len() == 1 && warnings[0].contains("no response in 20 s"),
            "{warnings:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_pin_outlives_an_unresponsive_registry() {
        let mut warnings = Vec::new();
        let kept = Some(ImagePin::LocalId("sha256:ab".to_owned()).into());
        assert_eq!(
            pin_anew(NOWHERE, "app:1", kept.clone(), &mut warnings).await,
            kept
        );
        assert!(
            warnings.len() == 1 && warnings[0].contains("stays pinned to"),
            "{warnings:?}"
        );
        assert_eq!(
            pin_anew(NOWHERE, "app:1", None, &mut warnings).await,
            None,
            "there was nothing to keep"
        );
    }

    #[test]
    fn each_reason_has_its_sentence_and_its_next_step() {
        let kept = ImagePin::Digest("sha256:ab".to_owned());
        let reasons = [
            ResolveError::Missing("manifest unknown".to_owned()),
            ResolveError::Denied("unauthorized".to_owned()),
            ResolveError::Unreachable(
                "Get \"https://127.0.0.1:9/v2/\": dial tcp 127.0.0.1:9: connection refused"
                    .to_owned(),
            ),
            ResolveError::Unknown("engine unavailable: no socket".to_owned()),
        ];
        let login = RegistryCredentials {
            registry: Registry::docker_hub(),
            username: "anna".to_owned(),
            secret: RegistrySecret::Password("hunter2".to_owned()),
        };
        let first = reasons.iter().map(|why| unresolved("app:1", why, None));
        let anew = reasons.iter();
        let anew = anew.map(|why| unresolved_anew("app:1", &kept, why, None));
        let denied = unresolved("app:1", &reasons[1], Some(&login));
        let said: Vec<String> = first.chain(anew).chain([denied]).collect();
        expect_test::expect![[r#"
            image app:1 is not on this host, and its registry does not have it; check the name, push the image, or load it on every node
            image app:1 is not on this host, and its registry requires credentials; log in with `muster registry login docker.io`, and check the name
            image app:1 is not on this host, and its registry cannot be reached (connection refused); nodes may run different versions of the image, so load the same one on every node, or update the service once the registry responds
            nodes may run different versions of image app:1, because its digest is unknown (engine unavailable: no socket); load the same one on every node
            image app:1 stays pinned to sha256:ab: its registry no longer has it; push it again, or choose another image with --image, or image in the Compose file
            image app:1 stays pinned to sha256:ab: its registry requires credentials; log in with `muster registry login docker.io`, and check the name
            image app:1 stays pinned to sha256:ab: its registry cannot be reached (connection refused); update the service once the registry responds
            image app:1 stays pinned to sha256:ab: its digest is unknown (engine unavailable: no socket); fix that, then update the service
            image app:1 is not on this host, and its registry denies it to anna; check the name and the user's rights, or log in again with `muster registry login docker.io`"#]]
        .assert_eq(&said.join("\n"));
    }
}
