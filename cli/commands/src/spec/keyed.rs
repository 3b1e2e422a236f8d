//! Changes lists by key, for `service update` and `node update`.

use std::{collections::BTreeMap, fmt::Display};

use crate::error::Error;

/// Rejects adding and removing the same thing in one command, because the intention is unclear.
pub fn reject_both<K: PartialEq + Display>(
    what: &str,
    add: &[K],
    remove: &[K],
) -> Result<(), Error> {
    match add.iter().find(|key| remove.contains(key)) {
        Some(key) => Err(Error::Usage(format!(
            "--{what}-add and --{what}-rm both name {key}; keep the one you mean (adding replaces \
             what is there)"
        ))),
        None => Ok(()),
    }
}

/// Removes matching items. Returns a warning if there are none, because the user expected some.
pub fn remove<T>(
    list: &mut Vec<T>,
    flag: &str,
    shown: &str,
    matches: impl Fn(&T) -> bool,
) -> Option<String> {
    let before = list.len();
    list.retain(|item| !matches(item));
    (list.len() == before).then(|| nothing(flag, shown))
}

#[must_use]
pub fn nothing(flag: &str, shown: &str) -> String {
    format!("--{flag} {shown}: there is no match, so nothing is removed")
}

/// Replaces the item with the same key, or appends a new one.
pub fn put<T>(list: &mut Vec<T>, item: T, same: impl Fn(&T, &T) -> bool) {
    match list.iter_mut().find(|known| same(known, &item)) {
        Some(known) => *known = item,
        None => list.push(item),
    }
}

/// Applies `--WHAT-add` and `--WHAT-rm` to a list of plain values.
pub fn items<T: Clone + PartialEq + Display>(
    what: &str,
    list: &mut Vec<T>,
    add: &[T],
    take: &[T],
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    reject_both(what, add, take)?;
    for item in take {
        let flag = format!("{what}-rm");
        warnings.extend(remove(list, &flag, &item.to_string(), |known| {
            known == item
        }));
    }
    for item in add {
        put(list, item.clone(), |a, b| a == b);
    }
    Ok(())
}

/// Applies `--WHAT-add` and `--WHAT-rm`.
pub fn labels(
    what: &str,
    labels: &mut BTreeMap<String, String>,
    add: &[(String, String)],
    remove: &[String],
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    let keys: Vec<&String> = add.iter().map(|(key, _)| key).collect();
    reject_both(what, &keys, &remove.iter().collect::<Vec<_>>())?;
    for key in remove {
        if labels.remove(key).is_none() {
            warnings.push(nothing(&format!("{what}-rm"), key));
        }
    }
    labels.extend(add.iter().cloned());
    Ok(())
}
