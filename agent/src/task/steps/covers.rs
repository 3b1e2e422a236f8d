//! The empty volumes with which a verification covers paths inside a bind mount. The managers do
//! not know which of these paths are directories on this host, and a volume can be mounted on
//! nothing else.

use std::{borrow::Cow, path::Path, sync::Arc};

use muster_types::{
    assignment::Assignment,
    mount::{Mount, MountSource},
};

/// Removes the covers that have no mount point.
pub(super) fn fit(assignment: &mut Cow<'_, Assignment>) {
    if !assignment.template.spec.container.is_verification() {
        return;
    }
    let template = Arc::make_mut(&mut assignment.to_mut().template);
    let mounts = &mut template.spec.container.mounts;
    let all = mounts.clone();
    mounts.retain(|mount| {
        // The daemon's unit may hide the whole source.
        covered_path(mount, &all)
            .is_none_or(|(source, inner)| !source.exists() || source.join(inner).is_dir())
    });
}

/// Returns the source of the bind mount in which a volume without a name would be mounted, and the path below it.
fn covered_path<'a>(cover: &'a Mount, all: &'a [Mount]) -> Option<(&'a Path, &'a Path)> {
    if cover.source != MountSource::volume("") {
        return None;
    }
    let others = all.iter().filter(|other| *other != cover);
    let (outer, inner) = others
        .filter_map(|other| {
            Some((
                other,
                Path::new(&cover.target).strip_prefix(&other.target).ok()?,
            ))
        })
        .min_by_key(|(_, inner)| inner.components().count())?;
    match &outer.source {
        MountSource::Bind { path, .. } => Some((Path::new(path), inner)),
        MountSource::Volume { .. } | MountSource::Tmpfs { .. } => None,
    }
}
