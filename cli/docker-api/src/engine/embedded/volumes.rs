//! Volumes of this host, and the disk that the engine uses.

use muster_proto::v1;
use muster_types::time::Timestamp;
use serde_json::{Map, Value, json};

use super::{containers, images, shape};
use crate::{
    answer::{self, Outcome},
    api::Api,
    call::Call,
    error::ApiError,
    filters::Filters,
    value,
};

async fn all(api: &Api) -> Result<Vec<v1::HostVolume>, ApiError> {
    let answer = api
        .host_engine()
        .list_volumes(v1::ListVolumesRequest {})
        .await?;
    Ok(answer.into_inner().volumes)
}

pub(super) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["name", "label", "driver", "dangling"])?;
    let volumes = all(api).await?;
    let wanted = volumes.iter().filter(|volume| {
        filters.passes("name", |name| volume.name.contains(name))
            && filters.passes("driver", |driver| driver == "local")
            && filters.passes("dangling", |is| matches!(is, "true" | "1") != volume.used)
            && filters.passes_labels("label", &volume.labels)
    });
    let shown: Vec<Value> = wanted.map(shown).collect();
    answer::ok(&json!({"Volumes": shown, "Warnings": null}))
}

pub(super) async fn inspect(api: &Api, name: &str) -> Outcome {
    let volumes = all(api).await?;
    match volumes.iter().find(|volume| volume.name == name) {
        Some(found) => answer::ok(&shown(found)),
        None => Err(ApiError::new(
            http::StatusCode::NOT_FOUND,
            format!("get {name}: no such volume"),
        )),
    }
}

fn shown(volume: &v1::HostVolume) -> Value {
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

pub(super) async fn disk_use(api: &Api, call: &Call) -> Outcome {
    let images = images::all(api).await?;
    let size: u64 = images.iter().map(|image| image.size_bytes).sum();
    let images = images
        .iter()
        .map(|image| images::listed(image, call.version));
    let containers = containers::all(api).await?;
    let volumes = all(api).await?;
    // Sizes of volumes are not known without reading all of their files.
    let volumes = volumes.iter().map(|volume| {
        let mut shown = shown(volume);
        shown["UsageData"] = json!({"Size": -1, "RefCount": i32::from(volume.used)});
        shown
    });
    answer::ok(&json!({
        "LayersSize": size,
        "Images": images.collect::<Vec<_>>(),
        "Containers": containers.iter().map(shape::listed).collect::<Vec<_>>(),
        "Volumes": volumes.collect::<Vec<_>>(),
        "BuildCache": [],
    }))
}
