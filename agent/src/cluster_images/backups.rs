//! Passes blobs between this node and the backups of the cluster's state.
//!
//! The volume process reads and writes the backup store. Before a backup, this module gathers the images' blobs on this
//! node. After a restore, it verifies the restored blobs and moves them into the blob directory.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::Path,
};

use futures_util::future::BoxFuture;
use muster_proto::v1::{self, volume_job::Action, volume_job_status::State};
use muster_types::{cluster_image::digits, lock::MutexExt};

use super::{
    NodeImageStore,
    blobs::{BlobDirectory, chunks},
};
use crate::volumes::run_volume_job;

/// Returns the digests of an image's layers and configurations, for all of its platforms.
fn blob_digests(image: &v1::ClusterImage) -> impl Iterator<Item = &String> {
    image
        .variants
        .iter()
        .flat_map(|variant| variant.layers.iter().chain([&variant.config]))
}

impl NodeImageStore {
    /// Runs a job of the volume process that backs up or restores images.
    pub fn run_job<'a>(
        &'a self,
        job: v1::VolumeJob,
        input: &'a [u8],
    ) -> BoxFuture<'a, v1::VolumeJobStatus> {
        Box::pin(self.back_up_or_restore(job, input))
    }

    async fn back_up_or_restore(
        &self,
        mut job: v1::VolumeJob,
        input: &[u8],
    ) -> v1::VolumeJobStatus {
        job.blobs_path = self.blobs.0.to_string_lossy().into_owned();
        if job.action() == Action::RestoreImages {
            return match self.restore(job).await {
                Ok(status) => status,
                Err(error) => v1::VolumeJobStatus {
                    state: State::Failed.into(),
                    error: error.to_string(),
                    ..v1::VolumeJobStatus::default()
                },
            };
        }
        self.back_up(&job, input).await
    }

    async fn back_up(&self, job: &v1::VolumeJob, input: &[u8]) -> v1::VolumeJobStatus {
        let url = match &job.repository {
            Some(repository) => repository.url.clone(),
            None => String::new(),
        };
        // Only a backup without an error puts the entry back, so the one after a failure checks all blobs.
        let backed_up = self.backed_up.locked().remove(&url).unwrap_or_default();
        let mut fetch_error = None;
        for image in &job.images {
            // The job runs anyway, because the store may have the missing blob. If not, its error names the image.
            if let Err(error) = self.gather_blobs(image, &backed_up).await {
                fetch_error = Some(error);
            }
        }
        let (mut status, _) = run_volume_job(job, input).await;
        if status.error.is_empty() {
            let digests = job.images.iter().flat_map(blob_digests).cloned().collect();
            self.backed_up.locked().insert(url, digests);
        } else if status.state() == State::Done
            && let Some(error) = fetch_error
        {
            status.error = format!("{}: {error}", status.error);
        }
        status
    }

    /// Makes sure that this node has an intact copy of each blob of an image, except those in `backed_up`. After one
    /// fetch has failed, the remaining blobs are still verified, but not fetched.
    async fn gather_blobs(
        &self,
        image: &v1::ClusterImage,
        backed_up: &BTreeSet<String>,
    ) -> io::Result<()> {
        let mut holders = image.holders.clone();
        let mut result = Ok(());
        for digest in blob_digests(image) {
            if backed_up.contains(digest) {
                continue;
            }
            // A damaged copy would stay in all later backups.
            self.discard_if_damaged(digest).await;
            if result.is_ok() {
                result = self.fetch(digest, &mut holders).await.map(drop);
            }
        }
        result
    }

    async fn restore(&self, mut job: v1::VolumeJob) -> io::Result<v1::VolumeJobStatus> {
        // All restores use the same staging directory.
        let _guard = self.lock("restore".to_owned()).await;
        let staging = self.blobs.0.with_file_name("restored-blobs");
        job.staging_paths = vec![staging.to_string_lossy().into_owned()];
        let staging = self
            .on_disk(move |_| recreate_directory(&staging).map(|()| staging))
            .await?;
        let (status, _) = run_volume_job(&job, &[]).await;
        self.on_disk(move |blobs| store_restored_blobs(&blobs, &staging, &job.images))
            .await?;
        Ok(status)
    }
}

fn recreate_directory(path: &Path) -> io::Result<()> {
    drop(fs::remove_dir_all(path));
    fs::create_dir_all(path)
}

/// Stores the blobs that a job has restored, and removes the staging directory. A damaged blob does not keep the
/// others from being stored. The first such error is returned at the end.
fn store_restored_blobs(
    blobs: &BlobDirectory,
    staging: &Path,
    images: &[v1::ClusterImage],
) -> io::Result<()> {
    let mut first_error = None;
    for digest in images.iter().flat_map(blob_digests) {
        if let Err(error) = store_restored_blob(blobs, staging, digest) {
            first_error.get_or_insert(error);
        }
    }
    fs::remove_dir_all(staging)?;
    first_error.map_or(Ok(()), Err)
}

/// Verifies and stores a blob, if the job has restored it.
fn store_restored_blob(blobs: &BlobDirectory, staging: &Path, digest: &str) -> io::Result<()> {
    let path = staging.join(digits(digest).ok_or(io::ErrorKind::InvalidInput)?);
    let Ok(file) = File::open(&path) else {
        return Ok(());
    };
    fs::remove_file(path)?;
    blobs.store(digest, chunks(file))
}
