//! Prints a list of objects as a table, as JSON lines or with a template.
//!
//! A cell that words a time, a size, a duration or a share for people also has its value, for scripts. The name of
//! the value is that of the cell's field with the ending `Time`, `Bytes`, `Ms` or `Number`. If a cell has several
//! values, a further word stands before the ending. An unknown value is null.

use std::time::Duration;

use muster_types::time::Timestamp;
use serde_json::{Map, Value};

use super::{
    flag::{self, Format},
    table::lay_out,
    template::Template,
};
use crate::{error::Error, out::Out};

/// Output flags of the commands that list objects.
#[derive(clap::Args, Clone, Debug)]
pub struct ListFlags {
    /// Output format: table, json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
    /// Print only ids
    #[arg(short, long)]
    pub quiet: bool,
}

impl ListFlags {
    /// Returns true for the command's own table. Only there can a command print more than the rows
    /// contain.
    #[must_use]
    pub fn is_default_table(&self) -> bool {
        match self.format {
            Format::Table => !self.quiet,
            Format::TableOf(_) | Format::Json | Format::Template(_) => false,
        }
    }

    pub fn print(&self, list: &List, out: &mut Out) -> Result<(), Error> {
        if self.quiet {
            list.print_ids(out)
        } else {
            list.print(&self.format, out)
        }
    }
}

/// A field of a list's rows and the title of its column.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    pub field: &'static str,
    pub title: &'static str,
    pub shown: ColumnVisibility,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnVisibility {
    InTable,
    /// Available only in templates and JSON.
    OnRequest,
}

impl Column {
    #[must_use]
    pub const fn new(field: &'static str, title: &'static str) -> Self {
        Self {
            field,
            title,
            shown: ColumnVisibility::InTable,
        }
    }

    #[must_use]
    pub const fn on_request(field: &'static str, title: &'static str) -> Self {
        Self {
            field,
            title,
            shown: ColumnVisibility::OnRequest,
        }
    }
}

#[must_use]
pub fn titles(columns: &[Column]) -> Vec<String> {
    columns
        .iter()
        .map(|column| column.title.to_owned())
        .collect()
}

/// Returns the cells of a row that tables show.
#[must_use]
pub fn in_table(columns: &[Column], row: Vec<String>) -> Vec<String> {
    let cells = columns
        .iter()
        .zip(row)
        .filter(|(column, _)| column.shown == ColumnVisibility::InTable);
    cells.map(|(_, cell)| cell).collect()
}

#[derive(Debug)]
pub struct List {
    columns: &'static [Column],
    rows: Vec<Vec<String>>,
    /// Fields that only scripts get, each with a value for each row.
    values: Vec<(String, Vec<Value>)>,
    custom_table: Option<Vec<Vec<String>>>,
}

impl List {
    /// Expects rows with a cell for each column, including the columns on request.
    #[must_use]
    pub fn new(columns: &'static [Column], rows: Vec<Vec<String>>) -> Self {
        Self {
            columns,
            rows,
            values: Vec::new(),
            custom_table: None,
        }
    }

    /// Adds the field `<name>Time` in RFC 3339. Like the next three, it expects one item for each row.
    #[must_use]
    pub fn with_times(self, name: &str, times: impl Iterator<Item = Option<Timestamp>>) -> Self {
        let values = times.map(|time| Value::from(time.map(|time| time.to_string())));
        self.with_values(name, "Time", values)
    }

    /// Like [`List::with_times`], for times as the wire has them.
    #[must_use]
    pub fn with_unix_times(self, name: &str, millis: impl Iterator<Item = Option<u64>>) -> Self {
        self.with_times(
            name,
            millis.map(|millis| millis.map(Timestamp::from_millis)),
        )
    }

    /// Adds the field `<name>Bytes`.
    #[must_use]
    pub fn with_bytes(self, name: &str, sizes: impl Iterator<Item = Option<u64>>) -> Self {
        self.with_values(name, "Bytes", sizes.map(Value::from))
    }

    /// Adds the field `<name>Ms`.
    #[must_use]
    pub fn with_durations(
        self,
        name: &str,
        durations: impl Iterator<Item = Option<Duration>>,
    ) -> Self {
        let values = durations.map(|duration| {
            let millis = duration.and_then(|duration| u64::try_from(duration.as_millis()).ok());
            Value::from(millis)
        });
        self.with_values(name, "Ms", values)
    }

    /// Adds the field `<name>Number`, for a count or a percentage.
    #[must_use]
    pub fn with_numbers<T: Into<Value>>(
        self,
        name: &str,
        numbers: impl Iterator<Item = T>,
    ) -> Self {
        self.with_values(name, "Number", numbers.map(Into::into))
    }

    /// Adds a field whose values are arrays or objects, and that no column has.
    #[must_use]
    pub fn with_structures(mut self, name: &str, values: impl Iterator<Item = Value>) -> Self {
        self.values.push((name.to_owned(), values.collect()));
        self
    }

    fn with_values(
        mut self,
        name: &str,
        ending: &str,
        values: impl Iterator<Item = Value>,
    ) -> Self {
        let values: Vec<Value> = values.collect();
        debug_assert_eq!(values.len(), self.rows.len(), "the values of {name}");
        debug_assert!(
            self.columns
                .iter()
                .any(|column| name.starts_with(column.field)),
            "{name} belongs to no field"
        );
        self.values.push((format!("{name}{ending}"), values));
        self
    }

    /// Returns the last cell of each row.
    pub fn last_cells(&self) -> impl Iterator<Item = &String> {
        self.rows.iter().filter_map(|row| row.last())
    }

