//! Warns where a merge has another result than in Docker Compose. Only its dialect has this step.
//!
//! Docker Compose merges `environment` and similar mappings as lists of strings, and compares the entries of lists by
//! their spelling. Muster does not copy the effects of that, and names each place where they would show.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use super::{MergeContext, MergeKey, content, key};
use crate::{
    finding::{Findings, Location},
    yaml::{MergeTag, Node, Value},
};

/// Maximum number of replaced values that are kept for an entry. A chain of `extends` can have thousands.
const REPLACED_MAX: usize = 16;

/// What the earlier merges of a project have done.
#[derive(Debug, Default)]
pub struct MergeHistory {
    /// The key is the place and the name of an entry.
    replaced: BTreeMap<(Location, String), ReplacedValues>,
    /// The places of the mappings that a merge has turned into lists in Docker Compose.
    merged_pairs: BTreeSet<Location>,
}

/// The other values that an entry has replaced.
#[derive(Debug)]
struct ReplacedValues {
    /// Where it has done so. An alias puts one entry into several services.
    path: String,
    hashes: Vec<u64>,
}

impl MergeHistory {
    /// Checks the merge of `later` over `earlier`, which are the values at `path`.
    pub fn check(
        &mut self,
        earlier: &Node,
        later: &Node,
        spot: MergeContext,
        path: &str,
        findings: &mut Findings,
    ) {
        if later.mark != MergeTag::None || earlier.mark == MergeTag::Reset {
            return;
        }
        match (&earlier.value, &later.value, spot) {
            (_, _, MergeContext::Pairs) => self.check_pairs(earlier, later, path, findings),
            (Value::Map(earlier_keys), Value::Map(later_keys), _) if has_known_keys(spot) => {
                for (name, node) in later_keys {
                    if let Some(earlier_node) = earlier_keys.get(name) {
                        let path = format!("{path}.{name}");
                        let path = path.trim_start_matches('.');
                        self.check(earlier_node, node, spot.compose_below(name), path, findings);
                    }
                }
            }
            (Value::List(earlier), Value::List(later), MergeContext::Keyed(MergeKey::Host)) => {
                check_hosts(earlier, later, path, findings);
            }
            (Value::List(earlier), Value::List(later), MergeContext::Keyed(identity)) => {
                check_spellings(earlier.iter().chain(later), identity, path, findings);
                let earlier_entries: BTreeMap<String, &Node> = earlier
                    .iter()
                    .map(|entry| (key(entry, identity), entry))
                    .collect();
                for entry in later {
                    let name = key(entry, identity);
                    if let Some(earlier_entry) = earlier_entries.get(&name) {
                        self.check_replacement(earlier_entry, entry, &name, path, findings);
                    }
                }
            }
            _ => {}
        }
    }

    /// Forgets the replaced values. Docker Compose does so after each of the project's own files.
    pub fn end_file(&mut self) {
        self.replaced.clear();
    }

    fn check_pairs(&mut self, earlier: &Node, later: &Node, path: &str, findings: &mut Findings) {
        for (name, entry) in later.as_map().into_iter().flatten() {
            let Some(earlier_entry) = earlier.get(name) else {
                continue;
            };
            let path = format!("{path}.{name}");
            // An entry of a list has no key with a place of its own.
            let is_from_list = earlier_entry.key == earlier_entry.at;
            if entry.mark != MergeTag::Reset {
                self.check_replacement(earlier_entry, entry, name, &path, findings);
            } else if is_from_list || self.merged_pairs.contains(&earlier.at) {
                let text = "muster removes this entry, but `docker compose` can keep one that comes from a list or \
                            from merged files; put !override on the whole mapping";
                findings.warning(entry.key, &path, text);
            }
        }
        self.merged_pairs.insert(later.at);
    }

    /// Warns if an entry returns to a value that was replaced. Docker Compose drops that entry as a duplicate.
    fn check_replacement(
        &mut self,
        earlier: &Node,
        later: &Node,
        name: &str,
        path: &str,
        findings: &mut Findings,
    ) {
        let earlier_value = content_hash(earlier);
        let later_value = content_hash(later);
        let replaced_by_earlier = self.replaced.get(&(earlier.at, name.to_owned()));
        let mut replaced = replaced_by_earlier
            .map(|values| values.hashes.clone())
            .unwrap_or_default();
        let later_key = (later.at, name.to_owned());
        let replaced_by_later = self
            .replaced
            .remove(&later_key)
            .filter(|values| values.path == path)
            .map(|values| values.hashes)
            .unwrap_or_default();
        let has_returned = if earlier_value == later_value {
            !replaced_by_later.is_empty()
        } else {
            replaced.contains(&later_value)
        };
        if has_returned {
            let text = "muster uses this last value, but `docker compose` can skip a value that an earlier source \
                        had too; remove the source in between, or use !override";
            findings.warning(later.at, path, text);
        }
        replaced.push(earlier_value);
        replaced.extend(replaced_by_later);
        replaced.retain(|value| *value != later_value);
        replaced.truncate(REPLACED_MAX);
        if !replaced.is_empty() {
            let values = ReplacedValues {
                path: path.to_owned(),
                hashes: replaced,
            };
            self.replaced.insert(later_key, values);
        }
    }
}

/// Returns whether the keys of the mapping at `spot` can have rules of Docker Compose.
fn has_known_keys(spot: MergeContext) -> bool {
    !matches!(spot, MergeContext::Extension | MergeContext::Other)
}

fn content_hash(node: &Node) -> u64 {
    let mut hasher = DefaultHasher::new();
    content(node).hash(&mut hasher);
    hasher.finish()
}

/// Warns of each entry of `extra_hosts` that takes an address away from its name.
fn check_hosts(earlier: &[Node], later: &[Node], path: &str, findings: &mut Findings) {
    let later_entries: BTreeSet<String> = later.iter().map(content).collect();
    let changed_hosts: BTreeSet<String> = earlier
        .iter()
        .filter(|entry| !later_entries.contains(&content(entry)))
        .map(|entry| key(entry, MergeKey::Host))
        .collect();
    for entry in later {
        if changed_hosts.contains(&key(entry, MergeKey::Host)) {
            let text = "muster replaces the earlier addresses of this host, but `docker compose` adds to them; \
                        put !override on the list, and name all addresses there";
            findings.warning(entry.at, path, text);
        }
    }
}

/// Warns of entries that are the same for Muster, and different for Docker Compose.
pub(super) fn check_spellings<'a>(
    entries: impl IntoIterator<Item = &'a Node>,
    identity: MergeKey,
    path: &str,
    findings: &mut Findings,
) {
    let mut spellings: BTreeMap<String, String> = BTreeMap::new();
    for entry in entries {
        let meaning = key(entry, identity);
        let written = match identity {
            MergeKey::Name | MergeKey::Capability => {
                entry.as_text().and_then(|text| text.split('=').next())
            }
            MergeKey::Target | MergeKey::File(_) => entry.text_of("target"),
            MergeKey::Port
            | MergeKey::Host
            | MergeKey::Route
            | MergeKey::Field(_)
            | MergeKey::Device
            | MergeKey::Whole => return,
        };
        let spelling = written.unwrap_or(&meaning).to_owned();
        let earlier_spelling = spellings.insert(meaning, spelling.clone());
        if earlier_spelling.is_some_and(|earlier_spelling| earlier_spelling != spelling) {
            let text = "muster replaces an earlier entry with the same meaning, but `docker compose` counts both; \
                        write them alike, or remove one";
            findings.warning(entry.at, path, text);
        }
    }
}
