//! The document that every URL returns, and the navigation around a page.

use maud::{DOCTYPE, Markup, html};
use muster_proto::rights::Rpc;
use muster_types::{access::AccessRole, problem::Incident};

use crate::{location::path, view::View};

const SECTIONS: [(&str, &str); 12] = [
    ("", "Overview"),
    ("stacks", "Stacks"),
    ("services", "Services"),
    ("jobs", "Jobs"),
    ("volumes", "Volumes"),
    ("routes", "Routes"),
    ("resources", "Resources"),
    ("nodes", "Nodes"),
    ("check", "Host loss"),
    ("events", "Events"),
    ("access", "Access"),
    ("audit", "Audit"),
];

pub(crate) fn document(takes_tokens: bool) -> Markup {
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
                link rel="modulepreload" href="/assets/dialog.js";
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
                    @if takes_tokens { (sign_in_form()) }
                }
                dialog aria-labelledby="question" {
                    form {
                        h2 #question {}
                        p #consequence {}
                        label #amount {
                            "Replicas" input type="number" min="0"
                                max=(muster_types::service::REPLICAS_MAX) required;
                        }
                        div #plan aria-live="polite" {}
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

/// The form is part of every page, so there is no return address.
fn sign_in_form() -> Markup {
    html! { form #sign-in method="post" {
        // A password manager stores the token under this name.
        input autocomplete="username" value="token" hidden;
        label {
            "Token"
            input #token type="password" autocomplete="current-password" placeholder="MSA-1-…"
                maxlength="500" required;
        }
        label {
            "Stay signed in for"
            select #hours {
                option value="1" { "1 hour" }
                option value="" selected { "up to 12 hours" }
                option value="168" { "7 days" }
                option value="720" { "30 days" }
            }
        }
        div #rejection .bad role="alert" {}
        button.primary { "Sign in" }
    } }
}

pub(crate) fn around(view: &View<'_>, page: &Markup) -> Markup {
    let current = view.location.segments.first().map_or("", String::as_str);
    let settings = view.access.settings.clone().unwrap_or_default();
    let context = view
        .session
        .context
        .clone()
        .filter(|name| !name.contains("://"));
    let cluster = settings.cluster_name.or(context).or(settings.host);
    let segments = &view.location.segments;
    let incident_count = Incident::group(&view.problems).len();
    html! {
        aside {
            button #skip { "Skip to the content" }
            a.brand href="/" {
                img src="/assets/icon.svg" alt="" width="24" height="24";
                "Muster"
                @if let Some(name) = cluster { span.tag title=(name) { (name) } }
            }
            // Only a narrow screen has this button. A wide one always shows the menu.
            button #opener popovertarget="menu" {
                "Menu" @if incident_count > 0 { span.alarm { (incident_count) } }
            }
            div #menu popover {
                nav aria-label="Sections" {
                    @for (segment, title) in SECTIONS {
                        @if segment != "audit" || view.may(Rpc::ListAudit) {
                            a href=(path(&[segment])) aria-current=[(segment == current).then_some("page")] {
                                (title)
                                @if segment.is_empty() && incident_count > 0 {
                                    span #alarm .alarm { (incident_count) }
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
        }
        main data-key=(path(&segments[..segments.len().min(2)])) data-path=(path(segments)) tabindex="-1" { (page) }
    }
}
