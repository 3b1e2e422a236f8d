//! Tables that are filtered, sorted and paged before they are rendered, so a page stays small in a large cluster.

use std::{borrow::Cow, cmp::Ordering};

use maud::{Markup, html};

use crate::{
    chart::Quantity,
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

fn id_of(title: &str) -> String {
    title.rsplit(' ').next().unwrap_or_default().to_lowercase()
}

/// Returns the page that is shown, and the number of pages.
fn page_of(view: &View<'_>, id: &str, rows: usize) -> (usize, usize) {
    let pages = rows.div_ceil(PAGE_ROWS).max(1);
    (
        view.location
            .get(&format!("{id}.page"))
            .parse()
            .unwrap_or(1)
            .clamp(1, pages),
        pages,
    )
}

/// Returns the rows for the table with this title. Those that it will not filter, sort or show stay empty.
pub(crate) fn needed_rows<'a, T: Copy>(
    view: &View<'_>,
    title: &str,
    items: &[T],
    row: impl Fn(T) -> Vec<Cell<'a>>,
) -> Vec<Vec<Cell<'a>>> {
    let id = id_of(title);
    let needs_all =
        !view.location.get(&id).is_empty() || !view.location.get(&format!("{id}.sort")).is_empty();
    let (page, _) = page_of(view, &id, items.len());
    let rows = items.iter().enumerate().map(|(at, item)| {
        if needs_all || at / PAGE_ROWS + 1 == page {
            row(*item)
        } else {
            Vec::new()
        }
    });
    rows.collect()
}

/// Renders a section with a table. Its parameters in the URL begin with its title.
pub(crate) fn table<'a>(
    view: &View<'_>,
    title: &str,
    columns: &[&str],
    if_empty: &str,
    mut rows: Vec<Vec<Cell<'a>>>,
) -> Markup {
    if rows.is_empty() {
        return parts::section(title, "", parts::empty(if_empty));
    }
    let (location, id) = (view.location, id_of(title));
    let [sort_key, page_key] = ["sort", "page"].map(|key| format!("{id}.{key}"));
    for word in location.get(&id).to_lowercase().split_whitespace() {
        rows.retain(|row| {
            row.iter()
                .any(|cell| cell.key().1.to_lowercase().contains(word))
        });
    }
    let order = location.get(&sort_key);
    let (sorted, is_reversed) = (
        columns
            .iter()
            .position(|column| !column.is_empty() && *column == order.trim_start_matches('-')),
        order.starts_with('-'),
    );
    if let Some(at) = sorted {
        rows.sort_by(|one, other| {
            if is_reversed {
                other[at].compare(&one[at])
            } else {
                one[at].compare(&other[at])
            }
        });
    }
    let (page, pages) = page_of(view, &id, rows.len());
    let (first, shown) = (
        (page - 1) * PAGE_ROWS + 1,
        rows.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default(),
    );
    let tools = html! {
        span.muted { (rows.len()) }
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
                tbody { @for row in shown { tr { @for (cell, column) in row.iter().zip(columns) {
                    td.(cell.class()) data-label=(column) { (cell.render(view)) }
                } } } }
            } }
            @if pages > 1 {
                nav.pager aria-label={ "Pages of " (id) } {
                    span.muted { (first) "–" (first + shown.len() - 1) " of " (rows.len()) }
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
