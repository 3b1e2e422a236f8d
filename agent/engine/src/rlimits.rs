//! Limits of the container's processes. `libcontainer` sets them, but does not say which one the kernel
//! rejects.

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{Error, Result, Rlimit};

fn resource(name: &str) -> Option<Resource> {
    Some(match name {
        "as" => Resource::As,
        "core" => Resource::Core,
        "cpu" => Resource::Cpu,
        "data" => Resource::Data,
        "fsize" => Resource::Fsize,
        "locks" => Resource::Locks,
        "memlock" => Resource::Memlock,
        "msgqueue" => Resource::Msgqueue,
        "nice" => Resource::Nice,
        "nofile" => Resource::Nofile,
        "nproc" => Resource::Nproc,
        "rss" => Resource::Rss,
        "rtprio" => Resource::Rtprio,
        "rttime" => Resource::Rttime,
        "sigpending" => Resource::Sigpending,
        "stack" => Resource::Stack,
        _ => return None,
    })
}

/// Raises the limits of this process as far as the container needs. Names the first one that this host
/// does not allow.
pub(crate) fn check(limits: &[Rlimit]) -> Result<()> {
    for limit in limits {
        let Some(resource) = resource(&limit.name) else {
            return Err(Error::Rejected(format!(
                "there is no ulimit {}",
                limit.name
            )));
        };
        let mut own = getrlimit(resource);
        let wanted = u64::try_from(limit.hard).ok();
        if own.maximum.is_none() || wanted.is_some_and(|wanted| Some(wanted) <= own.maximum) {
            continue;
        }
        let allowed = own.maximum.unwrap_or_default();
        own.maximum = wanted;
        setrlimit(resource, own).map_err(|_rejected| {
            Error::Rejected(format!(
                "this host allows at most {} for the ulimit {}; lower it, or raise the limit of \
                 `muster daemon`",
                allowed, limit.name
            ))
        })?;
    }
    Ok(())
}
