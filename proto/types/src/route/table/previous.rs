//! Reads a routed service as version 0.3 writes it.
//!
//! That version reduces each rule with newer middlewares to one that version 0.2 can read, and sends the whole rule in
//! a field of its own. This version writes only whole rules, which version 0.3 reads too.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{GuardedUpdate, RouteRule, RoutedService, TrafficSplit};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WireService {
    name: String,
    rules: Vec<RouteRule>,
    split: Option<TrafficSplit>,
    /// Replace the rules at these positions.
    whole_rules: Vec<(usize, RouteRule)>,
    error_pages: BTreeMap<String, String>,
    update: Option<GuardedUpdate>,
}

impl From<WireService> for RoutedService {
    fn from(wire: WireService) -> Self {
        let WireService {
            name,
            mut rules,
            split,
            whole_rules,
            error_pages,
            update,
        } = wire;
        for (position, whole) in whole_rules {
            if let Some(rule) = rules.get_mut(position) {
                *rule = whole;
            }
        }
        Self {
            name,
            rules,
            split,
            error_pages,
            update,
        }
    }
}
