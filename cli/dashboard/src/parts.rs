//! Small pieces that several pages share.

use maud::{Markup, Render, html};
use muster_types::{
    container::ContainerSpec,
    problem::{Problem, SubjectKind},
    show,
    time::Timestamp,
};

use crate::{location::path, view::View};

/// Each colour means one thing, and always comes with a word or a shape. The most urgent is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Bad,
    Busy,
    Good,
    Idle,
}

impl Render for Tone {
    fn render_to(&self, class: &mut String) {
        class.push_str(match self {
            Self::Bad => "bad",
            Self::Busy => "busy",
            Self::Good => "good",
            Self::Idle => "idle",
        });
    }
}

pub(crate) fn status((tone, word): (Tone, impl Render)) -> Markup {
    html! { span.status.(tone) { (word) } }
}

pub(crate) fn link(section: &str, name: &str) -> Markup {
    html! { @if !name.is_empty() { a href=(path(&[section, name])) { (name) } } }
}

/// Shows a message of the command line, with its commands as code.
pub(crate) fn message(text: &str) -> Markup {
    html! { @for (at, part) in text.split('`').enumerate() { @if at % 2 == 0 { (part) } @else { code { (part) } } } }
}

/// Capitalizes a message, unless it begins with the name of a task.
pub(crate) fn sentence(text: &str) -> Markup {
    let mut text = text.to_owned();
    let is_word = text
        .split(' ')
        .next()
        .is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()));
    if let Some(first) = text.get_mut(..1).filter(|_| is_word) {
        first.make_ascii_uppercase();
    }
    message(&text)
}

/// The script shows it in the browser's time zone.
pub(crate) fn time(millis: u64) -> Markup {
    html! { time datetime=(Timestamp::from_millis(millis)) {} }
}

pub(crate) fn ago(view: &View<'_>, millis: u64) -> Markup {
    let at = Timestamp::from_millis(millis);
    let age = view.now.since(at);
    html! {
        span.age title=(at) {
            @if age.as_secs() < 60 { "just now" } @else { (show::age(age).to_lowercase()) " ago" }
        }
    }
}

pub(crate) fn header(
    title: &str,
    state: Option<(Tone, &str)>,
    subtitle: impl Render,
    actions: impl Render,
) -> Markup {
    html! { header.page {
        div { h1 { (title) } @if let Some(state) = state { (status(state)) } p.muted { (subtitle) } }
        div.actions { (actions) }
    } }
}

pub(crate) fn section(title: &str, tools: impl Render, body: impl Render) -> Markup {
    html! { section data-key=(title) { header { h2 { (title) } (tools) } (body) } }
}

/// Links to the pages of one object. The first has no segment of its own.
pub(crate) fn tabs(view: &View<'_>, titles: &[&str]) -> Markup {
    let (object, current) = view.location.segments.split_at(2);
    html! { nav.tabs aria-label="Views" { @for (at, title) in titles.iter().enumerate() {
        @let own: Vec<_> = (at > 0).then(|| title.to_lowercase()).into_iter().collect();
        a href=(path(&[object, &own].concat())) aria-current=[(own == current).then_some("page")] { (title) }
    } } }
}

pub(crate) fn facts(rows: &[(&str, Markup)]) -> Markup {
    html! { dl.card { @for (name, value) in rows { @if !value.0.is_empty() { dt { (name) } dd { (value) } } } } }
}

pub(crate) fn lines(items: impl IntoIterator<Item = impl std::fmt::Display>) -> Markup {
    html! { @for item in items { div.mono { (item) } } }
}

pub(crate) fn empty(text: &str) -> Markup {
    html! { p.empty { (message(text)) } }
}

/// Draws a share from 0 to 1.
pub(crate) fn meter(share: f32) -> Markup {
    let percent = (share * 100.0).round().clamp(0.0, 100.0);
    html! { span.meter {
        svg.bad[percent >= 90.0] aria-hidden="true" { rect width={ (percent) "%" } height="100%" {} }
        span { (percent) "%" }
    } }
}

pub(crate) fn command_of(container: &ContainerSpec) -> String {
    container
        .entrypoint
        .iter()
        .chain(&container.args)
        .map(|word| show::shell_word(word))
        .collect::<Vec<_>>()
        .join(" ")
}

pub(crate) fn is_about(kind: SubjectKind, name: &str) -> impl Fn(&Problem) -> bool {
    move |problem| problem.subject.kind == kind && problem.subject.name == name
}
