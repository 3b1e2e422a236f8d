//! Finds names that are similar to a mistyped one. Pure functions.

/// Minimum length of a prefix that counts as a match.
const PREFIX_MIN: usize = 3;
/// Maximum number of names in a suggestion. More would not help.
const FOUND_MAX: usize = 3;

/// Returns similar names, the most similar first. Empty if no name is close, because a far-fetched
/// suggestion is worse than none.
pub(super) fn similar<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let typed = typed.to_lowercase().replace('_', "-");
    let length = typed.chars().count();
    let slips_max = match length {
        0..=2 => 0,
        3..=5 => 1,
        _ => 2,
    };
    let mut found: Vec<(usize, &str)> = names
        .filter_map(|name| {
            if length >= PREFIX_MIN && name.starts_with(&typed) {
                return Some((0, name));
            }
            // Skip names whose length differs too much.
            let may_be = name.len().abs_diff(length) <= slips_max;
            may_be
                .then(|| (strsim::osa_distance(&typed, name), name))
                .filter(|(slips, _)| *slips <= slips_max)
        })
        .collect();
    found.sort_by_key(|(slips, name)| (*slips, name.len()));
    found
        .into_iter()
        .take(FOUND_MAX)
        .map(|(_, name)| name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_near_is_found() {
        let found = |typed: &str| {
            similar(
                typed,
                ["service", "restore", "node", "limit-cpu", "limit-memory"].into_iter(),
            )
        };
        assert_eq!(found("servce"), ["service"]);
        assert_eq!(found("ndoe"), ["node"], "a swap is one slip");
        assert_eq!(found("limit"), ["limit-cpu", "limit-memory"]);
        assert_eq!(found("limit_cpu"), ["limit-cpu"]);
        for typed in ["network", "secret", "stack", "x", ""] {
            assert!(found(typed).is_empty(), "{typed}: {:?}", found(typed));
        }
    }
}
