//! The packages that the user offers: which one fits a host, its download, and the check of its sum.
//!
//! The names of the files are those of `deploy/package.sh`. They declare the version, the architecture and the format.

use std::{
    fmt::{self, Write as _},
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    str::FromStr,
    sync::Arc,
};

use ring::digest;
use tempfile::TempDir;
use tokio::process::Command;

use super::{facts::HostFacts, shell::Shell};
use crate::{error::Error, format::text::one_line, out::Out};

const SUMS: &str = "SHA256SUMS";

#[derive(clap::Args, Clone, Debug, Default)]
pub struct PackageFlags {
    /// Package to install, or a directory of packages; can be repeated
    ///
    /// The file SHA256SUMS must be in the same directory. deploy/package.sh writes both to
    /// target/dist.
    #[arg(long, value_name = "PATH", conflicts_with = "release")]
    pub package: Vec<PathBuf>,
    /// Download the packages from this release: the https URL of the directory with SHA256SUMS
    #[arg(long, value_name = "URL", value_parser = release_url)]
    pub release: Option<String>,
}

/// The checksums come from the same server as the packages, so only TLS protects them on a network.
fn release_url(text: &str) -> Result<String, String> {
    let is_protected = text.parse::<http::Uri>().is_ok_and(|uri| {
        let is_loopback = matches!(uri.host(), Some("127.0.0.1" | "[::1]" | "localhost"));
        uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_loopback)
    });
    if is_protected {
        Ok(text.trim_end_matches('/').to_owned())
    } else {
        Err(
            "it is not an https URL; name the directory of the release that has SHA256SUMS"
                .to_owned(),
        )
    }
}

/// The version of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version([u32; 3]);

impl Version {
    #[must_use]
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self([major, minor, patch])
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
        numbers
            .and_then(|numbers| <[u32; 3]>::try_from(numbers).ok())
            .map(Self)
            .ok_or_else(|| format!("{text:?} is not the version of a release"))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(out, "{major}.{minor}.{patch}")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PackageFormat {
    Deb,
    /// The archive with `install.sh`, which suits every distribution.
    #[default]
    Archive,
}

/// A file that `SHA256SUMS` lists.
#[derive(Clone, Debug)]
pub struct Package {
    pub name: String,
    pub(super) format: PackageFormat,
    pub(super) checksum: String,
    pub(super) path: PathBuf,
    version: Version,
    architecture: String,
    /// Keeps a downloaded file until its last user is gone.
    download: Option<Arc<Download>>,
    is_verified: bool,
}

/// A release, and the directory for its files.
#[derive(Debug)]
struct Download {
    url: String,
    directory: TempDir,
}

/// At least one package. All have the same version.
#[derive(Debug)]
pub struct Packages {
    packages: Vec<Package>,
}

/// Returns the error for a command that has to install something and was given no packages.
#[must_use]
pub fn missing() -> Error {
    Error::Usage(
        "there is no package to install; name a release with --release URL, or build the packages with \
         deploy/package.sh and add --package target/dist"
            .to_owned(),
    )
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::Failed(format!(
        "cannot read {}: {error}; name packages that have their {SUMS} beside them, as from deploy/package.sh",
        path.display()
    ))
}

impl Packages {
    /// Reads the checksums. Returns `None` if the flags name no packages.
    pub async fn open(flags: &PackageFlags) -> Result<Option<Self>, Error> {
        let mut packages = Vec::new();
        if let Some(url) = &flags.release {
            packages = of_release(url).await?;
        }
        for path in &flags.package {
            packages.extend(of_path(path)?);
        }
        let Some(first) = packages.first() else {
            return Ok(None);
        };
        if let Some(other) = packages.iter().find(|other| other.version != first.version) {
            return Err(Error::Usage(format!(
                "{} and {} have different versions; name the packages of one version with --package",
                first.name, other.name
            )));
        }
        Ok(Some(Self { packages }))
    }

    #[must_use]
    pub fn version(&self) -> Version {
        self.packages[0].version
    }

