//! Reads `x-muster.standby` at the top level and below a volume, and turns it into labels of services.
//!
//! Every service of the file gets the stack's settings. A service gets the label that leaves a volume out of the copy
//! if it mounts that volume. The cluster's own `max_loss` is unknown here, so the managers check the settings again.

use std::collections::BTreeMap;

use muster_types::{
    show,
    standby::{self, StandbyChoice},
};

use super::{DeclaredObjects, fields::FieldReader, keys};
use crate::finding::Findings;

const KEY: &str = "standby";

/// Reads the key of the top level, which is a boolean or a mapping. Returns the labels for each service.
pub(super) fn stack_labels(
    extension: &FieldReader<'_>,
    findings: &mut Findings,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let Some(node) = extension.get(KEY) else {
        return labels;
    };
    if node.as_text().is_some() {
        let is_on = extension.truth(KEY, &mut Findings::default());
        if let Some(is_on) = is_on {
            labels.insert(standby::LABEL.to_owned(), is_on.to_string());
        } else {
            let text = "this is no standby setting; write true, false, or a mapping such as {max_loss: 2m}";
            findings.error(node.at, &extension.path(KEY), text);
        }
        return labels;
    }
    let Some(fields) = extension.below(KEY, keys::STANDBY, findings) else {
        return labels;
    };
    labels.insert(standby::LABEL.to_owned(), true.to_string());
    for key in standby::LABEL_KEYS {
        if let Some(value) = fields.duration(key, findings) {
            labels.insert(standby::label(key), show::duration(value));
        }
    }
    if let Err(text) = check(&labels) {
        findings.error(node.key, &fields.path, text);
        labels.clear();
    }
    labels
}

fn check(labels: &BTreeMap<String, String>) -> Result<(), String> {
    let settings = StandbyChoice::from_labels(labels)?.resolve(None);
    settings.map_or(Ok(()), |settings| settings.check())
}

/// Reads the key of a volume or a bind mount. Returns the label that leaves `source` out of the copy, if it is `false`.
pub(super) fn volume_label(
    extension: &FieldReader<'_>,
    source: &str,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Option<(String, String)> {
    let node = extension.get(KEY)?;
    let path = extension.path(KEY);
    if node.as_text().is_none() {
        let text = "a volume takes only true or false, because the volumes of a stack are copied together; \
                    write the settings below x-muster at the top level";
        findings.error(node.at, &path, text);
        return None;
    }
    if !extension.truth(KEY, findings)? {
        return Some((standby::volume_label(source), false.to_string()));
    }
    let switch = known.standby_labels.get(standby::LABEL);
    if switch.is_none_or(|is_on| is_on != "true") {
        let text = "this does not turn the standby on; write standby below x-muster at the top level, or run \
                    `muster cluster update --standby 2m`";
        findings.warning(node.key, &path, text);
    }
    None
}
