//! Loads images from archives of `docker save`, and from OCI archives.
//!
//! The files of an archive may be in any order, so it must be seekable. A compressed archive or a pipe is first copied
//! into a scratch directory. Each layer is then unpacked by its own process, which reads its part of the archive, and
//! enters the store only if it has the digest that the image's configuration names.

pub(crate) mod contents;

use std::{
    fs::File,
    io::{self, BufRead, BufReader, ErrorKind, Seek, SeekFrom},
    os::fd::AsRawFd,
    path::PathBuf,
};

use muster_archive::compression::{is_compressed, plain};

use self::contents::ArchivedImage;
use crate::{
    config::ConfigFile,
    digest,
    error::{ContentError, LoadError},
    layer::{self, UnpackProcess},
    manifest::check_platform,
    registry::verify_digest,
    space::DiskSpaceGuard,
    store::{Image, Scratch, Store, blocking},
};

const BUFFER_BYTES: usize = 256 << 10;

type Progress<'a> = &'a (dyn Fn(String) + Send + Sync);

impl Store {
    /// Loads the images of an archive, which may be compressed. `progress` gets messages such as
    /// `loading web:1 (35 %)`. Needs Tokio's runtime.
    ///
    /// # Errors
    /// If the archive has no images, or one that this host cannot use or store. Images before that
    /// one remain.
    pub async fn load(
        &self,
        archive: File,
        progress: Progress<'_>,
    ) -> Result<Vec<Image>, LoadError> {
        progress("reading the archive".to_owned());
        let scratch = blocking(self, Scratch::new).await?;
        let copy_path = scratch.path().join("archive");
        let opened = blocking(self, move |store| Ok(open(store, archive, copy_path))).await?;
        let loaded = match opened {
            Ok((archive, images)) => self.load_images(&archive, images, &scratch, progress).await,
            Err(error) => Err(error),
        };
        blocking(self, move |_| scratch.remove()).await?;
        loaded
    }

    async fn load_images(
        &self,
        archive: &File,
        images: Vec<ArchivedImage>,
        scratch: &Scratch,
        progress: Progress<'_>,
    ) -> Result<Vec<Image>, LoadError> {
        let mut loaded = Vec::new();
        for (number, image) in images.into_iter().enumerate() {
            let image = self.load_image(archive, image, scratch, number, progress);
            loaded.push(image.await?);
        }
        Ok(loaded)
    }

    /// Loads one image, which has this number in the archive.
    async fn load_image(
        &self,
        archive: &File,
        image: ArchivedImage,
        scratch: &Scratch,
        number: usize,
        progress: Progress<'_>,
    ) -> Result<Image, LoadError> {
        let file = ConfigFile::parse(&image.config)?;
        check_platform(&file.config.os, &file.config.architecture)?;
        if image.layers.len() != file.diff_ids.len() {
            let in_archive = image.layers.len();
            let in_config = file.diff_ids.len();
            let reason =
                format!("an image has {in_archive} layers, and its configuration {in_config}");
            return Err(ContentError::Damaged(reason).into());
        }
        let id = digest::of(&image.config);
        let display_name = image
            .names
            .first()
            .map_or_else(|| id.clone(), ToString::to_string);
        let to_error = |error| self.content_error(error);
        scratch
            .reserve_layers(self, &id, &image.config)
            .map_err(to_error)?;
        let names = layer::names(&file.diff_ids);
        for (index, (name, extent)) in names.iter().zip(&image.layers).enumerate() {
            progress(format!(
                "loading {display_name} ({} %)",
                index * 100 / names.len()
            ));
            let layer_lock = self.layer_lock(name);
            let _layer_guard = layer_lock.lock().await;
            if self.has_layer(name) {
                continue;
            }
            let extent = extent.clone().map_err(LoadError::Archive)?;
            let input = reopen(archive, extent.position).map_err(to_error)?;
            let dir = scratch.path().join(format!("{number}-{index}"));
            let size = Some(extent.size);
            let mut process =
                UnpackProcess::start(self, dir, input.into(), size).map_err(to_error)?;
            let unpacked = process.finish(self).await?;
            verify_digest(&file.diff_ids[index], &unpacked.diff_id, "unpacked layer")?;
            let name = name.clone();
            let lower_names = names[..index].to_vec();
            blocking(self, move |store| {
                unpacked.commit(store, &name, &lower_names)
            })
            .await?;
        }
        let record = move |store: &Store| store.record(&id, &image.config, &image.names);
        Ok(blocking(self, record).await?)
    }
}

/// Returns a seekable, uncompressed form of the archive, and the images in it. If the archive is compressed or a pipe,
/// that form is a new file at `copy_path`.
fn open(
    store: &Store,
    archive: File,
    copy_path: PathBuf,
) -> Result<(File, Vec<ArchivedImage>), LoadError> {
    let to_error = |error| LoadError::from(store.content_error(error));
    let is_file = archive.metadata().map_err(to_error)?.is_file();
    let mut input = BufReader::with_capacity(BUFFER_BYTES, archive);
    let start = input.fill_buf().map_err(to_error)?;
    let archive = if is_file && !is_compressed(start) {
        input.into_inner()
    } else {
        let mut copy = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(copy_path)
            .map_err(to_error)?;
        let mut content = plain(input).map_err(|error| copy_error(store, error))?;
        let mut space = DiskSpaceGuard::new(store.layers());
        space
            .copy(&mut content, &mut copy)
            .map_err(|error| copy_error(store, error))?;
        copy
    };
    let images = contents::images(reopen(&archive, 0).map_err(to_error)?)?;
    Ok((archive, images))
}

/// Converts an error of decompressing and copying an archive. An error of the operating system is the host's fault,
/// and any other error is the archive's.
fn copy_error(store: &Store, error: io::Error) -> LoadError {
    if error.raw_os_error().is_some() {
        store.content_error(error).into()
    } else if error.kind() == ErrorKind::UnexpectedEof {
        LoadError::CutOff
    } else {
        LoadError::Archive(format!("the archive is damaged: {error}"))
    }
}

/// Opens a file again, with a position of its own.
fn reopen(file: &File, position: u64) -> io::Result<File> {
    let mut file = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    file.seek(SeekFrom::Start(position))?;
    Ok(file)
}
