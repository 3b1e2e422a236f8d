//! Mounts in place of NVIDIA's CDI hooks for libraries. The API of Docker Engine takes no hooks, and without these two,
//! no program finds the driver.

use std::{
    fs::File,
    path::{Component, Path, PathBuf},
};

use elf::{ElfStream, abi::DT_SONAME, endian::AnyEndian, file::Class};
use muster_types::mount::Mount;

/// The loader of each common distribution searches one of these without a cache.
const LOADER_DIRECTORIES: [&str; 2] = ["/usr/lib", "/usr/lib64"];

/// Returns the further mounts. Each hook is a list of arguments, and each mount has its path on the host.
pub(super) fn as_mounts(hooks: &[Vec<String>], mounts: &[(String, Mount)]) -> Vec<Mount> {
    let directories: Vec<_> = values(hooks, "update-ldcache", "--folder")
        .map(Path::new)
        .collect();
    let is_cached = |path: &Path| {
        path.parent()
            .is_some_and(|parent| directories.contains(&parent))
    };
    // Each path in the container, the mount that it leads to, and whether that is a library.
    let mut all = Vec::new();
    for (source, mount) in mounts {
        let path = PathBuf::from(&mount.target);
        let name = is_cached(&path).then(|| soname(source)).flatten();
        all.extend(
            name.as_ref()
                .map(|name| (path.with_file_name(name), mount, true)),
        );
        all.push((path, mount, name.is_some()));
    }
    let mut links: Vec<_> = values(hooks, "create-symlinks", "--link")
        .filter_map(|link| link.split_once("::"))
        .collect();
    // A link may lead to one that comes later.
    for _ in 0..links.len() {
        links.retain(|(target, link)| {
            let target = resolved(link, target);
            let found = all
                .iter()
                .find(|(path, ..)| *path == target)
                .map(|(_, mount, is_library)| (*mount, *is_library));
            all.extend(found.map(|(mount, is_library)| (PathBuf::from(link), mount, is_library)));
            found.is_none()
        });
    }
    let mut added: Vec<Mount> = Vec::new();
    for (path, mount, is_library) in all {
        let name = path.file_name().filter(|_| is_library && is_cached(&path));
        let searched = name
            .into_iter()
            .flat_map(|name| LOADER_DIRECTORIES.map(|directory| Path::new(directory).join(name)));
        for target in searched
            .chain([path.clone()])
            .map(|path| path.display().to_string())
        {
            if mounts
                .iter()
                .map(|(_, mount)| mount)
                .chain(&added)
                .all(|known| known.target != target)
            {
                added.push(Mount {
                    target,
                    ..mount.clone()
                });
            }
        }
    }
    added
}

fn values<'a>(
    hooks: &'a [Vec<String>],
    command: &'a str,
    flag: &'a str,
) -> impl Iterator<Item = &'a str> {
    let own = hooks
        .iter()
        .filter(move |hook| hook.iter().any(|word| word == command));
    own.flat_map(|hook| hook.windows(2))
        .filter_map(move |pair| {
            if pair[0] == flag {
                Some(pair[1].as_str())
            } else {
                pair[1].strip_prefix(flag)?.strip_prefix('=')
            }
        })
}

fn resolved(link: &str, target: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for part in Path::new(link).with_file_name(target).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

/// Returns the name under which programs load a 64-bit library.
fn soname(path: &str) -> Option<String> {
    let file = Path::new(path).is_file().then(|| File::open(path))?.ok()?;
    let mut library = ElfStream::<AnyEndian, _>::open_stream(file)
        .ok()
        .filter(|library| library.ehdr.class == Class::ELF64)?;
    let offset = library
        .dynamic()
        .ok()??
        .iter()
        .find(|entry| entry.d_tag == DT_SONAME)?
        .d_val();
    let (_, strings) = library.dynamic_symbol_table().ok()??;
    Some(strings.get(offset.try_into().ok()?).ok()?.to_owned()).filter(|name| !name.contains('/'))
}
