//! Volumes of this host.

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
const ANONYMOUS: &str = "com.docker.volume.anonymous";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateVolumeBody {
    name: Option<String>,
    driver: Option<String>,
    driver_opts: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

pub(super) async fn all(api: &Api, sizes: bool) -> Result<Vec<v1::HostVolume>, ApiError> {
    let response = api
        .host_engine()
        .list_volumes(v1::ListVolumesRequest { sizes })
        .await?;
    Ok(response.into_inner().volumes)
}

pub(super) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["name", "label", "driver", "dangling"])?;
    let volumes = all(api, false).await?;
    let wanted = volumes.iter().filter(|volume| {
        filters.passes("name", |name| volume.name.contains(name))
            && filters.passes("driver", |driver| driver == "local")
            && filters.passes_flag("dangling", !volume.used)
            && filters.passes_labels("label", &volume.labels)
    });
    let shown: Vec<Value> = wanted.map(shown).collect();
    response::ok(&json!({"Volumes": shown, "Warnings": null}))
}

pub(super) async fn inspect(api: &Api, name: &str) -> Outcome {
    response::ok(&shown(&find(api, name).await?))
}

async fn find(api: &Api, name: &str) -> Result<v1::HostVolume, ApiError> {
    let mut volumes = all(api, false).await?.into_iter();
    volumes
        .find(|volume| volume.name == name)
        .ok_or_else(|| missing(name))
}

fn missing(name: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("get {name}: no such volume"))
}

pub(super) async fn create(api: &Api, call: &Call) -> Outcome {
    let wanted: CreateVolumeBody = call.json()?;
    let mut labels = wanted.labels.unwrap_or_default();
    let name = wanted
        .name
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| {
            labels.insert(ANONYMOUS.to_owned(), String::new());
            format!(
                "{:032x}{:032x}",
                rand::random::<u128>(),
                rand::random::<u128>()
            )
        });
    let request = v1::CreateVolumeRequest {
        name: name.clone(),
        driver: wanted.driver.unwrap_or_default(),
        options: wanted.driver_opts.unwrap_or_default(),
        labels,
    };
    api.host_engine().create_volume(request).await?;
    response::json(StatusCode::CREATED, &shown(&find(api, &name).await?))
}

pub(super) async fn remove(api: &Api, call: &Call, name: &str) -> Outcome {
    let request = v1::RemoveVolumeRequest {
        name: name.to_owned(),
    };
    match api.host_engine().remove_volume(request).await {
        Ok(_) => {}
        Err(error) => match error.code() {
            Code::NotFound if call.flag("force") => {}
            Code::NotFound => return Err(missing(name)),
            Code::FailedPrecondition => {
                return Err(ApiError::new(
                    StatusCode::CONFLICT,
                    format!("remove {name}: {}", error.message()),
                ));
            }
            _ => return Err(error.into()),
        },
    }
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn prune(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["label", "label!", "all"])?;
    if !filters.passes_flag("all", false) {
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "a prune takes no volume with a name, because it may have a service's current data; list the unused \
             volumes with `muster volume ls --filter state=unused`, and name them in `muster volume rm`"
                .to_owned(),
        ));
    }
    let mut removed = Vec::new();
    let mut bytes = 0;
    for volume in all(api, false).await? {
        // As in Docker, a volume with options stays. Its files are somewhere else.
        let is_selected =
            volume.labels.contains_key(ANONYMOUS) && filters.selects_labels(&volume.labels);
        if volume.used || !volume.options.is_empty() || !is_selected {
            continue;
        }
        let request = v1::RemoveVolumeRequest {
            name: volume.name.clone(),
        };
        match api.host_engine().remove_volume(request).await {
            Ok(response) => {
                removed.push(volume.name);
                bytes += response.into_inner().bytes;
            }
            // A container has begun to use it, or somebody has removed it.
            Err(error) if matches!(error.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    response::ok(&json!({"VolumesDeleted": removed, "SpaceReclaimed": bytes}))
}

pub(super) fn shown(volume: &v1::HostVolume) -> Value {
    // Values can be passwords.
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