    /// Sets a separate table for the default format, titles first, for lists whose fields are too
    /// many or too few for it.
    #[must_use]
    pub fn with_table(self, table: Vec<Vec<String>>) -> Self {
        Self {
            custom_table: Some(table),
            ..self
        }
    }

    pub fn print(&self, format: &Format, out: &mut Out) -> Result<(), Error> {
        let text = self
            .text(format)
            .map_err(|why| Error::Usage(format!("--format: {why}")))?;
        out.bytes(text.as_bytes())
    }

    /// Prints only the first column, which is the id.
    pub fn print_ids(&self, out: &mut Out) -> Result<(), Error> {
        self.rows
            .iter()
            .filter_map(|row| row.first())
            .try_for_each(|id| out.line(id))
    }

    fn text(&self, format: &Format) -> Result<String, String> {
        match format {
            Format::Table => Ok(self.table()),
            Format::TableOf(template) => self.table_of(template),
            Format::Json => Ok(self.objects().map(|object| format!("{object}\n")).collect()),
            Format::Template(template) => {
                self.check(template)?;
                self.objects()
                    .map(|object| template.render(&object).map(|line| line + "\n"))
                    .collect()
            }
        }
    }

    fn table(&self) -> String {
        if let Some(table) = &self.custom_table {
            return lay_out(table);
        }
        let rows = [titles(self.columns)]
            .into_iter()
            .chain(self.rows.iter().cloned());
        lay_out(
            &rows
                .map(|row| in_table(self.columns, row))
                .collect::<Vec<_>>(),
        )
    }

    fn table_of(&self, template: &Template) -> Result<String, String> {
        self.check(template)?;
        let title = |field: &str| {
            let column = self.columns.iter().find(|column| column.field == field);
            column.map_or_else(|| field.to_uppercase(), |column| column.title.to_owned())
        };
        let cells = |line: String| line.split('\t').map(str::to_owned).collect::<Vec<String>>();
        let mut lines = vec![cells(template.header(title))];
        for object in self.objects() {
            lines.push(cells(template.render(&object)?));
        }
        Ok(lay_out(&lines))
    }

    /// Reports an unknown field even if the list is empty.
    fn check(&self, template: &Template) -> Result<(), String> {
        let empty_row = vec![String::new(); self.columns.len()];
        template.render(&self.object(0, &empty_row)).map(drop)
    }

    fn objects(&self) -> impl Iterator<Item = Value> {
        let rows = self.rows.iter().enumerate();
        rows.map(|(index, row)| self.object(index, row))
    }

    fn object(&self, index: usize, row: &[String]) -> Value {
        let mut fields = Map::new();
        for (column, cell) in self.columns.iter().zip(row) {
            fields.insert(column.field.to_owned(), Value::String(cell.clone()));
        }
        for (field, values) in &self.values {
            fields.insert(
                field.clone(),
                values.get(index).cloned().unwrap_or_default(),
            );
        }
        Value::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    const COLUMNS: &[Column] = &[
        Column::new("ID", "ID"),
        Column::new("DesiredState", "DESIRED STATE"),
        Column::on_request("Labels", "LABELS"),
    ];

    fn check(format: &str, expected: Expect) {
        let rows = vec![
            vec!["1".into(), "Running".into(), "a=b".into()],
            vec!["2".into(), "Ready".into(), "".into()],
        ];
        let list = List::new(COLUMNS, rows);
        let shown = format
            .parse::<Format>()
            .and_then(|format| list.text(&format));
        expected.assert_eq(&shown.unwrap_or_else(|why| why));
    }

    #[test]
    fn scripts_get_values_and_tables_do_not() {
        const BACKUPS: &[Column] = &[Column::new("Backup", "BACKUP")];
        let rows = vec![vec!["7 minutes ago".into()], vec!["never".into()]];
        let list = List::new(BACKUPS, rows)
            .with_unix_times("Backup", [Some(1_500), None].into_iter())
            .with_bytes("BackupSize", [Some(2_048), None].into_iter())
            .with_durations("Backup", [Some(Duration::from_secs(2)), None].into_iter())
            .with_numbers("Backup", [3, 0].into_iter());
        let shown = |format: &str| list.text(&format.parse().unwrap()).unwrap();
        expect![[r#"
            {"Backup":"7 minutes ago","BackupTime":"1970-01-01T00:00:01.500Z","BackupSizeBytes":2048,"BackupMs":2000,"BackupNumber":3}
            {"Backup":"never","BackupTime":null,"BackupSizeBytes":null,"BackupMs":null,"BackupNumber":0}
        "#]]
        .assert_eq(&shown("json"));
        assert_eq!(shown("{{.BackupSizeBytes}}"), "2048\n\n");
        assert_eq!(shown("table"), "BACKUP\n7 minutes ago\nnever\n");
    }

    #[test]
    fn each_format() {
        check(
            "table",
            expect![[r#"
                ID        DESIRED STATE
                1         Running
                2         Ready
            "#]],
        );
        check(
            r"table {{.DesiredState}}\t{{.Labels}}",
            expect![[r#"
                DESIRED STATE   LABELS
                Running         a=b
                Ready
            "#]],
        );
        check(
            "json",
            expect![[r#"
                {"ID":"1","DesiredState":"Running","Labels":"a=b"}
                {"ID":"2","DesiredState":"Ready","Labels":""}
            "#]],
        );
        check(
            "{{.ID}}:{{.Labels}}",
            expect![[r#"
            1:a=b
            2:
        "#]],
        );
        check(
            "{{.Id}}",
            expect!["there is no field .Id; the fields are ID, DesiredState, Labels"],
        );
    }
}
