//! Passes blobs between this node and the backups of the cluster's state.

use std::{
    fs::{self, File},
    io,
};

use muster_proto::v1::{self, volume_job::Action, volume_job_status::State};
use muster_types::{cluster_image::digits, lock::MutexExt};

use super::{
    NodeImageStore,
    blobs::{BlobDirectory, chunks},
};

fn blobs(image: &v1::ClusterImage) -> impl Iterator<Item = &String> {
    image
        .variants
        .iter()
        .flat_map(|variant| variant.layers.iter().chain([&variant.config]))
}

impl NodeImageStore {
    /// Runs a job that has images.
    pub(crate) async fn run_job(
        &self,
        mut job: v1::VolumeJob,
        input: &[u8],
    ) -> v1::VolumeJobStatus {
        job.blobs_path = self.blobs.0.to_string_lossy().into_owned();
        if job.action() == Action::RestoreImages {
            return self
                .restore(job)
                .await
                .unwrap_or_else(|error| v1::VolumeJobStatus {
                    state: State::Failed.into(),
                    error: error.to_string(),
                    ..v1::VolumeJobStatus::default()
                });
        }
        let url = job
            .repository
            .as_ref()
            .map(|repository| repository.url.clone())
            .unwrap_or_default();
        let known = self.backed_up.locked().remove(&url).unwrap_or_default();
        let mut failure = None;
        for image in &job.images {
            let mut holders = image.holders.clone();
            let mut is_lacking = false;
            for digest in blobs(image).filter(|digest| !known.contains(*digest)) {
                // A damaged copy would stay in all later backups.
                let own = digest.clone();
                drop(self.on_disk(move |blobs| blobs.verify(&own)).await);
                // The store may have the blob already. Otherwise the job names the image.
                if !is_lacking && let Err(error) = self.fetch(digest, &mut holders).await {
                    failure = Some(error);
                    is_lacking = true;
                }
            }
        }
        let (mut status, _) = muster_agent::run_volume_job(&job, input).await;
        match failure {
            _ if status.error.is_empty() => {
                self.backed_up
                    .locked()
                    .insert(url, job.images.iter().flat_map(blobs).cloned().collect());
            }
            Some(error) if status.state() == State::Done => {
                status.error = format!("{}: {error}", status.error)
            }
            Some(_) | None => {}
        }
        status
    }

    async fn restore(&self, mut job: v1::VolumeJob) -> io::Result<v1::VolumeJobStatus> {
        let _turn = self.turn("restore".to_owned()).await;
        let staging = self.blobs.0.with_file_name("restored-blobs");
        let own = staging.clone();
        self.on_disk(move |_| {
            drop(fs::remove_dir_all(&own));
            fs::create_dir_all(own)
        })
        .await?;
        job.staging_paths = vec![staging.to_string_lossy().into_owned()];
        let (status, _) = muster_agent::run_volume_job(&job, &[]).await;
        self.on_disk(move |directory| {
            let digests = job.images.iter().flat_map(blobs);
            // One damaged blob does not keep the other images away.
            let results: Vec<_> = digests
                .map(|digest| take(&directory, &staging, digest))
                .collect();
            fs::remove_dir_all(staging)?;
            results.into_iter().collect::<io::Result<()>>()
        })
        .await?;
        Ok(status)
    }
}

/// Verifies and stores a blob, if the job has restored it.
fn take(directory: &BlobDirectory, staging: &std::path::Path, digest: &str) -> io::Result<()> {
    let path = staging.join(digits(digest).ok_or(io::ErrorKind::InvalidInput)?);
    let Ok(file) = File::open(&path) else {
        return Ok(());
    };
    fs::remove_file(path)?;
    directory.store(digest, chunks(file))
}
