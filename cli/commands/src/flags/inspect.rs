//! Output that all `inspect` commands share: an array of objects, a template for each object, or
//! text for people.

use serde_json::Value;

use crate::{
    error::Error,
    flags,
    format::{
        flag::{self, Format},
        object,
    },
    out::Out,
};

#[derive(clap::Args, Clone, Debug)]
pub struct InspectFlags {
    /// Output format: json or a template; see --help [default: json]
    #[arg(short, long, value_name = "FORMAT", long_help = flag::HELP)]
    pub format: Option<Format>,
    /// Print in a format for people instead of JSON
    #[arg(long)]
    pub pretty: bool,
}

impl InspectFlags {
    /// Prints the objects in the requested format. `rendered` holds each rendered object for
    /// `--pretty`.
    pub fn print(
        &self,
        objects: Vec<Value>,
        rendered: &[String],
        out: &mut Out,
    ) -> Result<(), Error> {
        flags::apart(
            ("--pretty", self.pretty),
            &[("--format", self.format.is_some())],
        )?;
        if self.pretty {
            return out.bytes(rendered.join("\n").as_bytes());
        }
        match self.format.as_ref().unwrap_or(&Format::Json) {
            Format::Json => out.line(object::pretty(Value::Array(objects))),
            Format::Template(template) => objects
                .iter()
                .try_for_each(|value| out.line(object::rendered(template, value)?)),
            Format::Table | Format::TableOf(_) => Err(Error::Usage(
                "inspect has no table; use --pretty, --format json or a template such as '{{.ID}}'"
                    .to_owned(),
            )),
        }
    }
}
