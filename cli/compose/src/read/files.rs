//! Secrets and configs, and their files in the containers of a service.

use std::path::PathBuf;

use muster_types::{
    file::{FileKind, FileMount, FileSpec},
    parse, placeholder, validate,
};

use super::{DeclaredObjects, fields::FieldReader, keys};
use crate::{
    Dialect,
    finding::Findings,
    similar::nearest,
    stack::{ContentSource, NAMESPACE_LABEL, StackFile},
    yaml::{Node, Value},
};

/// Returns the key of these files, both at the top level and in a service.
fn key(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Secret => "secrets",
        FileKind::Config => "configs",
    }
}

pub(super) fn all(
    root: &FieldReader<'_>,
    kind: FileKind,
    known: &mut DeclaredObjects,
    findings: &mut Findings,
) -> Vec<StackFile> {
    let mut files = Vec::new();
    for (name, node) in root.entries(key(kind), findings) {
        if kind == FileKind::Secret && known.build_only.contains(name) {
            continue;
        }
        let file = one(name, node, kind, known, findings);
        // Services may refer to it even if it is not correct. One message is enough.
        let named = match &file {
            Some(file) => file.spec.name.clone(),
            None => known.scoped(name),
        };
        known.files.insert((kind, name.to_owned()), named);
        files.extend(file);
    }
    files
}

