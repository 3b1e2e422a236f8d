//! Finds the directories that clients of ksmbd may write to. That SMB server is in the kernel, and lists neither its
//! open files nor the shares in use. So all writable shares count while it has a client. Everything here blocks.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::open_files::text;

/// The second is that of older versions.
const DEFAULT_CONFIGS: [&str; 2] = ["/etc/ksmbd/ksmbd.conf", "/etc/ksmbd/smb.conf"];
/// Start of the name of the kernel's thread for a connection.
const CONNECTION: &str = "ksmbd:";

type Section<'a> = BTreeMap<String, &'a str>;

/// `root` is that of the host. If the shares are unknown, the result has all of its files.
pub(super) fn shares_in_use(root: &Path) -> Vec<PathBuf> {
    if !root.join("sys/module/ksmbd").exists() {
        return Vec::new();
    }
    let (mut has_client, mut configs) = (false, Vec::new());
    let processes = fs::read_dir(root.join("proc")).into_iter().flatten();
    for process in processes.flatten() {
        let read = |file| text(&process.path().join(file)).unwrap_or_default();
        let name = read("comm");
        if name.starts_with("ksmbd") {
            let command = read("cmdline");
            has_client |= command.is_empty() && name.starts_with(CONNECTION);
            let content =
                |file: &&str| text(&process.path().join("root").join(file.strip_prefix('/')?));
            configs.extend(configs_of(&command).map(|files| files.iter().find_map(content)));
        }
    }
    if !has_client {
        return Vec::new();
    }
    let shares = |config: Option<String>| Some(writable_shares(&config?));
    let all: Option<Vec<_>> = configs.into_iter().map(shares).collect();
    all.filter(|all| !all.is_empty())
        .map_or_else(|| vec!["/".into()], |all| all.concat())
}

/// Returns the configuration files that a command line of `ksmbd.mountd` tries.
fn configs_of(command: &str) -> Option<Vec<&str>> {
    let mut words = command.split('\0');
    words.next().filter(|it| it.ends_with("ksmbd.mountd"))?;
    while let Some(word) = words.next() {
        // A long option may be abbreviated.
        let attached = match word.split_at_checked(2) {
            Some(("-C" | "-c", rest)) => Some(rest).filter(|rest| !rest.is_empty()),
            Some(("--", name)) if name.starts_with('c') => name.split_once('=').map(|it| it.1),
            _ => continue,
        };
        return Some(Vec::from_iter(attached.or_else(|| words.next())));
    }
    Some(DEFAULT_CONFIGS.into())
}

fn writable_shares(config: &str) -> Vec<PathBuf> {
    let (mut sections, mut current) = (BTreeMap::<String, Section<'_>>::new(), String::new());
    for line in config.lines() {
        let line = line.trim();
        if let Some(name) = line.strip_prefix('[').and_then(|it| it.split(']').next()) {
            current = name.to_lowercase();
        } else if let Some(entry) = line.split([';', '#']).next()
            && let Some((key, value)) = entry.split_once('=')
            && !value.trim().is_empty()
        {
            let section = sections.entry(current.clone()).or_default();
            let key = key.trim().to_lowercase();
            section.entry(key).or_insert(value.trim());
        }
    }
    let global = sections.remove("global").unwrap_or_default();
    let writable_path = |share: &Section<'_>| {
        let get = |key: &str| share.get(key).or(global.get(key)).copied();
        let is_writable = get("read only").is_some_and(|value| !is_yes(value))
            || get("write list").is_some()
            || ["writable", "writeable", "write ok"]
                .into_iter()
                .any(|key| get(key).is_some_and(is_yes));
        let top = global.get("root directory").unwrap_or(&"");
        let path = format!("{top}/{}", get("path")?);
        is_writable.then(|| Path::new("/").join(path).components().collect())
    };
    sections.values().filter_map(writable_path).collect()
}

fn is_yes(value: &str) -> bool {
    let value = value.to_lowercase();
    ["yes", "1", "true", "enable"]
        .iter()
        .any(|word| value.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_counts_if_anybody_may_write_to_it() {
        for (config, wanted) in [
            ("[a]\npath = /a\n", &[][..]),
            ("[a]\npath = /a\nread only = no\n[b]\npath = /b", &["/a"]),
            ("[a]\r\n\tPath=/a b ; c\r\n\tWriteable=Yes\r\n", &["/a b"]),
            ("[a]\npath = /a\n; read only = no\nwrite list =", &[]),
            ("[a]\npath = /a\nwrite list = @staff", &["/a"]),
            ("[a]\npath = /a\n[b]\n[A]\npath = /b\nwrite ok = 1", &["/a"]),
            (
                "[Global]\nread only = no\n[a]\npath = /a\n[b]\npath = /b\nread only = yes",
                &["/a"],
            ),
            (
                "[global]\nroot directory = /srv\n[a]\npath = /a\nwritable = true",
                &["/srv/a"],
            ),
            ("[\n=\n[]é\nread only = no", &[]),
        ] {
            let wanted = Vec::from_iter(wanted.iter().map(PathBuf::from));
            assert_eq!(writable_shares(config), wanted, "{config}");
        }
    }

    #[test]
    fn the_command_line_names_the_configuration() {
        for (command, wanted) in [
            ("/usr/sbin/ksmbd.mountd -n", Some(DEFAULT_CONFIGS[0])),
            ("ksmbd.mountd -n -C /a", Some("/a")),
            ("ksmbd.mountd -c/a", Some("/a")),
            ("ksmbd.mountd --config=/a", Some("/a")),
            ("ksmbd.mountd xé --conf /a", Some("/a")),
            ("ksmbd.addshare -C /a", None),
            ("", None),
        ] {
            let words = command.replace(' ', "\0");
            assert_eq!(configs_of(&words).map(|all| all[0]), wanted, "{command}");
        }
    }
}
