//! `muster restore --store` restores the cluster's state from a backup store.
//!
//! This module collects the store's credentials and password, and sends them to the daemon in one request. The daemon
//! reads the backup from the store itself.

use std::path::PathBuf;

use muster_proto::v1;
use muster_types::{
    backup::{S3Credentials, STATE_REPOSITORY, StoreLocation},
    time::Timestamp,
};

use crate::{
    commands::backup::store::{read_password, read_small_file},
    connect::Daemon,
    context::Context,
    environment::{CommandEnvironment, terminal::Echo},
    error::Error,
};

#[derive(clap::Args, Clone, Debug)]
pub struct FromStoreFlags {
    /// URL of a backup store to restore from, instead of a file
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "key_file", "passphrase_file"])]
    pub store: Option<String>,
    /// File with the store's password (default: a prompt)
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub password_file: Option<PathBuf>,
    /// File with the variables AWS_… for the store (default: the environment)
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub credentials_file: Option<PathBuf>,
    /// Id of the backup in the store (default: the latest)
    #[arg(long, value_name = "BACKUP", conflicts_with = "file")]
    pub from: Option<String>,
}

/// Restores the cluster. `settings` has the fields of the request that do not depend on the source of the backup.
pub(super) async fn restore(
    flags: &FromStoreFlags,
    settings: v1::RestoreRequest,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<v1::RestoreResponse, Error> {
    let environment = context.environment;
    let url = flags.store.clone().unwrap_or_default();
    let credentials = match &flags.credentials_file {
        Some(path) => read_small_file(path, environment)?,
        None => credentials_from_variables(environment),
    };
    if let StoreLocation::S3 { .. } = StoreLocation::parse(&url).map_err(Error::Usage)? {
        S3Credentials::parse(&credentials)
            .map_err(|error| Error::Failed(format!("{error} with --credentials-file")))?;
    }
    let password = match &flags.password_file {
        Some(path) => read_password(path, environment)?,
        None => prompt_for_password(environment)?,
    };
    let secrets = Some(v1::StoreSecrets {
        credentials,
        password,
        key: Vec::new(),
    });
    // An empty id selects the latest backup.
    let backup_id = match flags.from.as_deref() {
        None | Some("latest") => String::new(),
        Some(id) => id.to_owned(),
    };
    let request = v1::RestoreRequest {
        repository: Some(v1::BackupRepository {
            url,
            path: STATE_REPOSITORY.to_owned(),
            secrets,
            ..Default::default()
        }),
        backup_id,
        ..settings
    };
    let response = daemon
        .local()
        .restore(tokio_stream::once(request))
        .await?
        .into_inner();
    if let Some(backup) = &response.backup {
        context.out.note(format_args!(
            "read backup {} of {}; `muster volume restore VOLUME` brings back the volumes of lost nodes",
            backup.short_id(),
            Timestamp::from_millis(backup.created_at)
        ));
    }
    Ok(response)
}

/// Returns the variables for S3 that are set, in the format of a credentials file.
fn credentials_from_variables(environment: &dyn CommandEnvironment) -> Vec<u8> {
    let mut content = Vec::new();
    for name in S3Credentials::VARIABLES {
        if let Some(value) = environment.variable(name) {
            content.extend_from_slice(format!("{name}={value}\n").as_bytes());
        }
    }
    content
}

fn prompt_for_password(environment: &dyn CommandEnvironment) -> Result<String, Error> {
    match environment.prompt("password of the store: ", Echo::Hidden) {
        Ok(Some(password)) => Ok(password.trim().to_owned()),
        Ok(None) | Err(_) => Err(Error::Failed(
            "the store needs its password; give it with --password-file".to_owned(),
        )),
    }
}
