//! Stacks that people have published. They are not part of the repository, and are read if they are
//! beside it.

use std::{fs, path::Path};

use muster_lab::require;

use super::FakeInputs;
use crate::Severity;

#[muster_lab::test(full)]
fn public_stacks_have_no_mistakes() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/stacks");
    let entries = require!(fs::read_dir(dir).map_err(|_| "it needs ../shared/stacks"));
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        if path.extension().is_none_or(|extension| extension != "yml") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("a text file");
        let (project, mut findings) = FakeInputs::of(&text).load(&["compose.yml"]);
        let stack = project.stack("shop", &mut findings);
        let errors: Vec<_> = findings
            .list()
            .into_iter()
            .filter(|finding| finding.level == Severity::Error)
            .collect();
        assert!(errors.is_empty(), "{}: {errors:?}", path.display());
        assert!(!stack.services.is_empty(), "{}", path.display());
    }
}
