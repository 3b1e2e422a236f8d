//! Docker's endpoints below `/images`, for a host that runs the embedded engine.
//!
//! Each handler calls the daemon's gRPC services, and converts the response to Docker's JSON. A pull or load sends its
//! HTTP status before the work is done, so a later failure is reported as a line of the response body.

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

/// The first version of the API without the field `VirtualSize`.
const WITHOUT_VIRTUAL_SIZE: ApiVersion = ApiVersion::new(44);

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
    let since = creation_time_of_filter(api, &filters, "since").await?;
    let before = creation_time_of_filter(api, &filters, "before").await?;
    let mut summaries = Vec::new();
    for (image, labels) in filter_by_labels_and_age(api, &filters).await? {
        let created_at = image.created_at.unwrap_or_default();
        let passes = filters.passes("reference", |pattern| {
            image.tags.iter().any(|tag| matches_reference(tag, pattern))
        }) && filters.passes_flag("dangling", image.tags.is_empty())
            && since.is_none_or(|since| created_at > since)
            && before.is_none_or(|before| created_at < before);
        if passes {
            let mut summary = listed(&image, call.version);
            summary["Labels"] = json!(labels);
            summaries.push(summary);
        }
    }
    response::ok(&summaries)
}

/// Returns the creation time of the image that a filter names, or `None` if the request lacks that filter.
async fn creation_time_of_filter(
    api: &Api,
    filters: &Filters,
    filter: &str,
) -> Result<Option<u64>, ApiError> {
    let Some(name) = filters.values(filter).first() else {
        return Ok(None);
    };
    let (image, _) = image_with_config(api, name).await?;
    Ok(Some(image.created_at.unwrap_or_default()))
}

/// Returns the images that pass the filters for labels and age, with their labels.
async fn filter_by_labels_and_age(
    api: &Api,
    filters: &Filters,
) -> Result<Vec<(v1::Image, BTreeMap<String, String>)>, ApiError> {
    let until = filters.until()?;
    let mut selected = Vec::new();
    for image in all(api).await? {
        let labels = match image_with_config(api, &image.id).await {
            Ok((_, config)) => labels_of(&config).unwrap_or_default(),
            // The image may have been removed meanwhile.
            Err(_) => BTreeMap::new(),
        };
        let created_at = image.created_at.unwrap_or_default();
        if filters.selects_labels(&labels) && created_at <= until.millis() {
            selected.push((image, labels));
        }
    }
    Ok(selected)
}

fn labels_of(config: &Map<String, Value>) -> Option<BTreeMap<String, String>> {
    let labels = config.get("config")?.get("Labels")?;
    BTreeMap::deserialize(labels).ok()
}

/// Returns whether `name:tag` matches a value of the filter `reference`. A pattern without a tag matches all tags.
fn matches_reference(tagged_name: &str, pattern: &str) -> bool {
    let repository = tagged_name
        .rsplit_once(':')
        .map_or(tagged_name, |(repository, _)| repository);
    matches_glob(tagged_name, pattern) || matches_glob(repository, pattern)
}

/// Matches a pattern in which `*` stands for any number of characters other than a slash.
fn matches_glob(text: &str, pattern: &str) -> bool {
    let Some((prefix, pattern_after_star)) = pattern.split_once('*') else {
        return text == pattern;
    };
    let Some(rest) = text.strip_prefix(prefix) else {
        return false;
    };
    let star_end_max = rest.find('/').unwrap_or(rest.len());
    (0..=star_end_max)
        .filter_map(|star_end| rest.get(star_end..))
        .any(|text_after_star| matches_glob(text_after_star, pattern_after_star))
}

