//! The endpoints `/volumes` of Docker's API, for a host with the embedded engine.
//!
//! They concern the volumes in this host's engine, and know nothing about the cluster's pinned volumes. A prune
//! therefore removes only anonymous volumes: a named volume that no container uses may still have a service's current
//! data.
//!
//! Responses have the names of a volume's driver options, but never their values, which can be passwords.

use std::collections::BTreeMap;

use http::StatusCode;
use muster_proto::v1;
use muster_types::time::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tonic::Code;

use crate::{
    api::Api,
    call::Call,
    error::ApiError,
    filters::Filters,
    response::{self, Outcome},
    value,
};

/// Label of a volume that was created without a name.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateVolumeBody {
    name: Option<String>,
    driver: Option<String>,
    driver_opts: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

/// Returns all volumes of this host's engine.
pub(super) async fn host_volumes(
    api: &Api,
    with_sizes: bool,
) -> Result<Vec<v1::HostVolume>, ApiError> {
    let request = v1::ListVolumesRequest { sizes: with_sizes };
    let response = api.host_engine().list_volumes(request).await?;
    Ok(response.into_inner().volumes)
}

pub(super) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["name", "label", "driver", "dangling"])?;
    let volumes = host_volumes(api, false).await?;
    let objects: Vec<Value> = volumes
        .iter()
        .filter(|volume| matches_filters(volume, &filters))
        .map(to_json)
        .collect();
    response::ok(&json!({"Volumes": objects, "Warnings": null}))
}

fn matches_filters(volume: &v1::HostVolume, filters: &Filters) -> bool {
    filters.passes("name", |name| volume.name.contains(name))
        && filters.passes("driver", |driver| driver == "local")
        && filters.passes_flag("dangling", !volume.used)
        && filters.passes_labels("label", &volume.labels)
}

pub(super) async fn inspect(api: &Api, name: &str) -> Outcome {
    let volume = find(api, name).await?;
    response::ok(&to_json(&volume))
}

async fn find(api: &Api, name: &str) -> Result<v1::HostVolume, ApiError> {
    let mut volumes = host_volumes(api, false).await?.into_iter();
    volumes
        .find(|volume| volume.name == name)
        .ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("get {name}: no such volume"))
}

pub(super) async fn create(api: &Api, call: &Call) -> Outcome {
    let body: CreateVolumeBody = call.json()?;
    let mut labels = body.labels.unwrap_or_default();
    let mut name = body.name.unwrap_or_default();
    if name.is_empty() {
        name = random_name();
        labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
    }
    let request = v1::CreateVolumeRequest {
        name: name.clone(),
        driver: body.driver.unwrap_or_default(),
        options: body.driver_opts.unwrap_or_default(),
        labels,
    };
    api.host_engine().create_volume(request).await?;
    let volume = find(api, &name).await?;
    response::json(StatusCode::CREATED, &to_json(&volume))
}

/// Returns a name of 64 hexadecimal digits, like those that Docker gives to anonymous volumes.
fn random_name() -> String {
    format!(
        "{:032x}{:032x}",
        rand::random::<u128>(),
        rand::random::<u128>()
    )
}

pub(super) async fn remove(api: &Api, call: &Call, name: &str) -> Outcome {
    let request = v1::RemoveVolumeRequest {
        name: name.to_owned(),
    };
    if let Err(error) = api.host_engine().remove_volume(request).await {
        match error.code() {
            Code::NotFound if call.flag("force") => {}
            Code::NotFound => return Err(not_found(name)),
            Code::FailedPrecondition => {
                let message = format!("remove {name}: {}", error.message());
                return Err(ApiError::new(StatusCode::CONFLICT, message));
            }
            _ => return Err(error.into()),
        }
    }
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn prune(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["label", "label!", "all"])?;
    // With the filter `all=true`, Docker would remove named volumes too.
    if !filters.passes_flag("all", false) {
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "a prune takes no volume with a name, because it may have a service's current data; list the unused \
             volumes with `muster volume ls --filter state=unused`, and name them in `muster volume rm`"
                .to_owned(),
        ));
    }
    let mut removed_names = Vec::new();
    let mut freed_bytes = 0;
    for volume in host_volumes(api, false).await? {
        if !is_prunable(&volume) || !filters.selects_labels(&volume.labels) {
            continue;
        }
        let request = v1::RemoveVolumeRequest {
            name: volume.name.clone(),
        };
        match api.host_engine().remove_volume(request).await {
            Ok(response) => {
                removed_names.push(volume.name);
                freed_bytes += response.into_inner().bytes;
            }
            // A container has begun to use it, or somebody has removed it.
            Err(error) if matches!(error.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    response::ok(&json!({"VolumesDeleted": removed_names, "SpaceReclaimed": freed_bytes}))
}

/// Returns whether the volume is anonymous and unused. As in Docker, a volume with driver options is never pruned,
/// because its files are somewhere else.
fn is_prunable(volume: &v1::HostVolume) -> bool {
    volume.labels.contains_key(ANONYMOUS_LABEL) && !volume.used && volume.options.is_empty()
}

/// Returns the volume as Docker's API describes it.
pub(super) fn to_json(volume: &v1::HostVolume) -> Value {
    // The engine reports only the names of the options, so each value is a placeholder.
    let options = volume.options.iter().map(|name| (name.clone(), "…".into()));
    json!({
        "Name": volume.name,
        "Driver": "local",
        "Mountpoint": volume.folder,
        "CreatedAt": value::time(Timestamp::from_millis(volume.created_at)),
        "Labels": volume.labels,
        "Scope": "local",
        "Options": options.collect::<Map<_, _>>(),
    })
}