    /// Returns the verified package for a host. Each file is downloaded and checked once.
    pub async fn fetch(
        &mut self,
        host: &Shell,
        facts: &HostFacts,
        out: &mut Out,
    ) -> Result<Package, Error> {
        let index = choose(&self.packages, &host.to_string(), facts).map_err(Error::Failed)?;
        let package = &mut self.packages[index];
        if !package.is_verified {
            if let Some(download) = &package.download {
                out.note(format_args!("downloading {}", package.name));
                download.get(&package.name).await?;
            }
            verify(package)?;
            package.is_verified = true;
        }
        Ok(package.clone())
    }
}

impl Download {
    /// Uses the system's curl, which knows the user's proxies and certificates.
    async fn get(&self, name: &str) -> Result<PathBuf, Error> {
        let path = self.directory.path().join(name);
        let output = Command::new("curl")
            .args(["--fail", "--silent", "--show-error", "--globoff"])
            .args(["--location", "--proto-redir", "=https"])
            .args(["--connect-timeout", "20", "--speed-time", "60"])
            .arg("--output")
            .arg(&path)
            .arg(format!("{}/{name}", self.url))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| {
                Error::Failed(format!(
                    "cannot run curl: {error}; install it, or download the release and name it with --package"
                ))
            })?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(Error::Failed(format!(
                "cannot download {name} ({}); check that --release names the directory that has it",
                one_line(stderr.lines().next().unwrap_or_default())
            )));
        }
        Ok(path)
    }
}

async fn of_release(url: &str) -> Result<Vec<Package>, Error> {
    let directory = tempfile::tempdir().map_err(|error| {
        Error::Failed(format!(
            "cannot create a directory for the downloads: {error}; set TMPDIR to another one"
        ))
    })?;
    let download = Arc::new(Download {
        url: url.to_owned(),
        directory,
    });
    let path = download.get(SUMS).await?;
    let sums = fs::read(&path).map_err(|error| unreadable(&path, &error))?;
    let mut packages = listed(&String::from_utf8_lossy(&sums), download.directory.path());
    if packages.is_empty() {
        return Err(Error::Failed(format!(
            "the {SUMS} of the release lists no package of muster; name another with --release"
        )));
    }
    for package in &mut packages {
        package.download = Some(Arc::clone(&download));
    }
    Ok(packages)
}

/// Returns the package in a file, or those in a directory.
fn of_path(path: &Path) -> Result<Vec<Package>, Error> {
    let metadata = fs::metadata(path).map_err(|error| unreadable(path, &error))?;
    let directory = if metadata.is_dir() {
        path.to_owned()
    } else {
        path.with_file_name("")
    };
    let sums_path = directory.join(SUMS);
    let sums = fs::read(&sums_path).map_err(|error| unreadable(&sums_path, &error))?;
    let mut packages = listed(&String::from_utf8_lossy(&sums), &directory);
    packages.retain(|package| {
        package.path.is_file() && (metadata.is_dir() || path.ends_with(&package.name))
    });
    if packages.is_empty() {
        return Err(Error::Failed(format!(
            "{} lists no package of muster at {}; name a file of a release or of deploy/package.sh, under its \
             original name",
            sums_path.display(),
            path.display()
        )));
    }
    Ok(packages)
}

/// Returns the packages in the output of `sha256sum`. Other files, such as the client's, are skipped.
fn listed(sums: &str, directory: &Path) -> Vec<Package> {
    sums.lines()
        .filter_map(|line| listed_package(line, directory))
        .collect()
}

fn listed_package(line: &str, directory: &Path) -> Option<Package> {
    let (checksum, name) = line.split_once(' ')?;
    let name = name.trim().trim_start_matches('*');
    let (format, (version, architecture)) = match name.strip_prefix("muster_") {
        Some(rest) => (
            PackageFormat::Deb,
            rest.strip_suffix(".deb")?.split_once('_')?,
        ),
        None => {
            let stem = name.strip_prefix("muster-")?.strip_suffix(".tar.gz")?;
            (PackageFormat::Archive, stem.split_once("-linux-")?)
        }
    };
    // The name becomes part of a path and of a URL.
    if !architecture
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric())
    {
        return None;
    }
    Some(Package {
        name: name.to_owned(),
        format,
        checksum: checksum.to_ascii_lowercase(),
        path: directory.join(name),
        version: version.parse().ok()?,
        architecture: architecture.to_owned(),
        download: None,
        is_verified: false,
    })
}

fn verify(package: &Package) -> Result<(), Error> {
    let bytes = fs::read(&package.path).map_err(|error| unreadable(&package.path, &error))?;
    let mut checksum = String::new();
    for byte in digest::digest(&digest::SHA256, &bytes).as_ref() {
        write!(checksum, "{byte:02x}").expect("a string accepts all text");
    }
    if checksum != package.checksum {
        return Err(Error::Failed(format!(
            "{} is damaged: its checksum differs from that in {SUMS}; download or build it again",
            package.name
        )));
    }
    Ok(())
}

