//! Loads images from archives of `docker save`, and from OCI archives.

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
    registry::compare,
    space::DiskSpaceGuard,
    store::{Image, Scratch, Store, blocking},
};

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
        let unpacked = scratch.path().join("archive");
        let opened = blocking(self, move |store| Ok(open(store, archive, unpacked))).await?;
        let loaded = match opened {
            Ok((archive, images)) => self.load_all(&archive, images, &scratch, progress).await,
            Err(error) => Err(error),
        };
        blocking(self, move |_| scratch.remove()).await?;
        loaded
    }

    async fn load_all(
        &self,
        archive: &File,
        images: Vec<ArchivedImage>,
        scratch: &Scratch,
        progress: Progress<'_>,
    ) -> Result<Vec<Image>, LoadError> {
        let mut loaded = Vec::new();
        for (number, image) in images.into_iter().enumerate() {
            let image = self.load_one(archive, image, scratch, number, progress);
            loaded.push(image.await?);
        }
        Ok(loaded)
    }

    /// Loads one image, which has this number in the archive.
    async fn load_one(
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
            let here = image.layers.len();
            let there = file.diff_ids.len();
            let wrong = format!("an image has {here} layers, and its configuration {there}");
            return Err(ContentError::Damaged(wrong).into());
        }
        let id = digest::of(&image.config);
        let shown = image
            .names
            .first()
            .map_or_else(|| id.clone(), ToString::to_string);
        let failed = |error| self.failure(error);
        scratch.want(self, &id, &image.config).map_err(failed)?;
        let names = layer::names(&file.diff_ids);
        for (index, (name, place)) in names.iter().zip(&image.layers).enumerate() {
            progress(format!("loading {shown} ({} %)", index * 100 / names.len()));
            let fetching = self.fetching(name);
            let _fetching = fetching.lock().await;
            if self.has_layer(name) {
                continue;
            }
            let place = place.clone().map_err(LoadError::Archive)?;
            let input = reopen(archive, place.position).map_err(failed)?;
            let dir = scratch.path().join(format!("{number}-{index}"));
            let size = Some(place.size);
            let mut unpacking =
                UnpackProcess::start(self, dir, input.into(), size).map_err(failed)?;
            let unpacked = unpacking.finish(self).await?;
            compare(&file.diff_ids[index], &unpacked.diff_id, "unpacked layer")?;
            let name = name.clone();
            let below = names[..index].to_vec();
            blocking(self, move |store| unpacked.keep(store, &name, &below)).await?;
        }
        let record = move |store: &Store| store.record(&id, &image.config, &image.names);
        Ok(blocking(self, record).await?)
    }
}

/// Lists the images. Returns a file in which their layers can be found: the archive itself, or its
/// content in the new file `unpacked` if it is compressed or a pipe.
fn open(
    store: &Store,
    archive: File,
    unpacked: PathBuf,
) -> Result<(File, Vec<ArchivedImage>), LoadError> {
    let failed = |error| LoadError::from(store.failure(error));
    let is_file = archive.metadata().map_err(failed)?.is_file();
    let mut input = BufReader::with_capacity(256 << 10, archive);
    let start = input.fill_buf().map_err(failed)?;
    let archive = if is_file && !is_compressed(start) {
        input.into_inner()
    } else {
        let mut file = File::options();
        let file = file.read(true).write(true).create_new(true).open(unpacked);
        let mut file = file.map_err(failed)?;
        plain(input)
            .and_then(|mut input| DiskSpaceGuard::new(store.layers()).copy(&mut input, &mut file))
            .map_err(|error| match (error.raw_os_error(), error.kind()) {
                (Some(_), _) => failed(error),
                (None, ErrorKind::UnexpectedEof) => LoadError::CutOff,
                (None, _) => LoadError::Archive(format!("the archive is damaged: {error}")),
            })?;
        file
    };
    let images = contents::images(reopen(&archive, 0).map_err(failed)?)?;
    Ok((archive, images))
}

/// Opens a file again, with a position of its own.
fn reopen(file: &File, position: u64) -> io::Result<File> {
    let mut file = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    file.seek(SeekFrom::Start(position))?;
    Ok(file)
}
