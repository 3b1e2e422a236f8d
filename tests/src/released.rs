//! Released versions of Muster: their data, which later versions must open, and their binaries.
//! Only version 0.3.0 runs beside the present one. The older binaries leave data and containers for it to take over.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

/// The first release.
pub const FIRST: &str = "1d02680";
/// The last version without secrets and configs.
pub const BEFORE_SECRETS: &str = "2e02eab";

/// Version 0.1, the last in which no-new-privileges was always on.
pub const BEFORE_SECURITY_OPTIONS: &str = "e5a6e303";

/// Version 0.2, the last whose backups record no cluster.
pub const BEFORE_PROVENANCE: &str = "107b9a53";

/// Version 0.3.0.
pub const V0_3: &str = "e84df643";

/// Returns the directory with data that a released version wrote. Data with images is kept beside the
/// repository, with the release's binary.
#[must_use]
pub fn data(release: &str) -> PathBuf {
    let place = if [BEFORE_SECURITY_OPTIONS, BEFORE_PROVENANCE].contains(&release) {
        "../../shared/released"
    } else {
        "released"
    };
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(place)
        .join(release)
}

/// The binary of a release, unpacked.
#[derive(Debug)]
pub struct ReleasedBinary {
    dir: TempDir,
}

impl ReleasedBinary {
    /// Returns the binary of a release, which is kept beside the repository or was built by `tests/install`.
    pub fn of(release: &str) -> Result<Self, String> {
        let packed = ["../../shared", "../target"]
            .map(|dir| {
                format!(
                    "{}/{dir}/released/{release}/muster.xz",
                    env!("CARGO_MANIFEST_DIR")
                )
            })
            .into_iter()
            .find(|path| Path::new(path).exists())
            .ok_or_else(|| {
                format!("it needs the binary of {release}, which `tests/install full` builds")
            })?;
        let binary = Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
        };
        // Only xz opens the binary for writing. A child of another thread could inherit such a descriptor
        // from this process, and running the binary would then fail with ETXTBSY.
        let copy = binary.path().with_extension("xz");
        fs::copy(&packed, &copy).expect("a copy of the packed binary");
        let unpacked = Command::new("xz")
            .arg("-d")
            .arg(&copy)
            .output()
            .expect("xz runs");
        assert!(unpacked.status.success(), "{unpacked:?}");
        fs::set_permissions(binary.path(), fs::Permissions::from_mode(0o755))
            .expect("the binary is executable");
        Ok(binary)
    }

    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("muster")
    }
}
