//! Resource limits of processes.

use std::collections::BTreeSet;

use super::super::{Result, ValidationError};
use crate::{
    container::Ulimit,
    parse::{QuotedInput, ULIMIT_NAMES},
};

pub(super) fn check(ulimits: &[Ulimit]) -> Result {
    let field = "task.container.ulimits";
    let mut seen = BTreeSet::new();
    for ulimit in ulimits {
        let name = ulimit.name.as_str();
        if !ULIMIT_NAMES.contains(&name) {
            return Err(ValidationError::new(
                field,
                format!("there is no ulimit {}", QuotedInput(name)),
                format!("use one of {}", ULIMIT_NAMES.join(", ")),
            ));
        }
        if !seen.insert(name) {
            return Err(ValidationError::new(
                field,
                format!("the ulimit {name} is given twice"),
                "leave one of them out",
            ));
        }
        if ulimit.soft < -1 || ulimit.hard < -1 {
            return Err(ValidationError::new(
                field,
                format!("the ulimit {name} is negative"),
                "write -1 for no limit",
            ));
        }
        if ulimit.is_inverted() {
            return Err(ValidationError::new(
                field,
                format!("the soft limit of the ulimit {name} is above its hard limit"),
                "lower the soft limit or raise the hard limit",
            ));
        }
    }
    Ok(())
}
