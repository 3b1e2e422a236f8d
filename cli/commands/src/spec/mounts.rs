//! Resolves host directories that are relative to the user's directory, as in `--mount
//! type=bind,source=./data,target=/data`.

use std::path::{Component, PathBuf};

use muster_types::mount::{Mount, MountSource};

use crate::{environment::CommandEnvironment, error::Error};

/// Returns the mount with a source that is valid on every node. As in docker, a source that begins
/// with a dot is relative.
pub fn absolute(mount: &Mount, environment: &dyn CommandEnvironment) -> Result<Mount, Error> {
    let MountSource::Bind { path, options } = &mount.source else {
        return Ok(mount.clone());
    };
    if !path.starts_with('.') {
        return Ok(mount.clone());
    }
    let dir = environment
        .dir()
        .ok()
        .and_then(|dir| plain(dir.join(path)).into_os_string().into_string().ok());
    let path = dir.ok_or_else(|| {
        Error::Failed(format!(
            "cannot find the current directory, which the mount's source {path} is relative to; \
             write the source as an absolute path"
        ))
    })?;
    Ok(Mount {
        source: MountSource::Bind {
            path,
            options: options.clone(),
        },
        ..mount.clone()
    })
}

/// Removes `.` and `..` from the path lexically. The file system is not consulted, because the
/// directory may be on another host.
fn plain(path: PathBuf) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                plain.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => plain.push(part),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use muster_types::parse;

    use super::*;
    use crate::testing::FakeEnvironment;

    #[test]
    fn sources_that_begin_with_a_point_are_relative() {
        for (source, expected) in [
            ("./data", "/home/me/shop/data"),
            (".", "/home/me/shop"),
            ("../other/./x", "/home/me/other/x"),
            ("../../../../..", "/"),
            (".cache", "/home/me/shop/.cache"),
            ("/srv/../x", "/srv/../x"),
        ] {
            let mount = parse::mount(&format!("type=bind,source={source},target=/data")).unwrap();
            let source = absolute(&mount, &FakeEnvironment::default())
                .unwrap()
                .source;
            assert_eq!(source, MountSource::bind(expected));
        }
    }
}
