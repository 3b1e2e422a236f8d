//! Tables that are filtered, sorted and paged before they are rendered, so a page stays small in a large cluster.

use std::{borrow::Cow, cmp::Ordering, convert::identity};

use maud::{Markup, html};

use crate::{
    chart::Quantity,
    location::Location,
    parts::{self, Tone},
    view::View,
};

const PAGE_ROWS: usize = 50;

pub(crate) enum Cell<'a> {
    Text(Cow<'a, str>),
    /// A message that may wrap.
    Message(Cow<'a, str>),
    /// A section, and the name of an object in it.
    Link(&'static str, &'a str),
    /// A URL, and its text.
    Url(String, Cow<'a, str>),
    Status((Tone, Cow<'a, str>)),
    Number(Option<f32>, Quantity),
    /// So many of so many.
    Count(u32, u32),
    Share(Option<f32>),
    Ago(Option<u64>),
    Time(Option<u64>),
    /// With the number by which it is sorted.
    Custom(u64, Markup),
}

impl<'a> Cell<'a> {
    pub(crate) fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text(text.into())
    }

    pub(crate) fn status((tone, word): (Tone, impl Into<Cow<'a, str>>)) -> Self {
        Self::Status((tone, word.into()))
    }

    /// The largest number, the newest time and the worst status come first.
    fn key(&self) -> (f64, &str) {
        match self {
            Self::Text(text) | Self::Message(text) | Self::Url(_, text) => (0.0, text),
            Self::Link(_, name) => (0.0, name),
            Self::Status((tone, word)) => (f64::from(*tone as u8), word),
            Self::Number(value, _) | Self::Share(value) => (-f64::from(value.unwrap_or(-1.0)), ""),
            Self::Count(count, _) => (-f64::from(*count), ""),
            Self::Ago(at) | Self::Time(at) => (-(at.unwrap_or(0) as f64), ""),
            Self::Custom(number, _) => (-(*number as f64), ""),
        }
    }

    /// `web.2` comes before `web.10`.
    fn compare(&self, other: &Self) -> Ordering {
        let [(one, first), (other, second)] = [self, other].map(Self::key);
        let [first, second] = [first, second].map(|text| {
            (
                text.trim_end_matches(|last: char| last.is_ascii_digit()),
                text.len(),
                text,
            )
        });
        one.total_cmp(&other).then(first.cmp(&second))
    }

    fn class(&self) -> &'static str {
        match self {
            Self::Number(..) | Self::Count(..) => "number",
            Self::Message(_) => "message",
            Self::Text(_)
            | Self::Link(..)
            | Self::Url(..)
            | Self::Status(_)
            | Self::Share(_)
            | Self::Ago(_)
            | Self::Time(_)
            | Self::Custom(..) => "",
        }
    }

    fn render(&self, view: &View<'_>) -> Markup {
        match self {
            Self::Text(text) => html! { (text) },
            Self::Message(text) => parts::message(text),
            Self::Link(section, name) => parts::link(section, name),
            Self::Url(url, text) => html! { a href=(url) { (text) } },
            Self::Status(state) => parts::status(state.clone()),
            Self::Number(Some(value), quantity) => html! { (quantity.format(*value)) },
            Self::Count(count, of) => html! { (count) "/" (of) },
            Self::Share(Some(share)) => parts::meter(*share),
            Self::Ago(Some(at)) => parts::ago(view, *at),
            Self::Time(Some(at)) => parts::time(*at),
            Self::Custom(_, markup) => markup.clone(),
            Self::Number(None, _) | Self::Share(None) | Self::Ago(None) | Self::Time(None) => {
                html! { span.muted { "–" } }
            }
        }
    }
}

type Row<'a> = Vec<Cell<'a>>;

/// The rows that a URL selects.
struct TablePage<'a> {
    shown: Vec<Row<'a>>,
    page: usize,
    /// Number of rows that match the filter.
    matches: usize,
    sorted: Option<usize>,
}

/// Without a filter or an order, only the items of the page become rows.
fn select<'a, T>(
    location: &Location,
    id: &str,
    columns: &[&str],
    items: Vec<T>,
    row: impl Fn(T) -> Row<'a>,
) -> TablePage<'a> {
    let filter = location.get(id).to_lowercase();
    let order = location.get(&format!("{id}.sort"));
    let sorted = columns
        .iter()
        .position(|column| !column.is_empty() && *column == order.trim_start_matches('-'));
    let page = location.get(&format!("{id}.page")).parse().unwrap_or(1);
    if filter.is_empty() && sorted.is_none() {
        return cut(items, page, row);
    }
    let mut rows: Vec<_> = items.into_iter().map(row).collect();
    for word in filter.split_whitespace() {
        rows.retain(|row| {
            row.iter()
                .any(|cell| cell.key().1.to_lowercase().contains(word))
        });
    }
    match sorted {
        Some(at) if order.starts_with('-') => {
            rows.sort_by(|one, other| other[at].compare(&one[at]))
        }
        Some(at) => rows.sort_by(|one, other| one[at].compare(&other[at])),
        None => {}
    }
    TablePage {
        sorted,
        ..cut(rows, page, identity)
    }
}