/// Returns the index of the package for a host, or the reason why none fits.
fn choose(packages: &[Package], host: &str, facts: &HostFacts) -> Result<usize, String> {
    let architecture = match (facts.kernel.as_str(), facts.machine.as_str()) {
        ("Linux", "x86_64") => "amd64",
        ("Linux", "aarch64") => "arm64",
        (kernel, machine) => {
            return Err(format!(
                "{host} runs {kernel} on {machine}, and muster needs Linux on x86_64 or aarch64; leave this host out"
            ));
        }
    };
    if !facts.has_systemd {
        return Err(format!(
            "{host} does not run systemd; install muster there by hand, and start its daemon with the host's own init"
        ));
    }
    // The two formats put their files in different places, so a host keeps the one that it has.
    let formats = facts.installed_format.map_or_else(
        || vec![facts.native_format, PackageFormat::Archive],
        |format| vec![format],
    );
    let chosen = formats.iter().find_map(|format| {
        packages
            .iter()
            .position(|package| package.format == *format && package.architecture == architecture)
    });
    let version = packages[0].version;
    if let Some(installed) = facts.version.filter(|installed| *installed > version) {
        return Err(format!(
            "the package has version {version}, which is older than the {installed} on {host}; name a package of \
             {installed} or newer"
        ));
    }
    chosen.ok_or_else(|| {
        let name = match formats[0] {
            PackageFormat::Deb => format!("muster_{version}_{architecture}.deb"),
            PackageFormat::Archive => format!("muster-{version}-linux-{architecture}.tar.gz"),
        };
        format!(
            "{host} needs {name}, which is not among the packages; build it with `deploy/package.sh --arch \
             {architecture}`, or name a release that has it"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 of `abc`.
    const CHECKSUM: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    const RELEASE: &str = "0  muster_0.4.0_amd64.deb\n0 *muster-0.4.0-linux-amd64.tar.gz\n\
                           0  muster-client-0.4.0-linux-arm64.tar.gz\n0  muster_0.4.0_../../x.deb\n";

    fn chosen(facts: &str) -> String {
        let usual = "kernel=Linux\nmachine=x86_64\nsystemd=yes\nfamily=debian\n";
        let facts = HostFacts::parse(&format!("{usual}{facts}"));
        let packages = listed(RELEASE, Path::new(""));
        assert_eq!(packages.len(), 2);
        choose(&packages, "a", &facts).map_or_else(|why| why, |index| packages[index].name.clone())
    }

    #[test]
    fn a_host_gets_the_format_that_it_has_or_else_that_of_its_system() {
        let archive = "muster-0.4.0-linux-amd64.tar.gz";
        assert_eq!(chosen(""), "muster_0.4.0_amd64.deb");
        assert_eq!(chosen("family=rocky"), archive);
        assert_eq!(chosen("installed=archive\nversion=0.3.0"), archive);
    }

    #[test]
    fn a_host_that_no_package_fits_is_rejected() {
        for (facts, expected) in [
            ("machine=aarch64", "needs muster_0.4.0_arm64.deb"),
            ("machine=riscv64", "runs Linux on riscv64"),
            ("kernel=FreeBSD", "runs FreeBSD"),
            ("systemd=", "does not run systemd"),
            ("version=0.10.0", "older than the 0.10.0 on a"),
        ] {
            let message = chosen(facts);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_package_must_match_its_checksum() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("muster_0.4.0_amd64.deb");
        fs::write(&file, "abc").unwrap();
        assert!(of_path(&file).unwrap_err().to_string().contains(SUMS));
        let sums = format!("{CHECKSUM}  muster_0.4.0_amd64.deb\n0  muster_0.4.0_arm64.deb\n");
        fs::write(directory.path().join(SUMS), sums).unwrap();
        assert_eq!(of_path(directory.path()).unwrap().len(), 1);
        let package = of_path(&file).unwrap().remove(0);
        verify(&package).unwrap();
        fs::write(&file, "ab").unwrap();
        let message = verify(&package).unwrap_err().to_string();
        assert!(message.contains("is damaged"), "{message}");
    }

    #[test]
    fn a_release_needs_tls_unless_it_is_on_this_machine() {
        assert_eq!(
            release_url("https://a.test/v1/").unwrap(),
            "https://a.test/v1"
        );
        assert!(release_url("http://127.0.0.1:8000").is_ok());
        for url in ["http://a.test", "http://localhost@a.test", "-K", "a.test"] {
            assert!(release_url(url).is_err(), "{url}");
        }
    }
}
