//! A host's disk takes 2 to 10 writes a second.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::shell;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "slow-disk",
    victim: Victim::Any,
    restarts: false,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    limit(strike, 2 + strike.choice % 9)?;
    undo(|| limit(strike, 1_000_000))
}

fn limit(strike: &Strike<'_>, writes: usize) -> Result<()> {
    // With cgroup v1, a limit does not apply to the cgroups below, which can vanish.
    const SCRIPT: &str = r#"cd /sys/fs/cgroup
        if [ ! -d blkio ]; then echo "$2 wiops=$3" >"$1/io.max"; exit; fi
        file=blkio.throttle.write_iops_device
        echo "$2 $3" >"blkio/$1/$file"
        for below in $(find "blkio/$1" -name $file); do echo "$2 $3" >"$below" || true; done"#;
    let device = strike.host.sh("mountpoint -d /var/lib")?;
    let cgroup = strike.run.lab.hosts.namespace(strike.host.index);
    shell(SCRIPT, &[cgroup, &device, &writes.to_string()]).map(drop)
}