fn cut<'a, T>(items: Vec<T>, page: usize, row: impl Fn(T) -> Row<'a>) -> TablePage<'a> {
    let matches = items.len();
    let page = page.min(matches.div_ceil(PAGE_ROWS)).max(1);
    let shown = items
        .into_iter()
        .skip((page - 1) * PAGE_ROWS)
        .take(PAGE_ROWS);
    TablePage {
        shown: shown.map(row).collect(),
        page,
        matches,
        sorted: None,
    }
}

/// Renders a section with a table. Its parameters in the URL begin with its title.
pub(crate) fn table(
    view: &View<'_>,
    title: &str,
    columns: &[&str],
    if_empty: &str,
    rows: Vec<Row<'_>>,
) -> Markup {
    table_of(view, title, columns, if_empty, rows, identity)
}

/// Like [`table`], for many items.
pub(crate) fn table_of<'a, T>(
    view: &View<'_>,
    title: &str,
    columns: &[&str],
    if_empty: &str,
    items: Vec<T>,
    row: impl Fn(T) -> Row<'a>,
) -> Markup {
    if items.is_empty() {
        return parts::section(title, "", parts::empty(if_empty));
    }
    let location = view.location;
    let id = title.rsplit(' ').next().unwrap_or_default().to_lowercase();
    let [sort_key, page_key] = ["sort", "page"].map(|key| format!("{id}.{key}"));
    let order = location.get(&sort_key);
    let is_reversed = order.starts_with('-');
    let TablePage {
        shown,
        page,
        matches,
        sorted,
    } = select(location, &id, columns, items, row);
    let first = (page - 1) * PAGE_ROWS + 1;
    let pages = matches.div_ceil(PAGE_ROWS);
    let tools = html! {
        span.muted { (matches) }
        input type="search" data-parameter=(id) value=(location.get(&id)) placeholder="Filter"
            maxlength="200" aria-label={ "Filter " (id) };
    };
    let Some(sample) = shown.first() else {
        return parts::section(title, tools, parts::empty("Nothing matches this filter."));
    };
    parts::section(
        title,
        tools,
        html! {
            div.card.scroll { table {
                thead { tr { @for (at, column) in columns.iter().enumerate() {
                    @let direction = if is_reversed == sample[at].key().0.is_sign_negative() {
                        "ascending"
                    } else {
                        "descending"
                    };
                    @let next = if order == *column { format!("-{column}") } else { (*column).to_owned() };
                    th.(sample[at].class()) aria-sort=[(sorted == Some(at)).then_some(direction)] {
                        @if !column.is_empty() { a href=(location.with(&sort_key, &next)) { (column) } }
                    }
                } } }
                tbody { @for row in &shown { tr { @for (cell, column) in row.iter().zip(columns) {
                    td.(cell.class()) data-label=(column) { (cell.render(view)) }
                } } } }
            } }
            @if pages > 1 {
                nav.pager aria-label={ "Pages of " (id) } {
                    span.muted { (first) "–" (first + shown.len() - 1) " of " (matches) }
                    @for (label, other) in [("Previous", page - 1), ("Next", page + 1)] {
                        a href=[
                            (1..=pages).contains(&other).then(
                                || location.with(&page_key, &other.to_string())
                            )
                        ] {
                            (label)
                        }
                    }
                }
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_filters_sorts_and_pages() {
        for (query, expected) in [
            ("", (1, 120, 50, Some("web.1"))),
            ("t.page=2", (2, 120, 50, Some("web.51"))),
            ("t.page=9", (3, 120, 20, Some("web.101"))),
            ("t.page=0", (1, 120, 50, Some("web.1"))),
            ("t.page=x&t.sort=Other", (1, 120, 50, Some("web.1"))),
            ("t.sort=Name&t.page=2", (2, 120, 50, Some("web.51"))),
            ("t.sort=-Name&t.page=2", (2, 120, 50, Some("web.70"))),
            ("t=WEB+.11&t.page=2", (1, 11, 11, Some("web.11"))),
            ("t=db", (1, 0, 0, None)),
        ] {
            let location = Location::parse(&format!("/?{query}"));
            let row = |slot| vec![Cell::text(format!("web.{slot}"))];
            let found = select(
                &location,
                "t",
                &["Name"],
                (1..=120).collect::<Vec<_>>(),
                row,
            );
            let first = found.shown.first().map(|row| row[0].key().1);
            assert_eq!(
                (found.page, found.matches, found.shown.len(), first),
                expected,
                "{query}"
            );
        }
    }
}
