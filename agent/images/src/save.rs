//! Writes an image as an archive of `docker save`.
//!
//! The store keeps the files of layers, not their archives. The new archives have other digests, so the image in the
//! result has the same files and settings, and another id.

use std::{
    fs::File,
    io::{self, BufWriter, ErrorKind, Write},
};

use serde_json::{Value, json};
use tar::{Builder, Header};

use crate::{Image, Store, digest::Digester, directory::export_layer};

const BUFFER_BYTES: usize = 256 << 10;

/// Computes the digest of everything that is written.
struct DigestWriter<W> {
    inner: W,
    digester: Digester,
}

impl<W: Write> Write for DigestWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.digester.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn header(size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(size as u64);
    header.set_mode(0o644);
    header
}

impl Store {
    /// Writes the image as an archive that gives it no name. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read or written, or if the image is removed meanwhile.
    pub fn save(&self, image: &Image, output: File) -> io::Result<()> {
        let mut config: Value = serde_json::from_slice(&self.config(&image.id)?)?;
        let mut archive = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, output));
        let mut paths = Vec::new();
        let mut diff_ids = Vec::new();
        for layer in image.layers.iter().rev() {
            let path = format!("{layer}.tar");
            let mut header = header(0);
            let mut entry = DigestWriter {
                inner: archive.append_writer(&mut header, &path)?,
                digester: Digester::new(),
            };
            export_layer(&self.layers().join(layer), &mut entry)?;
            entry.inner.finish()?;
            paths.push(path);
            diff_ids.push(entry.digester.finish());
        }
        // A removal renames a layer's directory before it deletes the files. If the image is still in the store, no
        // file was missing during the export.
        self.find(&image.id).ok_or(ErrorKind::NotFound)?;
        config["rootfs"] = json!({"type": "layers", "diff_ids": diff_ids});
        let manifest = json!([{"Config": "config.json", "Layers": paths}]);
        for (path, document) in [("config.json", config), ("manifest.json", manifest)] {
            let text = document.to_string();
            archive.append_data(&mut header(text.len()), path, text.as_bytes())?;
        }
        archive.into_inner()?.flush()
    }
}
