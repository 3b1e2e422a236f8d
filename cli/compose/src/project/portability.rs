//! Warns of a project's name and of empty keys that Muster accepts, and `docker compose` rejects.
//!
//! Such a project works, but it could not return to Docker Compose as it is. `canonical::scalars` does the same for
//! single values.

use muster_types::parse::QuotedInput;

use super::{COMMAND_LINE, discovery};
use crate::{
    finding::Findings,
    yaml::{MergeTag, Node, Value},
};

/// Checks the name from the command line or from `COMPOSE_PROJECT_NAME`, or else the `name` of the files.
pub(super) fn check_name(chosen_name: Option<&str>, root: &Node, findings: &mut Findings) {
    if let Some(name) = chosen_name {
        if discovery::normalized(name) != name {
            let text = format!(
                "muster accepts the project name {}, but `docker compose` rejects it; name new projects with \
                 lower-case letters, digits, - and _",
                QuotedInput(name)
            );
            findings.warning(COMMAND_LINE, "", text);
        }
    } else if let Some(node) = root.get("name")
        && let Value::Text(name) = &node.value
        && (name.is_replaced || !name.text.is_empty())
        && discovery::normalized(&name.text).is_empty()
    {
        let text = "muster uses the directory's name for an empty name, but `docker compose` rejects it; write a name";
        findings.warning(node.at, "name", text);
    }
}

/// Checks the keys of services that have no value in `document`. `earlier` has the files before it.
pub(super) fn check_empty_keys(document: &Node, earlier: &Node, findings: &mut Findings) {
    let services = document.get("services").and_then(Node::as_map);
    for (name, service) in services.into_iter().flatten() {
        let earlier_service = earlier
            .get("services")
            .and_then(|services| services.get(name));
        for (key, node) in service.as_map().into_iter().flatten() {
            let may_be_empty = match key.as_str() {
                "command" | "entrypoint" => true,
                "depends_on" | "logging" | "networks" => false,
                key => {
                    key.starts_with("x-")
                        || earlier_service.is_some_and(|service| service.get(key).is_some())
                }
            };
            if node.is_null() && node.mark != MergeTag::Reset && !may_be_empty {
                let text = "muster ignores a key without a value, but `docker compose` rejects it; remove the key";
                findings.warning(node.key, &format!("services.{name}.{key}"), text);
            }
        }
    }
}
