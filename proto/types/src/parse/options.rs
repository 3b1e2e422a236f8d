//! The long form of ports and mounts: `key=value,key=value,flag`. It is a line of CSV, so a
//! field or a value in quotes can contain commas.

use std::collections::BTreeMap;

use super::ParseError;

/// Fields of one value, which are taken out by name. Fields that are left at the end are unknown.
#[derive(Debug)]
pub(super) struct LongFormFields<'a> {
    what: &'static str,
    text: &'a str,
    accepted: &'static str,
    fields: Vec<(String, Option<String>)>,
}

impl<'a> LongFormFields<'a> {
    pub(super) fn read(
        what: &'static str,
        text: &'a str,
        accepted: &'static str,
    ) -> Result<Self, ParseError> {
        let mut options = Self {
            what,
            text,
            accepted,
            fields: Vec::new(),
        };
        let fields =
            split(text).ok_or_else(|| options.reject("one of its quotes is not closed"))?;
        for field in fields {
            let (key, value) = match field.split_once('=') {
                Some((key, value)) => (key, Some(value.trim().to_owned())),
                None => (field.as_str(), None),
            };
            let key = key.trim().to_ascii_lowercase();
            if key.is_empty() {
                return Err(options.reject("one of its fields has no name"));
            }
            options.fields.push((key, value));
        }
        Ok(options)
    }

    pub(super) fn reject(&self, wrong: impl Into<String>) -> ParseError {
        ParseError::new(self.what, self.text, wrong, self.accepted)
    }

    fn take_field(
        &mut self,
        names: &[&str],
    ) -> Result<Option<(String, Option<String>)>, ParseError> {
        let mut found = None;
        while let Some(place) = self
            .fields
            .iter()
            .position(|(key, _)| names.contains(&key.as_str()))
        {
            if found.is_some() {
                return Err(self.reject(format!("{} is given twice", names[0])));
            }
            found = Some(self.fields.remove(place));
        }
        Ok(found)
    }

    /// Takes out the field with one of these names, and returns its value. The field must have a
    /// value.
    pub(super) fn take(&mut self, names: &[&str]) -> Result<Option<String>, ParseError> {
        match self.take_field(names)? {
            None => Ok(None),
            Some((_, Some(value))) if !value.is_empty() => Ok(Some(value)),
            Some((key, _)) => Err(self.reject(format!("{key} has no value"))),
        }
    }

    /// Takes out all fields with this name, which may be given several times.
    pub(super) fn take_all(&mut self, name: &str) -> Result<Vec<String>, ParseError> {
        let (taken, rest) = std::mem::take(&mut self.fields)
            .into_iter()
            .partition(|(key, _)| key == name);
        self.fields = rest;
        let taken: Vec<(String, Option<String>)> = taken;
        let values = taken
            .into_iter()
            .map(|(_, value)| value.filter(|value| !value.is_empty()));
        values
            .collect::<Option<_>>()
            .ok_or_else(|| self.reject(format!("{name} has no value")))
    }

    /// Takes out all fields with this name as pairs, `NAME=KEY=VALUE`. The last one of a key counts.
    pub(super) fn take_pairs(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, String>, ParseError> {
        let mut pairs = BTreeMap::new();
        for text in self.take_all(name)? {
            let (key, value) = text.split_once('=').unwrap_or((&text, ""));
            if key.trim().is_empty() {
                return Err(self.reject(format!("{name} has no name before its second =")));
            }
            pairs.insert(key.to_owned(), value.to_owned());
        }
        Ok(pairs)
    }

    /// Takes out a flag, which stands alone or has a truth value in Go's notation.
    pub(super) fn take_flag(&mut self, names: &[&str]) -> Result<bool, ParseError> {
        match self.take_field(names)? {
            None => Ok(false),
            Some((_, None)) => Ok(true),
            Some((key, Some(value))) => super::truth(&value)
                .map_err(|_| self.reject(format!("{key} is neither true nor false"))),
        }
    }

    pub(super) fn finish(self) -> Result<(), ParseError> {
        match self.fields.first() {
            None => Ok(()),
            Some((key, _)) => {
                Err(self.reject(format!("{} is not a known field", super::QuotedInput(key))))
            }
        }
    }
}

/// Splits the input at commas. A quoted part can begin only at the start of a field or of its value.
/// Two quotes inside it stand for one. Returns `None` if a quoted part is not closed.
fn split(text: &str) -> Option<Vec<String>> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '"' if is_quoted && rest.peek() == Some(&'"') => field.extend(rest.next()),
            '"' if is_quoted => is_quoted = false,
            '"' if field.is_empty() || field.find('=') == Some(field.len() - 1) => is_quoted = true,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields.push(field);
    (!is_quoted).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_hold_commas() {
        for (text, expected) in [
            ("a=1,b", Some(vec!["a=1", "b"])),
            (r#"a=1,"b=2,3",c"#, Some(vec!["a=1", "b=2,3", "c"])),
            (r##"a="1,2",b="""x""""##, Some(vec!["a=1,2", "b=\"x\""])),
            (r#"a=5"",b='1,2'"#, Some(vec!["a=5\"\"", "b='1", "2'"])),
            (
                r#"a={{index .Service.Labels "b"}}"#,
                Some(vec![r#"a={{index .Service.Labels "b"}}"#]),
            ),
            (r#"a="""#, Some(vec!["a="])),
            (r#"a="1,b"#, None),
            ("", Some(vec![""])),
        ] {
            assert_eq!(
                split(text),
                expected.map(|fields| fields.into_iter().map(str::to_owned).collect()),
                "{text}"
            );
        }
    }
}
