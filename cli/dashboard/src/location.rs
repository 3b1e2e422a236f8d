//! The URL of a view. It holds everything that a user has chosen, such as the order and the filter of a table.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The links of a page repeat its URL.
const URL_BYTES_MAX: usize = 2 << 10;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

#[derive(Debug)]
pub(crate) struct Location {
    /// As the browser has sent it.
    pub(crate) url: String,
    pub(crate) segments: Vec<String>,
    query: BTreeMap<String, String>,
}

pub(crate) fn path(segments: &[impl AsRef<str>]) -> String {
    let mut path = String::with_capacity(64);
    path.push('/');
    for (at, segment) in segments.iter().enumerate() {
        path.extend((at > 0).then_some('/'));
        path.extend(utf8_percent_encode(segment.as_ref(), ESCAPED));
    }
    path
}

impl Location {
    pub(crate) fn parse(url: &str) -> Self {
        let cut = &url[..url.floor_char_boundary(URL_BYTES_MAX)];
        let (path, query) = cut.split_once('?').unwrap_or((cut, ""));
        let segments = path
            .split('/')
            .filter(|segment| !segment.is_empty())
            .map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned());
        Self {
            url: url.to_owned(),
            segments: segments.collect(),
            query: form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        }
    }

    pub(crate) fn get(&self, key: &str) -> &str {
        self.query.get(key).map_or("", String::as_str)
    }

    /// Returns this URL with one other parameter. An empty value removes it.
    pub(crate) fn with(&self, key: &str, value: &str) -> String {
        let others = self
            .query
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .filter(|(other, _)| *other != key);
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(
                others
                    .chain([(key, value)])
                    .filter(|(_, value)| !value.is_empty()),
            )
            .finish();
        format!("{}?{query}", path(&self.segments))
            .trim_end_matches('?')
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_link_stays_on_this_site_and_keeps_its_values(url in "[/\\\\?&=%a2Fé:]{0,20}", value in "\\PC{0,20}") {
            let location = Location::parse(&url);
            let link = location.with("q", &value);
            prop_assert!(link.starts_with('/') && !link.starts_with("//") && !link.contains('\\'));
            let followed = Location::parse(&link);
            prop_assert_eq!((followed.get("q"), &followed.segments), (value.as_str(), &location.segments));
        }
    }
}
