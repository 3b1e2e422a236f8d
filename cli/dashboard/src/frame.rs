//! The document that every URL returns, and the navigation around a page.

use maud::{DOCTYPE, Markup, html};
use muster_proto::rights::Rpc;
use muster_types::access::AccessRole;

use crate::{location::path, view::View};

const SECTIONS: [(&str, &str); 8] = [
    ("", "Overview"),
    ("stacks", "Stacks"),
    ("services", "Services"),
    ("nodes", "Nodes"),
    ("volumes", "Volumes"),
    ("routes", "Routes"),
    ("events", "Events"),
    ("audit", "Audit"),
];

pub(crate) fn document() -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Muster" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/style.css";
                script type="module" src="/assets/app.js" {}
                link rel="modulepreload" href="/assets/logs.js";
                link rel="modulepreload" href="/assets/terminal.js";
            }
            body data-state="loading" {
                div #banner role="alert" hidden { strong { "Disconnected. " } span {} }
                div #app {}
                div #cover {
                    img src="/assets/icon.svg" alt="" width="48" height="48";
                    h1 { "Loading…" }
                    p { noscript { "The dashboard needs JavaScript." } }
                }
                dialog aria-labelledby="question" {
                    form {
                        h2 #question {}
                        p #consequence {}
                        label #amount {
                            "Replicas" input type="number" min="0"
                                max=(muster_types::service::REPLICAS_MAX) required;
                        }
                        p.muted { "The same from a shell:" }
                        pre #command {}
                        p #failure .bad role="alert" {}
                        footer { button #cancel type="button" { "Cancel" } button #confirm .primary {} }
                    }
                }
                div #toast role="status" {}
            }
        }
    }
}

pub(crate) fn around(view: &View<'_>, page: &Markup) -> Markup {
    let current = view.location.segments.first().map_or("", String::as_str);
    html! {
        aside {
            button #skip { "Skip to the content" }
            a.brand href="/" {
                img src="/assets/icon.svg" alt="" width="24" height="24";
                "Muster"
                @if let Some(context) =
                    view.session.context.as_ref().filter(|name| !name.contains("://")) {
                    span.tag { (context) }
                }
            }
            nav aria-label="Sections" {
                @for (segment, title) in SECTIONS {
                    @if segment != "audit" || view.may(Rpc::ListAudit) {
                        a href=(path(&[segment])) aria-current=[(segment == current).then_some("page")] {
                            (title)
                            @if segment.is_empty() && !view.problems.is_empty() {
                                span #alarm { (view.problems.len()) }
                            }
                        }
                    }
                }
            }
            footer {
                p {
                    strong { (view.access.caller) }
                    @if let Ok(role) = AccessRole::try_from(view.access.role()) { (role) }
                    @if !view.access.stacks.is_empty() { " of " (view.access.stacks.join(", ")) }
                }
                button #theme .quiet { "Light/dark" }
                button #logout .quiet { "Sign out" }
            }
        }
        main data-key=(path(&view.location.segments)) tabindex="-1" { (page) }
    }
}
