//! Images of this host.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, future::ready, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use muster_proto::v1;
use muster_types::time::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use crate::{
    api::Api,
    call::Call,
    distribution,
    error::ApiError,
    filters::Filters,
    response::{self, Outcome},
    value,
    version::ApiVersion,
};

/// First version without the second name of an image's size.
const ONE_SIZE: ApiVersion = ApiVersion::new(44);

pub(super) async fn all(api: &Api) -> Result<Vec<v1::Image>, ApiError> {
    match api.images().list(v1::ListImagesRequest {}).await {
        Ok(response) => Ok(response.into_inner().images),
        // Simulated containers have no images.
        Err(error) if error.code() == Code::FailedPrecondition => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(
        call,
        &["reference", "dangling", "label", "before", "since", "until"],
    )?;
    let mut created = [0, u64::MAX];
    for (name, limit) in ["since", "before"].into_iter().zip(&mut created) {
        if let Some(other) = filters.values(name).first() {
            *limit = config(api, other).await?.0.created_at.unwrap_or_default();
        }
    }
    let mut shown = Vec::new();
    for (image, labels) in selected(api, &filters).await? {
        let at = image.created_at.unwrap_or_default();
        if filters.passes("reference", |wanted| {
            image.tags.iter().any(|tag| is_named(tag, wanted))
        }) && filters.passes_flag("dangling", image.tags.is_empty())
            && filters.passes("since", |_| at > created[0])
            && at < created[1]
        {
            let mut one = listed(&image, call.version);
            one["Labels"] = json!(labels);
            shown.push(one);
        }
    }
    response::ok(&shown)
}

/// Returns the images that pass the filters for labels and age, with their labels.
async fn selected(
    api: &Api,
    filters: &Filters,
) -> Result<Vec<(v1::Image, BTreeMap<String, String>)>, ApiError> {
    let until = filters.until()?;
    let mut selected = Vec::new();
    for image in all(api).await? {
        // The image may have been removed meanwhile.
        let config = config(api, &image.id)
            .await
            .map(|(_, config)| config)
            .unwrap_or_default();
        let labels = config.get("config").and_then(|config| config.get("Labels"));
        let labels = labels
            .and_then(|labels| BTreeMap::deserialize(labels).ok())
            .unwrap_or_default();
        if filters.selects_labels(&labels) && image.created_at.unwrap_or_default() <= until.millis()
        {
            selected.push((image, labels));
        }
    }
    Ok(selected)
}

/// Returns whether an image's name fits. A name without a tag stands for all tags, and `*` for any part.
fn is_named(tag: &str, wanted: &str) -> bool {
    let repository = tag
        .rsplit_once(':')
        .map_or(tag, |(repository, _)| repository);
    fits(tag, wanted) || fits(repository, wanted)
}

fn fits(text: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        None => text == pattern,
        Some((begin, rest)) => text.strip_prefix(begin).is_some_and(|text| {
            let mut ends = text.char_indices().map(|(at, _)| at).chain([text.len()]);
            // A star does not reach over a slash.
            ends.any(|at| !text[..at].contains('/') && fits(&text[at..], rest))
        }),
    }
}

pub(super) fn listed(image: &v1::Image, version: ApiVersion) -> Value {
    let mut shown = json!({
        "Id": image.id,
        "ParentId": "",
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "Created": image.created_at.unwrap_or_default() / 1000,
        "Size": image.size_bytes,
        "SharedSize": -1,
        "Labels": {},
        "Containers": i32::from(image.used),
    });
    if version < ONE_SIZE {
        shown["VirtualSize"] = image.size_bytes.into();
    }
    shown
}

/// Returns an image with its configuration.
async fn config(api: &Api, name: &str) -> Result<(v1::Image, Map<String, Value>), ApiError> {
    let request = v1::InspectImageRequest {
        image: name.to_owned(),
    };
    let found = api.host_engine().inspect_image(request).await?.into_inner();
    let config: Map<String, Value> = serde_json::from_slice(&found.config)
        .map_err(|error| ApiError::internal(format!("image {name} is damaged: {error}")))?;
    Ok((found.image.unwrap_or_default(), config))
}

pub(super) async fn inspect(api: &Api, name: &str) -> Outcome {
    let (image, config) = config(api, name).await?;
    let of = |key: &str| config.get(key).cloned().unwrap_or_default();
    let created = image
        .created_at
        .map(|at| value::time(Timestamp::from_millis(at)));
    let layers = config.get("rootfs").and_then(|files| files.get("diff_ids"));
    response::ok(&json!({
        "Id": image.id,
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "Parent": "",
        "Comment": "",
        "Created": created.unwrap_or_else(|| crate::cluster::NO_TIME.to_owned()),
        "Author": config.get("author").and_then(Value::as_str).unwrap_or_default(),
        "Config": of("config"),
        "Architecture": of("architecture"),
        "Os": of("os"),
        "Size": image.size_bytes,
        "RootFS": {"Type": "layers", "Layers": layers},
    }))
}

/// Returns the name with its tag or digest, which clients also send alone.
fn wanted(call: &Call) -> Result<String, ApiError> {
    let name = call.value("fromImage").unwrap_or_default();
    if name.is_empty() {
        return Err(ApiError::not_implemented(
            "this host's engine makes no images from files; load an archive with `docker load`",
        ));
    }
    Ok(match call.value("tag").unwrap_or_default() {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    })
}

