//! Secrets and configs.
//!
//! Their ids last. A new revision of the content, which only `muster` makes, keeps the id and raises the
//! version.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use muster_core::state::State;
use muster_docker::file::{GOLANG, write_spec};
use muster_proto::v1;
use muster_types::file::{FileKind, FileSpec, StoredFile};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Code;

use crate::{
    api::Api,
    call::Call,
    cluster::or_default,
    error::ApiError,
    filters::Filters,
    reference,
    removal::when_tasks_have_stopped,
    response::{self, Outcome},
    value,
};

/// Maximum number of contents that are read at the same time for a list.
const READS_MAX: usize = 8;

/// A secret or config as clients write it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct FileBody {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
    /// In base 64.
    #[serde(deserialize_with = "or_default")]
    data: String,
    driver: Option<Driver>,
    templating: Option<Driver>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Driver {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
}

impl FileBody {
    /// Rejects settings that Muster cannot follow.
    fn spec(&self, kind: FileKind) -> Result<FileSpec, ApiError> {
        if let Some(driver) = self
            .driver
            .as_ref()
            .filter(|driver| !driver.name.is_empty())
        {
            return Err(ApiError::not_implemented(format!(
                "driver {} is not available, because the cluster stores every {kind} itself; \
                 leave the driver out and send the content",
                driver.name
            )));
        }
        let templating = self.templating.as_ref();
        let templating = templating.filter(|driver| !driver.name.is_empty());
        if let Some(other) =
            templating.filter(|driver| driver.name != GOLANG || !driver.options.is_empty())
        {
            return Err(ApiError::malformed(format!(
                "invalid template driver {}: write {GOLANG} without options, or leave it out",
                other.name
            )));
        }
        Ok(FileSpec {
            kind,
            name: self.name.clone(),
            labels: self.labels.clone(),
            has_placeholders: templating.is_some(),
        })
    }

    fn content(&self) -> Result<Vec<u8>, ApiError> {
        STANDARD.decode(&self.data).map_err(|error| {
            ApiError::malformed(format!("invalid Data: it is not base 64 ({error})"))
        })
    }
}

/// Returns the object as clients read it. `content` is that of a config.
fn shown(file: &StoredFile, content: Option<&[u8]>) -> Value {
    let spec = write_spec(&file.spec, content.map(|content| STANDARD.encode(content)));
    json!({
        "ID": file.id.to_string(),
        "Version": {"Index": file.version.0},
        "CreatedAt": value::time(file.created_at),
        "UpdatedAt": value::time(file.updated_at),
        "Spec": spec,
    })
}

fn find<'a>(state: &'a State, kind: FileKind, wanted: &str) -> Result<&'a StoredFile, ApiError> {
    let files: Vec<&StoredFile> = state.files_of(kind).collect();
    let id = |file: &StoredFile| file.id.to_string();
    reference::find(&kind.to_string(), wanted, files.into_iter(), id, |file| {
        file.spec.name.as_str()
    })
}

/// Returns the file as clients read it, or nothing if it was removed meanwhile.
async fn whole(api: &Api, file: &StoredFile) -> Result<Option<Value>, ApiError> {
    match file.spec.kind {
        FileKind::Secret => Ok(Some(shown(file, None))),
        FileKind::Config => {
            let content = content(api, file).await?;
            Ok(content.map(|content| shown(file, Some(&content))))
        }
    }
}