fn one(
    name: &str,
    node: &Node,
    kind: FileKind,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Option<StackFile> {
    let path = format!("{}.{name}", key(kind));
    let Some(fields) = FieldReader::open(node, path.clone(), keys::FILE, findings) else {
        if node.is_null() {
            findings.error(node.key, &path, missing(kind));
        }
        return None;
    };
    let named = fields.text("name", findings);
    let is_external = fields.truth("external", findings) == Some(true);
    let content = content(&fields, node, kind, is_external, known, findings)?;
    let name = match (named, is_external) {
        (Some(named), _) => named.to_owned(),
        (None, true) => name.to_owned(),
        (None, false) => known.scoped(name),
    };
    let mut labels = fields.pairs("labels", findings);
    labels.insert(NAMESPACE_LABEL.to_owned(), known.stack.clone());
    let spec = FileSpec {
        kind,
        name,
        labels,
        has_placeholders: has_placeholders(&fields, is_external, findings),
    };
    if let Err(invalid) = validate::file_spec(&spec) {
        findings.error(node.key, &path, invalid.to_string());
    }
    Some(StackFile {
        at: node.key,
        spec,
        content,
    })
}

/// Returns whether the file has a driver for templates. There is only one, Go's.
fn has_placeholders(fields: &FieldReader<'_>, is_external: bool, findings: &mut Findings) -> bool {
    let Some(driver) = fields.get("template_driver") else {
        return false;
    };
    let path = fields.path("template_driver");
    if is_external {
        let text = "this has no effect: placeholders are filled in if the file was created with a driver, as in \
             `muster config create --template-driver golang NAME FILE`";
        findings.warning(driver.key, &path, text);
        return false;
    }
    match fields.text("template_driver", findings) {
        Some("golang") => true,
        Some(other) => {
            let text = format!(
                "there is no driver {}; write golang",
                parse::QuotedInput(other)
            );
            findings.error(driver.at, &path, text);
            false
        }
        None => false,
    }
}

fn missing(kind: FileKind) -> String {
    format!(
        "the {kind} has no content; give it with file: or environment:, or write external: true"
    )
}

/// Returns the content, or the place that has it.
fn content(
    fields: &FieldReader<'_>,
    node: &Node,
    kind: FileKind,
    is_external: bool,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Option<ContentSource> {
    let sources = ["file", "environment", "content"].map(|source| fields.text(source, findings));
    match (is_external, sources) {
        (true, [None, None, None]) => Some(ContentSource::External),
        (false, [Some(file), None, None]) => Some(ContentSource::Path(PathBuf::from(file))),
        (false, [None, None, Some(text)]) => Some(ContentSource::Bytes(text.as_bytes().to_vec())),
        (false, [None, Some(variable), None]) => match known.values.get(&fields.path, variable) {
            Some(value) => Some(ContentSource::Bytes(value.as_bytes().to_vec())),
            None => {
                let text = format!(
                    "the variable {variable} is not set; set it in your environment or in an env file"
                );
                findings.error(
                    fields.get("environment")?.at,
                    &fields.path("environment"),
                    text,
                );
                None
            }
        },
        (false, [None, None, None]) => {
            findings.error(node.key, &fields.path, missing(kind));
            None
        }
        _ => {
            let text = format!(
                "the {kind} has several contents; keep one of external, file, environment and content"
            );
            findings.error(node.key, &fields.path, text);
            None
        }
    }
}

/// Checks the size of a content that was read.
pub(super) fn check(file: &StackFile, dialect: Dialect, findings: &mut Findings) {
    let FileSpec { kind, name, .. } = &file.spec;
    let ContentSource::Bytes(bytes) = &file.content else {
        return;
    };
    if bytes.is_empty() && dialect == Dialect::Compose {
        return;
    }
    if let Err(invalid) = validate::file_content(*kind, name, bytes.len()) {
        findings.error(file.at, key(*kind), invalid.to_string());
    }
    if file.spec.has_placeholders
        && let Err(error) = placeholder::content::check(bytes)
    {
        findings.error(file.at, key(*kind), error.to_string());
    }
}

/// Returns the files of a service.
pub(super) fn mounts(
    service: &FieldReader<'_>,
    kind: FileKind,
    known: &DeclaredObjects,
    findings: &mut Findings,
) -> Vec<FileMount> {
    let path = service.path(key(kind));
    let mut mounts = Vec::new();
    for node in service.list(key(kind), findings) {
        let Some(fields) = FieldReader::open(node, path.clone(), keys::FILE_MOUNT, findings) else {
            continue;
        };
        let Some(source) = fields.text("source", findings) else {
            findings.error(
                node.at,
                &path,
                "source is missing; name an entry of the top level",
            );
            continue;
        };
        let Some(name) = known.files.get(&(kind, source.to_owned())) else {
            let declared = known.files.keys().filter(|(other, _)| *other == kind);
            let advice = match nearest(source, declared.map(|(_, name)| name.as_str())) {
                Some(near) => format!("did you mean {near}?"),
                None => format!("add it below {}: at the top level", key(kind)),
            };
            let text = format!("there is no {kind} {source}; {advice}");
            findings.error(node.at, &path, text);
            continue;
        };
        mounts.push(FileMount {
            target: fields.text("target", findings).unwrap_or(source).to_owned(),
            uid: fields.whole("uid", u32::MAX, findings).unwrap_or_default(),
            gid: fields.whole("gid", u32::MAX, findings).unwrap_or_default(),
            mode: mode(&fields, FileMount::PERMISSIONS, findings).unwrap_or(FileMount::MODE),
            ..FileMount::new(kind, name)
        });
    }
    mounts
}

/// Reads permission bits. Numbers with a leading zero and strings are octal. Other numbers are
/// decimal, which nobody means. Bits outside of `effective` are dropped.
pub(super) fn mode(
    fields: &FieldReader<'_>,
    effective: u32,
    findings: &mut Findings,
) -> Option<u32> {
    let node = fields.get("mode")?;
    let Value::Text(text) = &node.value else {
        return fields.whole("mode", 0, findings);
    };
    let digits = text.text.trim_start_matches("0o");
    let is_decimal = text.is_plain && !text.text.starts_with('0');
    let radix = if is_decimal { 10 } else { 8 };
    let number = u32::from_str_radix(digits, radix)
        .ok()
        .filter(|mode| *mode <= 0o7777);
    match number {
        Some(mode) if is_decimal => {
            let mode = mode & effective;
            let is_octal = digits.bytes().all(|b| (b'0'..=b'7').contains(&b));
            let meant = if is_octal {
                format!("0{digits} if you mean that mode")
            } else {
                format!("{mode:04o} to say so")
            };
            let text = format!(
                "{digits} is a decimal number, and means the mode {mode:04o}; write {meant}"
            );
            findings.warning(node.at, &fields.path("mode"), text);
        }
        Some(mode) if mode & !effective != 0 => {
            let text = format!(
                "setuid, setgid and sticky bits have no effect here; write {:04o}",
                mode & effective
            );
            findings.warning(node.at, &fields.path("mode"), text);
        }
        Some(_) => {}
        None => {
            let text = format!(
                "{} is not a mode; write it like 0440",
                parse::QuotedInput(&text.text)
            );
            findings.error(node.at, &fields.path("mode"), text);
        }
    }
    number.map(|mode| mode & effective)
}
