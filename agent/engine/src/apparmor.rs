//! The AppArmor profile of containers. Without one, a process gets the host's profile for each path that it executes.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    process::{Command, Stdio},
};

use rustix::fs::{PROC_SUPER_MAGIC, fstatfs};

/// A loaded profile is never replaced, so other rules need another name.
pub const PROFILE: &str = "muster-default";

/// Everything else is denied, above all mounts. It includes no file, because those differ between distributions.
const RULES: &str = "
    capability,
    file,
    network,
    unix,
    umount,
    signal (receive),
    signal (send) peer=@{profile_name},
    ptrace (readby, tracedby),
    ptrace (read, trace) peer=@{profile_name},
    deny /proc/* w,
    deny /proc/{acpi,bus,driver,fs,irq,scsi}/** w,
    deny /proc/sys/{abi,debug,dev,fs,user,vm}/** w,
    deny /proc/sys/kernel/{[^s],s[^h]}** w,
    deny /proc/{kcore,sysrq-trigger} rw,
    deny /sys/{[^f],f[^s],fs/[^c]}** w,
    deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rw,
";

#[must_use]
pub fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|flag| flag.starts_with(b"Y"))
}

/// Loads the profile unless the kernel has it. Blocks.
pub fn load() -> io::Result<()> {
    let loaded = fs::read_to_string("/sys/kernel/security/apparmor/profiles")?;
    if loaded
        .lines()
        .any(|line| line.split(' ').next() == Some(PROFILE))
    {
        return Ok(());
    }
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

/// Confines this process at once. `libcontainer` would wait for its next `execve`, which a reaper never makes.
pub(crate) fn enter() -> io::Result<()> {
    let mut current = File::options()
        .write(true)
        .open("/proc/self/attr/apparmor/current")?;
    if fstatfs(&current)?.f_type != PROC_SUPER_MAGIC {
        return Err(io::Error::other("a mount hides /proc"));
    }
    current.write_all(format!("changeprofile {PROFILE}").as_bytes())
}
