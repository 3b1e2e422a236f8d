//! Content that is read from a file or from standard input.

use std::path::Path;

use muster_types::{file::FileKind, validate};

use crate::{environment::CommandEnvironment, error::Error};

/// Reads the content, and rejects it if it is empty or too large. `path` can be `-` for standard
/// input.
pub(super) fn read(
    kind: FileKind,
    name: &str,
    path: &Path,
    environment: &dyn CommandEnvironment,
) -> Result<Vec<u8>, Error> {
    let content = environment
        .read_at_most(path, kind.bytes_max() + 1)
        .map_err(|error| {
            let shown = match path.to_str() {
                Some("-") => "standard input".to_owned(),
                Some(_) | None => path.display().to_string(),
            };
            Error::Failed(format!("cannot read {shown}: {error}; name another file"))
        })?;
    validate::file_content(kind, name, content.len())
        .map_err(|invalid| Error::Usage(invalid.to_string()))?;
    Ok(content)
}
