//! The `--format` flag.

use std::str::FromStr;

use super::template::Template;
use crate::error::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// The command's own layout.
    Table,
    /// A table of the template's fields. Tabs separate the columns.
    TableOf(Template),
    Json,
    Template(Template),
}

/// Long help of every `--format` flag.
pub const HELP: &str = "\
Output format:
  table                      columns with a header (the default for lists)
  table {{.ID}}\\t{{.Name}}   a table of these fields, with \\t between the columns
  json                       JSON: one line per object, or an array for inspect
  {{.Field}}                 text with fields, one line per object

In a template, {{.Field}} is the value of a field, {{.Spec.Name}} a field inside a field, {{json .}} the whole object as
JSON and {{json .Field}} a field as JSON. \\t is a tab and \\n a new line. Other template functions are not supported.
The error for an unknown field lists the fields that exist. In lists, a time, size or duration for people also has its
value in a field that ends with Time, Bytes, Ms or Number, such as SizeBytes.";

/// Returns the error for commands that show only one object.
#[must_use]
pub fn no_table(command: &str) -> Error {
    Error::Usage(format!(
        "{command} has no table of fields; use --format json or a template such as '{{{{.Version}}}}'"
    ))
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "table" => Ok(Format::Table),
            "json" => Ok(Format::Json),
            "" => {
                Err("it is empty; write table, json or a template such as '{{.Name}}'".to_owned())
            }
            trimmed => match trimmed.strip_prefix("table ") {
                Some(template) => template.parse().map(Format::TableOf),
                None => text.parse().map(Format::Template),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_templates() {
        assert_eq!("table".parse(), Ok(Format::Table));
        assert_eq!("json".parse(), Ok(Format::Json));
        assert!(matches!("table {{.ID}}".parse(), Ok(Format::TableOf(_))));
        assert!(matches!("{{.ID}}".parse(), Ok(Format::Template(_))));
        assert!("".parse::<Format>().is_err());
    }

    #[test]
    fn text_without_a_field_is_a_mistake() {
        let error = "yaml".parse::<Format>().unwrap_err();
        assert!(error.contains("table, json"), "{error}");
    }
}
