//! Objects as clients name them: by the id, by the name, or by the beginning of an id.

use crate::error::ApiError;

/// Returns the object that `wanted` stands for. The id comes first, then the name, then the beginning of an
/// id that no other object shares. `kind` is the object's name in Docker's messages.
pub(crate) fn find<'a, T>(
    kind: &str,
    wanted: &str,
    objects: impl Iterator<Item = &'a T> + Clone,
    id: impl Fn(&T) -> String,
    name: impl Fn(&T) -> &str,
) -> Result<&'a T, ApiError> {
    if wanted.is_empty() {
        return Err(ApiError::missing(kind, wanted));
    }
    if let Some(found) = objects.clone().find(|object| id(object) == wanted) {
        return Ok(found);
    }
    let named: Vec<&T> = objects
        .clone()
        .filter(|object| name(object) == wanted)
        .collect();
    let fitting = match named.as_slice() {
        [] => objects
            .filter(|object| id(object).starts_with(wanted))
            .collect(),
        _ => named,
    };
    match fitting.as_slice() {
        [] => Err(ApiError::missing(kind, wanted)),
        [only] => Ok(only),
        several => Err(ApiError::malformed(format!(
            "{kind} {wanted} is ambiguous ({} matches found)",
            several.len()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_come_before_names_and_names_before_beginnings() {
        let objects = [
            ("ab1", "web"),
            ("ab2", "ab1"),
            ("cd1", "ab"),
            ("ef1", "twin"),
            ("ef2", "twin"),
        ];
        let find = |wanted: &str| {
            let found = find(
                "service",
                wanted,
                objects.iter(),
                |object| object.0.to_owned(),
                |object| object.1,
            );
            found
                .map(|object| object.0)
                .map_err(|rejected| rejected.status.as_u16())
        };
        assert_eq!(find("ab1"), Ok("ab1"));
        assert_eq!(find("web"), Ok("ab1"));
        assert_eq!(find("ab"), Ok("cd1"));
        assert_eq!(find("c"), Ok("cd1"));
        assert_eq!(find("a"), Err(400));
        assert_eq!(find("twin"), Err(400));
        assert_eq!((find("x"), find("")), (Err(404), Err(404)));
    }
}