/// Returns the content of a config, or nothing if it was removed meanwhile.
async fn content(api: &Api, file: &StoredFile) -> Result<Option<Vec<u8>>, ApiError> {
    match api.control().get_file(question(file)).await {
        Ok(found) => Ok(Some(found.into_inner().content.unwrap_or_default().bytes)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

fn question(file: &StoredFile) -> v1::GetFileRequest {
    v1::GetFileRequest {
        kind: v1::FileKind::from(file.spec.kind).into(),
        file: file.id.to_string(),
    }
}

pub(crate) async fn list(api: &Api, call: &Call, kind: FileKind) -> Outcome {
    let known: &[&str] = match kind {
        FileKind::Secret => &["id", "name", "names", "label"],
        FileKind::Config => &["id", "name", "label"],
    };
    let filters = Filters::of(call, known)?;
    let passes = |file: &&StoredFile| {
        let id = file.id.to_string();
        let name = &file.spec.name;
        filters.passes("id", |wanted| id.starts_with(wanted))
            && filters.passes("name", |wanted| name.starts_with(wanted))
            && filters.passes("names", |wanted| name == wanted)
            && filters.passes_labels("label", &file.spec.labels)
    };
    let state = api.daemon.state().await?;
    let files: Vec<StoredFile> = state.files_of(kind).filter(passes).cloned().collect();
    drop(state);
    let shown = stream::iter(files)
        .map(|file| async move { whole(api, &file).await })
        .buffered(READS_MAX)
        .try_filter_map(|shown| std::future::ready(Ok(shown)));
    response::ok(&shown.try_collect::<Vec<_>>().await?)
}

pub(crate) async fn create(api: &Api, call: &Call, kind: FileKind) -> Outcome {
    let written: FileBody = call.json()?;
    let request = v1::CreateFileRequest {
        spec: Some((&written.spec(kind)?).into()),
        content: Some(v1::FileContent {
            bytes: written.content()?,
        }),
    };
    let created = api.control().create_file(request).await?.into_inner();
    response::json(StatusCode::CREATED, &json!({"ID": created.id}))
}

pub(crate) async fn inspect(api: &Api, kind: FileKind, id: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let file = find(&state, kind, id)?;
    let shown = whole(api, file).await?;
    response::ok(&shown.ok_or_else(|| ApiError::missing(&kind.to_string(), id))?)
}

/// Removes the file. One that services use stays, and the rejection names them.
pub(crate) async fn remove(api: &Api, kind: FileKind, id: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let file = find(&state, kind, id)?;
    let removed = when_tasks_have_stopped(|| {
        let request = v1::RemoveFileRequest {
            kind: v1::FileKind::from(kind).into(),
            file: file.id.to_string(),
        };
        let mut control = api.control();
        async move { control.remove_file(request).await }
    });
    let Err(rejected) = removed.await else {
        return Ok(response::empty(StatusCode::NO_CONTENT));
    };
    if rejected.code() == Code::FailedPrecondition {
        let uses = api
            .control()
            .get_file(question(file))
            .await?
            .into_inner()
            .uses;
        let users: Vec<String> = uses.into_iter().map(|one| one.service_name).collect();
        if !users.is_empty() {
            return Err(ApiError::malformed(format!(
                "{kind} '{}' is in use by the following services: {}",
                file.spec.name,
                users.join(", ")
            )));
        }
    }
    Err(rejected.into())
}

/// Replaces the labels and the content. `docker stack deploy` sends the content of each secret and config
/// every time, and the manager stores a new revision only if it differs.
pub(crate) async fn update(api: &Api, call: &Call, kind: FileKind, id: &str) -> Outcome {
    let version = call.number("version")?;
    let written: FileBody = call.json()?;
    let state = api.daemon.state().await?;
    let file = find(&state, kind, id)?;
    let spec = written.spec(kind)?;
    let present = FileSpec {
        labels: spec.labels.clone(),
        ..file.spec.clone()
    };
    if spec != present {
        return Err(ApiError::malformed(format!(
            "only updates to Labels and Data of {kind} {} are allowed; create another {kind} for \
             the rest",
            file.spec.name
        )));
    }
    // Clients cannot read secrets, so they also write them back without their content.
    let content = if written.data.is_empty() {
        None
    } else {
        Some(v1::FileContent {
            bytes: written.content()?,
        })
    };
    let request = v1::UpdateFileRequest {
        kind: v1::FileKind::from(kind).into(),
        file: file.id.to_string(),
        version,
        labels: spec.labels,
        content,
    };
    api.control().update_file(request).await?;
    Ok(response::empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use muster_types::{
        file::SealedContent,
        id::FileId,
        time::Timestamp,
        version::{Revision, Version},
    };
    use proptest::prelude::*;

    use super::*;

    fn stored(spec: FileSpec) -> StoredFile {
        StoredFile {
            restored: None,
            rotated: None,
            id: FileId::from_bits(7),
            version: Version(12),
            created_at: Timestamp::from_millis(1_795_305_600_000),
            updated_at: Timestamp::from_millis(1_795_305_600_789),
            spec,
            revisions: [(Revision::FIRST, SealedContent::new(b"sealed".to_vec()))].into(),
            next: Revision(2),
        }
    }

    fn read(text: &str) -> FileBody {
        serde_json::from_str(text).expect(text)
    }

    #[test]
    fn a_secret_never_has_data_and_a_config_always() {
        let spec = |kind| {
            let text = r#"{"Name":"site","Labels":{"team":"shop"},"Templating":{"Name":"golang"}}"#;
            read(text).spec(kind).expect("a spec")
        };
        let secret = shown(&stored(spec(FileKind::Secret)), None);
        expect_test::expect![[r#"
            {
              "ID": "0000000000000000000000007",
              "Version": {
                "Index": 12
              },
              "CreatedAt": "2026-11-22T00:00:00.000000000Z",
              "UpdatedAt": "2026-11-22T00:00:00.789000000Z",
              "Spec": {
                "Name": "site",
                "Labels": {
                  "team": "shop"
                },
                "Templating": {
                  "Name": "golang"
                }
              }
            }"#]]
        .assert_eq(&serde_json::to_string_pretty(&secret).expect("JSON"));
        let config = shown(&stored(spec(FileKind::Config)), Some(b"listen 80;\n"));
        assert_eq!(config["Spec"]["Data"], "bGlzdGVuIDgwOwo=");
    }

    #[test]
    fn drivers_are_never_ignored() {
        let rejected = |text: &str| {
            let rejected = read(text).spec(FileKind::Secret).expect_err(text);
            rejected.status.as_u16()
        };
        assert_eq!(rejected(r#"{"Name":"a","Driver":{"Name":"vault"}}"#), 501);
        assert_eq!(
            rejected(r#"{"Name":"a","Templating":{"Name":"jinja"}}"#),
            400
        );
        let options = r#"{"Name":"a","Templating":{"Name":"golang","Options":{"strict":"1"}}}"#;
        assert_eq!(rejected(options), 400);
        let none = read(r#"{"Name":"a","Labels":null,"Data":null,"Driver":null,"Templating":{}}"#);
        assert!(none.spec(FileKind::Secret).is_ok());
        assert!(read(r#"{"Data":"a"}"#).content().is_err());
    }

    proptest! {
        #[test]
        fn a_config_reads_back_as_it_was_written(
            name in "[a-z][a-z0-9_.-]{0,20}[a-z0-9]",
            labels in prop::collection::btree_map("[a-z.]{1,9}", ".{0,9}", 0..4),
            content in prop::collection::vec(any::<u8>(), 1..200),
            has_placeholders: bool,
        ) {
            let mut written = json!({"Name": name, "Labels": labels, "Data": STANDARD.encode(&content)});
            if has_placeholders {
                written["Templating"] = json!({"Name": GOLANG});
            }
            let request = read(&written.to_string());
            let spec = request.spec(FileKind::Config).expect("a spec");
            let content = request.content().expect("the content");
            prop_assert_eq!(&shown(&stored(spec), Some(&content))["Spec"], &written);
        }
    }
}
