//! Installs a package on a host. The script beside this file explains why a broken connection does no harm.

use std::{fs::File, time::Duration};

use super::{
    packages::{self, Package, PackageFormat},
    shell::Shell,
};
use crate::error::Error;

const SCRIPT: &str = include_str!("install.sh");
/// Maximum time for the upload on a slow line, the wait for another user of apt, and the daemon's start.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns once the installed daemon responds. It is safe to repeat.
pub async fn install(shell: &Shell, package: &Package) -> Result<(), Error> {
    let file =
        File::open(&package.path).map_err(|error| packages::unreadable(&package.path, &error))?;
    let format = match package.format {
        PackageFormat::Deb => "deb",
        PackageFormat::Archive => "archive",
    };
    let args = [format, package.checksum.as_str()];
    shell
        .run_with_input(SCRIPT, &args, file.into(), INSTALL_TIMEOUT)
        .await
        .map(drop)
}
