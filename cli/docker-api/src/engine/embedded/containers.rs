//! Containers of this host.

use muster_proto::v1;
use muster_types::container::api_container_id;
use serde_json::{Value, json};
use tonic::Code;

use super::shape;
use crate::{
    api::Api,
    call::Call,
    error::ApiError,
    filters::Filters,
    reference,
    response::{self, Outcome},
};

/// The remaining filters and the limit apply after the conversion in [`crate::projects`].
const KNOWN: &[&str] = &[
    "id",
    "status",
    "exited",
    "ancestor",
    "volume",
    "is-task",
    "before",
    "since",
    "isolation",
];

/// Returns the containers of this node's tasks, newest first.
pub(super) async fn all(api: &Api, with_sizes: bool) -> Result<Vec<v1::HostContainer>, ApiError> {
    let request = v1::ListHostContainersRequest { with_sizes };
    let response = api.host_engine().list(request).await?.into_inner();
    let mut containers = response.containers;
    containers.sort_by(|one, other| {
        let order = other.created_at.cmp(&one.created_at);
        order.then_with(|| one.id.cmp(&other.id))
    });
    Ok(containers)
}

/// Returns the container that a client names. Processes in a container know it by its host name.
pub(super) async fn find(api: &Api, wanted: &str) -> Result<v1::HostContainer, ApiError> {
    let containers = all(api, false).await?;
    choose(&containers, wanted).cloned()
}

fn choose<'a>(
    containers: &'a [v1::HostContainer],
    wanted: &str,
) -> Result<&'a v1::HostContainer, ApiError> {
    let name = wanted.strip_prefix('/').unwrap_or(wanted);
    let found = reference::find(
        "container",
        name,
        containers.iter(),
        |container| api_container_id(&container.id),
        |container| &container.name,
    );
    let missing = match found {
        Err(rejected) if rejected.status == http::StatusCode::NOT_FOUND => rejected,
        found => return found,
    };
    let mut hosts = containers
        .iter()
        .filter(|other| other.hostname == name && !name.is_empty());
    match (hosts.next(), hosts.next()) {
        (Some(only), None) => Ok(only),
        _ => Err(ApiError::new(
            missing.status,
            format!("No such container: {wanted}"),
        )),
    }
}

pub(super) fn not_running(container: &v1::HostContainer) -> ApiError {
    let message = format!("container {} is not running", container.id);
    ApiError::new(http::StatusCode::CONFLICT, message)
}

pub(super) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, KNOWN)?;
    let shows_exited = call.flag("all")
        || !filters.values("status").is_empty()
        || !filters.values("exited").is_empty();
    let containers = all(api, call.flag("size")).await?;
    let place = |name: &str| -> Result<Option<usize>, ApiError> {
        let Some(wanted) = filters.values(name).first() else {
            return Ok(None);
        };
        let id = &choose(&containers, wanted)?.id;
        Ok(containers.iter().position(|container| container.id == *id))
    };
    let first = place("before")?.map_or(0, |at| at + 1);
    let end = place("since")?.unwrap_or(containers.len());
    let wanted = containers.iter().take(end).skip(first).filter(|container| {
        (shows_exited || container.process.is_some()) && passes(&filters, container)
    });
    let shown: Vec<Value> = wanted.map(shape::listed).collect();
    response::ok(&shown)
}

pub(super) async fn inspect(api: &Api, call: &Call, id: &str) -> Outcome {
    let containers = all(api, call.flag("size")).await?;
    let container = choose(&containers, id)?;
    response::ok(&shape::with_size(shape::inspected(container), container))
}

pub(super) async fn remove(api: &Api, call: &Call, id: &str) -> Outcome {
    let container = find(api, id).await?;
    if container.exit.is_none() && !call.flag("force") {
        let message =
            format!("container {id} is running; scale its service down, or force the removal");
        return Err(ApiError::new(http::StatusCode::CONFLICT, message));
    }
    remove_one(api, container.id).await?;
    Ok(response::empty(http::StatusCode::NO_CONTENT))
}