/// Returns an image as an entry of Docker's list of images, without its labels.
pub(super) fn listed(image: &v1::Image, version: ApiVersion) -> Value {
    let mut summary = json!({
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
    if version < WITHOUT_VIRTUAL_SIZE {
        summary["VirtualSize"] = image.size_bytes.into();
    }
    summary
}

/// Returns an image with its configuration.
async fn image_with_config(
    api: &Api,
    name: &str,
) -> Result<(v1::Image, Map<String, Value>), ApiError> {
    let request = v1::InspectImageRequest {
        image: name.to_owned(),
    };
    let inspected = api.host_engine().inspect_image(request).await?.into_inner();
    let config: Map<String, Value> = serde_json::from_slice(&inspected.config)
        .map_err(|error| ApiError::internal(format!("image {name} is damaged: {error}")))?;
    Ok((inspected.image.unwrap_or_default(), config))
}

pub(super) async fn inspect(api: &Api, name: &str) -> Outcome {
    let (image, config) = image_with_config(api, name).await?;
    let field = |key: &str| config.get(key).cloned().unwrap_or_default();
    let created = image
        .created_at
        .map(|at| value::time(Timestamp::from_millis(at)));
    let layers = config
        .get("rootfs")
        .and_then(|rootfs| rootfs.get("diff_ids"));
    response::ok(&json!({
        "Id": image.id,
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "Parent": "",
        "Comment": "",
        "Created": created.unwrap_or_else(|| crate::cluster::NO_TIME.to_owned()),
        "Author": config.get("author").and_then(Value::as_str).unwrap_or_default(),
        "Config": field("config"),
        "Architecture": field("architecture"),
        "Os": field("os"),
        "Size": image.size_bytes,
        "RootFS": {"Type": "layers", "Layers": layers},
    }))
}

/// Returns the image that a pull requests. Clients put the tag or digest either into `fromImage` or into the
/// parameter `tag`.
fn requested_image(call: &Call) -> Result<String, ApiError> {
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
    let image = requested_image(call)?;
    let request = v1::PullImageRequest {
        login: distribution::registry_auth(call)?.as_ref().map(Into::into),
        image: image.clone(),
    };
    let updates = api.images().pull(request).await?.into_inner();
    let lines = updates.map(move |update| pull_line(update, &image));
    Ok(json_lines_response(lines))
}

fn pull_line(update: Result<v1::PullImageResponse, Status>, image: &str) -> Value {
    use v1::pull_image_response::Message;
    match update.map(|response| response.message) {
        Ok(Some(Message::Progress(text))) => json!({"status": text}),
        Ok(Some(Message::Id(id))) => {
            json!({"status": format!("Status: Image is on this host: {image}"), "id": id})
        }
        Ok(None) => json!({}),
        Err(error) => error_line(&error),
    }
}

/// Returns the line for a failure after the response has begun. Clients recognize only exactly this form.
fn error_line(error: &Status) -> Value {
    json!({"errorDetail": {"message": error.message()}, "error": error.message()})
}

fn json_lines_response(
    lines: impl futures_util::Stream<Item = Value> + Send + 'static,
) -> response::ApiResponse {
    let lines = lines.map(|line| Ok(Bytes::from(format!("{line}\r\n"))));
    response::stream("application/json", lines)
}

/// Loads an archive, and streams it to the daemon while it arrives.
pub(super) async fn load(api: &Api, body: Incoming) -> Outcome {
    // An error of the body just ends the stream. The engine then rejects the archive as truncated.
    let chunks = body
        .into_data_stream()
        .take_while(|chunk| ready(chunk.is_ok()));
    let chunks = chunks.filter_map(|chunk| ready(chunk.ok()));
    let requests = chunks.map(|bytes: Bytes| v1::LoadImagesRequest {
        bytes: bytes.into(),
    });
    let updates = api.images().load(requests).await?.into_inner();
    let lines = updates.flat_map(|update| stream::iter(load_lines(update)));
    Ok(json_lines_response(lines))
}

fn load_lines(update: Result<v1::LoadImagesResponse, Status>) -> Vec<Value> {
    use v1::load_images_response::Message;
    match update.map(|response| response.message) {
        Ok(Some(Message::Progress(text))) => vec![json!({"status": text})],
        Ok(Some(Message::Loaded(loaded))) => loaded
            .names
            .iter()
            .map(|name| json!({"stream": format!("Loaded image: {name}\n")}))
            .collect(),
        Ok(None) => Vec::new(),
        Err(error) => vec![error_line(&error)],
    }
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
    // `dangling=false` requests that unused images with a tag are removed too.
    let includes_tagged = !filters.passes_flag("dangling", true);
    let has_other_filters = filters.all().any(|(name, _)| name != "dangling");
    let pruned = if has_other_filters {
        let selected = filter_by_labels_and_age(api, &filters).await?;
        let request = v1::RemoveImagesRequest {
            ids: selected.into_iter().map(|(image, _)| image.id).collect(),
            all: includes_tagged,
        };
        api.host_engine().remove_images(request).await?.into_inner()
    } else {
        let request = v1::PruneImagesRequest {
            all: includes_tagged,
        };
        let mut responses = api.images().prune(request).await?.into_inner();
        responses.message().await?.unwrap_or_default()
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
            assert!(matches_reference("app/web:1", wanted), "{wanted}");
        }
        for wanted in ["web", "*", "app/web:2", "app", ""] {
            assert!(!matches_reference("app/web:1", wanted), "{wanted}");
        }
    }

    #[test]
    fn the_tag_may_come_alone() {
        let wanted = |query: &str| {
            let uri = format!("/images/create?{query}").parse().expect("a URI");
            let call = Call::new(Method::POST, &uri, HeaderMap::new()).expect("a call");
            requested_image(&call).map_err(|rejected| rejected.status.as_u16())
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
