//! The AppArmor profile of containers. Without one, a process gets the host's profile for each path that it executes.
//!
//! With `kernel.apparmor_restrict_unprivileged_unconfined=1`, the default of Ubuntu since 25.04, a process needs
//! `CAP_MAC_OVERRIDE` to leave `unconfined`. Without it, the kernel reports success and stacks the profile on
//! `unconfined`. The host's profiles then attach again, and rules for the profile's plain name do not match the label.
//! A container's process therefore keeps the capability until it has entered the profile. The rules also match
//! stacked labels, for hosts that cannot grant it.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    process::{Command, Stdio},
    thread,
};

use rustix::fs::{PROC_SUPER_MAGIC, fstatfs};

/// Running containers keep their profile through an upgrade, and their commands must get the same one. So the name
/// stays when the rules change.
pub const PROFILE: &str = "muster-default";

/// Everything else is denied, above all mounts. It includes no file, because those differ between distributions.
/// The kernel sorts the profiles of a stacked label by name, so others can come before and after this one.
const RULES: &str = "
    capability,
    file,
    network,
    unix,
    umount,
    signal (receive),
    signal (send) peer={,**//&}@{profile_name}{,//&**},
    ptrace (readby, tracedby),
    ptrace (read, trace) peer={,**//&}@{profile_name}{,//&**},
    deny /proc/* w,
    deny /proc/{acpi,bus,driver,fs,irq,scsi}/** w,
    deny /proc/sys/{abi,debug,dev,fs,user,vm}/** w,
    deny /proc/sys/kernel/{[^s],s[^h]}** w,
    deny /proc/{kcore,sysrq-trigger} rw,
    deny /sys/{[^f],f[^s],fs/[^c]}** w,
    deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rw,
";

/// The label of the calling thread.
const CURRENT_LABEL: &str = "/proc/thread-self/attr/apparmor/current";

/// The label that the kernel has given to a process that entered the profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confinement {
    /// The profile alone.
    Plain,
    /// The profile and others, with the whole label. The host's profiles can attach to the process's programs.
    Stacked(String),
}

impl Confinement {
    /// Parses the content of [`CURRENT_LABEL`], such as `muster-default (enforce)`. Fails if it lacks the profile.
    fn parse(content: &str) -> io::Result<Self> {
        let content = content.trim_end();
        let label = content
            .rsplit_once(" (")
            .map_or(content, |(label, _mode)| label);
        if label == PROFILE {
            return Ok(Self::Plain);
        }
        if label.split("//&").any(|profile| profile == PROFILE) {
            return Ok(Self::Stacked(label.to_owned()));
        }
        Err(io::Error::other(format!(
            "the kernel gave the label {label} in place of {PROFILE}"
        )))
    }
}

#[must_use]
pub fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|flag| flag.starts_with(b"Y"))
}

/// Returns whether the kernel stacks a profile on `unconfined` for a process without `CAP_MAC_OVERRIDE`. Reading the
/// setting needs `CAP_MAC_ADMIN`.
fn restricts_unconfined() -> io::Result<bool> {
    if !is_enabled() {
        return Ok(false);
    }
    match fs::read("/proc/sys/kernel/apparmor_restrict_unprivileged_unconfined") {
        Ok(flag) => Ok(flag.starts_with(b"1")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Loads the profile for a daemon that may not, if Docker's containers need it. The daemon's unit runs this with all
/// rights. Blocks.
pub(crate) fn prepare_for_docker() -> io::Result<()> {
    if restricts_unconfined()? {
        replace()?;
    }
    Ok(())
}

/// Returns whether Docker's containers get the profile in place of Docker's own, and loads it if so. Blocks.
pub fn load_for_docker() -> io::Result<bool> {
    match restricts_unconfined() {
        Ok(true) => load().map(|()| true),
        // The daemon of a node with Docker Engine lacks the capability, and sees what its unit has decided.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => is_loaded(),
        other => other,
    }
}

fn is_loaded() -> io::Result<bool> {
    let loaded = fs::read_to_string("/sys/kernel/security/apparmor/profiles")?;
    let mut names = loaded.lines().filter_map(|line| line.split(' ').next());
    Ok(names.any(|name| name == PROFILE))
}

/// Loads the profile unless the kernel has it. Blocks.
pub fn load() -> io::Result<()> {
    if is_loaded()? {
        return Ok(());
    }
    replace()
}

/// Loads the profile in place of the one that the kernel has. Running containers get its rules at once. Blocks.
pub fn replace() -> io::Result<()> {
    let parser = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"]
        .into_iter()
        .find(|path| Path::new(path).exists());
    let mut parser =
        Command::new(parser.ok_or_else(|| io::Error::other("there is no apparmor_parser"))?)
            .args(["--replace", "--skip-cache"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
    let text =
        format!("profile {PROFILE} flags=(attach_disconnected, mediate_deleted) {{{RULES}}}\n");
    let written = parser
        .stdin
        .take()
        .map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
    let output = parser.wait_with_output()?;
    if output.status.success() {
        return written;
    }
    Err(io::Error::other(
        String::from_utf8_lossy(&output.stderr)
            .trim()
            .replace('\n', " "),
    ))
}

/// Confines the calling thread at once, and reads its label back. `libcontainer` would wait for the next `execve`,
/// which a reaper never makes.
pub(crate) fn enter() -> io::Result<Confinement> {
    let mut current = File::options().write(true).open(CURRENT_LABEL)?;
    if fstatfs(&current)?.f_type != PROC_SUPER_MAGIC {
        return Err(io::Error::other("a mount hides /proc"));
    }
    current.write_all(format!("changeprofile {PROFILE}").as_bytes())?;
    Confinement::parse(&fs::read_to_string(CURRENT_LABEL)?)
}

/// Returns the label that a container of this process would get. The profile must be loaded. Blocks.
pub fn probe() -> io::Result<Confinement> {
    // Each thread has its own label.
    let probe = thread::Builder::new().spawn(enter)?;
    probe
        .join()
        .map_err(|_panic| io::Error::other("the probe was interrupted"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_must_have_the_profile() {
        let plain = Confinement::parse("muster-default (enforce)\n");
        assert_eq!(plain.unwrap(), Confinement::Plain);
        for label in ["muster-default//&unconfined", "/tmp/cat//&muster-default"] {
            let stacked = Confinement::parse(&format!("{label} (mixed)\n"));
            assert_eq!(stacked.unwrap(), Confinement::Stacked(label.to_owned()));
        }
        for content in ["unconfined\n", "muster-default-2 (enforce)\n", ""] {
            assert!(Confinement::parse(content).is_err(), "{content}");
        }
    }
}
