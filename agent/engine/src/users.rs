//! Users and groups by name, as the image's own files list them.

use std::{fs::File, io::Read, os::fd::AsRawFd, path::Path};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::{Error, Result};

/// Maximum size of a list of users.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserIds {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) others: Vec<u32>,
    /// The user's home directory, or `/` if the image names none.
    pub(crate) home: String,
}

/// Reads a file below `root`, whatever links the image has put in the way. Returns an empty text if it
/// cannot be read.
fn read_within(root: &Path, path: &str) -> String {
    let open = || {
        let root = File::open(root)?;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let found = File::from(openat2(&root, path, flags, Mode::empty(), resolve)?);
        // No device rules apply to this process, and opening a device can have an effect.
        if !found.metadata()?.is_file() {
            return Ok(String::new());
        }
        let file = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        std::io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    open().unwrap_or_default()
}

/// Finds the ids of `name`, `uid`, `name:group` or `uid:gid`, and of additional groups.
pub(crate) fn find(root: &Path, user: &str, groups: &[String]) -> Result<UserIds> {
    resolve(
        &read_within(root, "etc/passwd"),
        &read_within(root, "etc/group"),
        user,
        groups,
    )
}

fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .filter(|fields| fields.len() > 3)
}

fn resolve(passwd: &str, group_list: &str, requested: &str, more: &[String]) -> Result<UserIds> {
    let (name, group) = requested.split_once(':').unwrap_or((requested, ""));
    let name = if name.is_empty() { "0" } else { name };
    let row = rows(passwd).find(|fields| fields[0] == name || fields[2] == name);
    let numbers = row
        .as_ref()
        .and_then(|fields| Some((fields[2].parse().ok()?, fields[3].parse().ok()?)));
    let mut ids = match (numbers, name.parse()) {
        (Some((user, group)), _) => UserIds {
            user,
            group,
            ..UserIds::default()
        },
        (None, Ok(user)) => UserIds {
            user,
            ..UserIds::default()
        },
        (None, Err(_)) => {
            return Err(Error::Rejected(format!(
                "the image has no user {name}; use a user of the image, or a number"
            )));
        }
    };
    let home = row.as_ref().and_then(|fields| fields.get(5));
    let home = home.filter(|home| !home.is_empty() && !home.contains('\0'));
    (*home.unwrap_or(&"/")).clone_into(&mut ids.home);
    let number = |group: &str| {
        let known = rows(group_list).find(|fields| fields[0] == group);
        let known = known.and_then(|fields| fields[2].parse().ok());
        known.or_else(|| group.parse().ok()).ok_or_else(|| {
            Error::Rejected(format!(
                "the image has no group {group}; use a group of the image, or a number"
            ))
        })
    };
    if group.is_empty() {
        let user_name = row.as_ref().map_or(name, |fields| fields[0]);
        ids.others = rows(group_list)
            .filter(|fields| fields[3].split(',').any(|member| member == user_name))
            .filter_map(|fields| fields[2].parse().ok())
            .collect();
    } else {
        ids.group = number(group)?;
    }
    for group in more {
        ids.others.push(number(group)?);
    }
    if !ids.others.contains(&ids.group) {
        ids.others.insert(0, ids.group);
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/srv:/bin/false\nbroken\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nlogs:x:200:web,other\n7up:x:300:\n";

    fn ids(user: &str, groups: &[&str]) -> Result<(u32, u32, Vec<u32>)> {
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        resolve(PASSWD, GROUP, user, &groups).map(|ids| (ids.user, ids.group, ids.others))
    }

    #[test]
    fn users_have_the_forms_of_images() {
        assert_eq!(ids("", &[]), Ok((0, 0, vec![0])));
        assert_eq!(ids("web", &[]), Ok((101, 102, vec![102, 200])));
        assert_eq!(
            ids("101", &["7up", "9"]),
            Ok((101, 102, vec![102, 200, 300, 9]))
        );
        assert_eq!(ids("web:logs", &[]), Ok((101, 200, vec![200])));
        assert_eq!(ids("1000:1000", &[]), Ok((1000, 1000, vec![1000])));
        assert_eq!(ids("1000", &[]), Ok((1000, 0, vec![0])));
        assert!(matches!(ids("nobody", &[]), Err(Error::Rejected(_))));
        assert!(matches!(ids("web:none", &[]), Err(Error::Rejected(_))));
    }

    #[test]
    fn fuzz_users_and_groups() {
        let target = |passwd: &str, groups: &str, user: &str| {
            let Ok(ids) = resolve(passwd, groups, user, &[]) else {
                return false;
            };
            assert!(ids.others.contains(&ids.group));
            assert!(!ids.home.is_empty() && !ids.home.contains('\0'));
            true
        };
        muster_fuzz::text(&[PASSWD], |input| target(input, GROUP, "web"));
        muster_fuzz::text(&[GROUP], |input| target(PASSWD, input, "web"));
        muster_fuzz::text(&["web:logs", "101:7"], |input| target(PASSWD, GROUP, input));
    }

    #[test]
    fn a_group_member_matches_by_its_whole_name() {
        let groups = "disk:x:6:webadmin\nlogs:x:7:other,web\n";
        let ids = resolve("web:x:100:100::/:/bin/sh\n", groups, "web", &[]).unwrap();
        assert_eq!(ids.others, [100, 7]);
    }
}