pub(super) async fn pull(api: &Api, call: &Call) -> Outcome {
    use v1::pull_image_response::Message;
    let image = wanted(call)?;
    let request = v1::PullImageRequest {
        login: distribution::registry_auth(call)?.as_ref().map(Into::into),
        image: image.clone(),
    };
    let updates = api.images().pull(request).await?.into_inner();
    let lines = updates.map(
        move |message| match message.map(|message| message.message) {
            Ok(Some(Message::Progress(text))) => json!({"status": text}),
            Ok(Some(Message::Id(id))) => {
                json!({"status": format!("Status: Image is on this host: {image}"), "id": id})
            }
            Ok(None) => json!({}),
            Err(error) => failure(&error),
        },
    );
    Ok(lines_of(lines))
}

/// Clients read a failure after the beginning of a response from exactly this form.
fn failure(error: &Status) -> Value {
    json!({"errorDetail": {"message": error.message()}, "error": error.message()})
}

fn lines_of(
    lines: impl futures_util::Stream<Item = Value> + Send + 'static,
) -> response::ApiResponse {
    let lines = lines.map(|line| Ok(Bytes::from(format!("{line}\r\n"))));
    response::stream("application/json", lines)
}

/// Passes the archive on while it arrives.
pub(super) async fn load(api: &Api, body: Incoming) -> Outcome {
    use v1::load_images_response::Message;
    // A truncated archive lacks a file, and is rejected.
    let parts = body
        .into_data_stream()
        .take_while(|part| ready(part.is_ok()));
    let parts = parts.filter_map(|part| ready(part.ok()));
    let parts = parts.map(|bytes: Bytes| v1::LoadImagesRequest {
        bytes: bytes.into(),
    });
    let updates = api.images().load(parts).await?.into_inner();
    let lines = updates.flat_map(|message| {
        let lines = match message.map(|message| message.message) {
            Ok(Some(Message::Progress(text))) => vec![json!({"status": text})],
            Ok(Some(Message::Loaded(loaded))) => {
                let names = loaded.names.into_iter();
                names
                    .map(|name| json!({"stream": format!("Loaded image: {name}\n")}))
                    .collect()
            }
            Ok(None) => Vec::new(),
            Err(error) => vec![failure(&error)],
        };
        stream::iter(lines)
    });
    Ok(lines_of(lines))
}

pub(super) async fn remove(api: &Api, name: &str) -> Outcome {
    let request = v1::RemoveImageRequest {
        image: name.to_owned(),
    };
    let removed = api
        .images()
        .remove(request)
        .await
        .map_err(|error| match error.code() {
            // A container uses it.
            Code::FailedPrecondition => ApiError::new(StatusCode::CONFLICT, error.message()),
            _ => error.into(),
        })?;
    response::ok(&removed_lines(&removed.into_inner().removed))
}

fn removed_lines(names: &[String]) -> Vec<Value> {
    let lines = names.iter().map(|name| {
        if name.starts_with("sha256:") {
            json!({"Deleted": name})
        } else {
            json!({"Untagged": name})
        }
    });
    lines.collect()
}

pub(super) async fn prune(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["dangling", "until", "label", "label!"])?;
    let all = !filters.passes_flag("dangling", true);
    let pruned = if filters.all().all(|(name, _)| name == "dangling") {
        let mut responses = api
            .images()
            .prune(v1::PruneImagesRequest { all })
            .await?
            .into_inner();
        responses.message().await?.unwrap_or_default()
    } else {
        let ids = selected(api, &filters)
            .await?
            .into_iter()
            .map(|(image, _)| image.id)
            .collect();
        api.host_engine()
            .remove_images(v1::RemoveImagesRequest { ids, all })
            .await?
            .into_inner()
    };
    response::ok(&json!({
        "ImagesDeleted": removed_lines(&pruned.images),
        "SpaceReclaimed": pruned.bytes,
    }))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;

    #[test]
    fn a_name_may_lack_the_tag_and_have_stars() {
        for wanted in ["app/web:1", "app/web", "app/*", "*/web:1", "app/w*b"] {
            assert!(is_named("app/web:1", wanted), "{wanted}");
        }
        for wanted in ["web", "*", "app/web:2", "app", ""] {
            assert!(!is_named("app/web:1", wanted), "{wanted}");
        }
    }

    #[test]
    fn the_tag_may_come_alone() {
        let wanted = |query: &str| {
            let uri = format!("/images/create?{query}").parse().expect("a URI");
            let call = Call::new(Method::POST, &uri, HeaderMap::new()).expect("a call");
            super::wanted(&call).map_err(|rejected| rejected.status.as_u16())
        };
        assert_eq!(
            wanted("fromImage=app/web&tag=1"),
            Ok("app/web:1".to_owned())
        );
        assert_eq!(wanted("fromImage=web:2"), Ok("web:2".to_owned()));
        assert_eq!(
            wanted("fromImage=web&tag=sha256:ab"),
            Ok("web@sha256:ab".to_owned())
        );
        assert_eq!(wanted("fromSrc=-"), Err(501));
    }
}
