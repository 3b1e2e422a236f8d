//! Who may do what: tokens, sessions, grants and webhooks.

use maud::{Markup, html};
use muster_cli::commands::token::stacks;
use muster_proto::{rights::Rpc, v1};
use muster_types::{
    access::{AccessRole, EVERY_STACK, Grant, WebhookFormat},
    problem::ProblemCause,
};

use super::incidents;
use crate::{
    parts::{self, Tone},
    table::{Cell, table},
    view::{ON_CHANGE, View},
};

const ROLES: [(&str, &str); 4] = [
    (
        "viewer",
        "sees services, tasks, events and logs, but no values of variables or configs",
    ),
    (
        "operator",
        "also scales, restarts, pauses, promotes, rolls back and starts backups",
    ),
    (
        "deployer",
        "also changes specs and secrets, and runs commands in containers",
    ),
    (
        "admin",
        "does everything, as does each local user who can open a manager's socket",
    ),
];

pub(super) fn list(view: &View<'_>) -> Markup {
    let settings = view.access.settings.clone().unwrap_or_default();
    let role = AccessRole::try_from(view.access.role())
        .map(|role| role.to_string())
        .unwrap_or_default();
    let own = parts::facts(&[
        ("You", html! { (view.access.caller) ", " (role) }),
        ("Your stacks", html! { (stacks(&view.access.stacks)) }),
        (
            "Your access ends",
            view.access.expires_at.map(parts::time).unwrap_or_default(),
        ),
        (
            "Allowed addresses",
            parts::lines(settings.allowed.as_deref().unwrap_or("all").split(',')),
        ),
    ]);
    html! {
        (parts::header("Access", None, "Who may do what", ""))
        (incidents::cards(view, |problem| {
            matches!(problem.cause, ProblemCause::TokenExpires { .. } | ProblemCause::WebhookFailed { .. })
        }))
        (own)
        @if view.may(Rpc::ListTokens) { (tokens(view)) }
        (grants(view))
        @if view.may(Rpc::ListWebhooks) { (webhooks(view)) }
        (parts::section("Roles", "", parts::facts(&ROLES.map(|(role, rights)| (role, html! { (rights) })))))
    }
}

fn tokens(view: &View<'_>) -> Markup {
    let tokens = view.load(
        v1::ListTokensRequest {},
        ON_CHANGE,
        |daemon, request| async move {
            let mut tokens = daemon
                .access()
                .list_tokens(request)
                .await?
                .into_inner()
                .tokens;
            tokens.sort_by_cached_key(|token| (token.name.clone(), token.created_at));
            Ok(tokens)
        },
    );
    tokens.show(|tokens| {
        let rows = tokens.iter().map(|token| {
            vec![
                Cell::text(&token.name),
                Cell::text(if token.is_session { "session" } else { "token" }),
                Cell::text(
                    AccessRole::try_from(token.role())
                        .map(|role| role.to_string())
                        .unwrap_or_default(),
                ),
                Cell::text(stacks(&token.stacks)),
                Cell::text(token.created_by()),
                Cell::Ago(token.used_at),
                match token.expires_at {
                    None => Cell::text("never"),
                    Some(end) if end <= view.now.millis() => Cell::status((Tone::Idle, "expired")),
                    end => Cell::Time(end),
                },
            ]
        });
        let columns = [
            "Name",
            "Kind",
            "Role",
            "Stacks",
            "Created by",
            "Last used",
            "Expires",
        ];
        table(
            view,
            "Tokens",
            &columns,
            "No tokens yet. `muster token create` makes one.",
            rows.collect(),
        )
    })
}

fn grants(view: &View<'_>) -> Markup {
    let grants = view.load(
        view.access.stacks.clone(),
        ON_CHANGE.end..ON_CHANGE.end,
        |daemon, mut stacks| async move {
            stacks.extend(stacks.is_empty().then(String::new));
            let mut all = Vec::new();
            for name in stacks {
                let listed = daemon
                    .access()
                    .list_grants(v1::AccessObjectName { name })
                    .await?
                    .into_inner()
                    .grants;
                all.extend(
                    listed
                        .into_iter()
                        .filter_map(|one| Some((one.stack.clone(), Grant::try_from(one).ok()?))),
                );
            }
            Ok(all)
        },
    );
    grants.show(|grants| {
        let deployed: std::collections::BTreeSet<_> = view
            .cluster
            .services
            .iter()
            .map(|one| one.stack())
            .collect();
        let rows = grants.iter().map(|(stack, grant)| {
            vec![
                match stack.as_str() {
                    EVERY_STACK => Cell::text("every stack"),
                    name if deployed.contains(name) => Cell::Link("stacks", name),
                    name => Cell::text(format!("{name} (not deployed)")),
                },
                Cell::text(grant.kind.to_string()),
                Cell::text(&grant.value),
                if grant.equals_root() {
                    Cell::status((Tone::Bad, "equals root"))
                } else {
                    Cell::text("")
                },
            ]
        });
        let if_empty = "No stack has grants of its own. `muster stack allow` gives them.";
        table(
            view,
            "Grants",
            &["Stack", "Kind", "Value", "Risk"],
            if_empty,
            rows.collect(),
        )
    })
}

fn webhooks(view: &View<'_>) -> Markup {
    let webhooks = view.load(
        v1::ListWebhooksRequest {},
        ON_CHANGE,
        |daemon, request| async move {
            Ok(daemon
                .access()
                .list_webhooks(request)
                .await?
                .into_inner()
                .webhooks)
        },
    );
    webhooks.show(|webhooks| {
        let rows = webhooks.iter().map(|one| {
            vec![
                Cell::text(&one.name),
                Cell::status(match (one.failure.is_empty(), one.muted_until) {
                    (false, _) => (Tone::Bad, "failing"),
                    (true, Some(_)) => (Tone::Idle, "muted"),
                    (true, None) => (Tone::Good, "active"),
                }),
                Cell::text(
                    WebhookFormat::try_from(one.format())
                        .map(|format| format.to_string())
                        .unwrap_or_default(),
                ),
                Cell::text(stacks(&one.stacks)),
                Cell::Time(one.muted_until),
            ]
        });
        let if_empty = "Nobody is notified of problems. `muster notify add` changes that.";
        table(
            view,
            "Webhooks",
            &["Name", "Status", "Format", "Stacks", "Muted until"],
            if_empty,
            rows.collect(),
        )
    })
}
