//! The disk space that the engine uses, for `docker system df`.

use serde_json::{Value, json};

use super::{containers, images, shape, volumes};
use crate::{
    api::Api,
    call::Call,
    response::{self, Outcome},
    version::ApiVersion,
};

/// First version with a summary for each kind of object.
const SUMMARIES: ApiVersion = ApiVersion::new(52);

/// An object in Docker's form.
struct UsageItem {
    shown: Value,
    bytes: u64,
    is_used: bool,
}

pub(super) async fn show(api: &Api, call: &Call) -> Outcome {
    let images = images::all(api).await?.into_iter().map(|image| UsageItem {
        shown: images::listed(&image, call.version),
        bytes: image.size_bytes,
        is_used: image.used,
    });
    let containers = containers::all(api, true)
        .await?
        .into_iter()
        .map(|container| UsageItem {
            shown: shape::listed(&container),
            bytes: container.size_bytes.unwrap_or_default(),
            is_used: container.process.is_some(),
        });
    let volumes = volumes::host_volumes(api, true)
        .await?
        .into_iter()
        .map(|volume| {
            let mut shown = volumes::to_json(&volume);
            let bytes = volume.size_bytes.unwrap_or_default();
            shown["UsageData"] = json!({"Size": bytes, "RefCount": i32::from(volume.used)});
            UsageItem {
                shown,
                bytes,
                is_used: volume.used,
            }
        });
    let kinds: [(&str, &str, Vec<UsageItem>); 4] = [
        ("Images", "ImageUsage", images.collect()),
        ("Containers", "ContainerUsage", containers.collect()),
        ("Volumes", "VolumeUsage", volumes.collect()),
        ("BuildCache", "BuildCacheUsage", Vec::new()),
    ];
    let mut shown = json!({"LayersSize": kinds[0].2.iter().map(|image| image.bytes).sum::<u64>()});
    for (list, summary, items) in kinds {
        shown[list] = items.iter().map(|item| item.shown.clone()).collect();
        if call.version >= SUMMARIES {
            let unused = || items.iter().filter(|item| !item.is_used);
            shown[summary] = json!({
                "TotalCount": items.len(),
                "ActiveCount": items.len() - unused().count(),
                "TotalSize": items.iter().map(|item| item.bytes).sum::<u64>(),
                "Reclaimable": unused().map(|item| item.bytes).sum::<u64>(),
                "Items": if call.flag("verbose") { &shown[list] } else { &Value::Null },
            });
        }
    }
    response::ok(&shown)
}
