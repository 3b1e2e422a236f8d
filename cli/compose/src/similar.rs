//! Finds the known word that a misspelt one stands for.

/// Returns the known word that is nearest, if it differs in few letters.
pub(crate) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Longer strings are not misspelt keys, and would take long to compare.
    if word.len() > 64 {
        return None;
    }
    let plain = |text: &str| text.to_ascii_lowercase().replace('-', "_");
    let wanted = plain(word);
    let near = known
        .into_iter()
        .map(|known| (strsim::osa_distance(&wanted, &plain(known)), known));
    let (distance, known) = near.min()?;
    (distance <= 1 + wanted.len() / 5).then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typing_mistakes_are_understood() {
        let known = ["environment", "env_file", "ports", "image", "volumes"];
        for (word, meant) in [
            ("enviroment", Some("environment")),
            ("Ports", Some("ports")),
            ("port", Some("ports")),
            ("iamge", Some("image")),
            ("env-file", Some("env_file")),
            ("something", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), meant, "{word}");
        }
    }
}