/// The agent may remove the container at the same time.
async fn remove_one(api: &Api, id: String) -> Result<(), ApiError> {
    match api
        .host_engine()
        .remove(v1::HostContainerRequest { id })
        .await
    {
        Err(error) if error.code() != Code::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Removes the containers that have exited.
pub(super) async fn prune(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["until", "label", "label!"])?;
    let until = filters.until()?;
    let mut removed = Vec::new();
    let mut bytes = 0;
    for container in all(api, true).await? {
        if container.exit.is_some()
            && container.created_at <= until.millis()
            && filters.selects_labels(&container.labels)
        {
            remove_one(api, container.id.clone()).await?;
            bytes += container.size_bytes.unwrap_or_default();
            removed.push(api_container_id(&container.id));
        }
    }
    response::ok(&json!({"ContainersDeleted": removed, "SpaceReclaimed": bytes}))
}

fn passes(filters: &Filters, container: &v1::HostContainer) -> bool {
    let exit = container.exit.as_ref().map(|exit| exit.code.to_string());
    let id_of = |image: &str| {
        container
            .image_id
            .strip_prefix("sha256:")
            .unwrap_or_default()
            .starts_with(image)
    };
    filters.passes("id", |id| api_container_id(&container.id).starts_with(id))
        && filters.passes("status", |status| shape::state(container) == status)
        && filters.passes("exited", |code| exit.as_deref() == Some(code))
        && filters.passes("ancestor", |image| {
            let (name, _) = container
                .image
                .split_once('@')
                .unwrap_or((&container.image, ""));
            let repository = name
                .rsplit_once(':')
                .map_or(name, |(repository, _)| repository);
            image == container.image
                || image == name
                || image == repository
                || image == container.image_id
                || (image.len() >= 12 && id_of(image))
        })
        && filters.passes("volume", |volume| {
            let mut mounts = container.mounts.iter();
            mounts.any(|mount| mount.name == volume || mount.target == volume)
        })
        && filters.passes_flag("is-task", true)
        && filters.passes("isolation", |wanted| wanted == "default")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(id: &str, name: &str, hostname: &str) -> v1::HostContainer {
        v1::HostContainer {
            id: id.to_owned(),
            name: name.to_owned(),
            hostname: hostname.to_owned(),
            ..v1::HostContainer::default()
        }
    }

    #[test]
    fn a_container_has_a_long_id_and_is_also_found_by_that_of_its_task() {
        let task = muster_types::id::TaskId::from_bits(u128::MAX).to_string();
        let containers = [container(&task, "web.1", "host")];
        let shown = shape::listed(&containers[0]);
        let long_id = shown["Id"].as_str().expect("an id");
        assert_eq!(long_id.len(), 64);
        assert_eq!(shape::inspected(&containers[0])["Id"], long_id);
        for wanted in [long_id, task.as_str(), &long_id[..12]] {
            assert!(choose(&containers, wanted).is_ok(), "{wanted}");
        }
    }

    #[test]
    fn a_container_is_found_by_id_name_and_host_name() {
        let containers = [
            container("ab1", "web.1.ab1", "ab1"),
            container("ab2", "web.2.ab2", "host"),
        ];
        let find = |wanted: &str| {
            let found = choose(&containers, wanted).map(|found| &*found.id);
            found.map_err(|rejected| (rejected.status.as_u16(), rejected.message))
        };
        for wanted in ["ab2", "/web.2.ab2", "web.2.ab2", "host"] {
            assert_eq!(find(wanted), Ok("ab2"), "{wanted}");
        }
        assert_eq!(find("x"), Err((404, "No such container: x".to_owned())));
        assert_eq!(find("").map_err(|(status, _)| status), Err(404));
        assert_eq!(find("ab").map_err(|(status, _)| status), Err(400));
    }
}
