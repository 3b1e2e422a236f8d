//! The routes and their certificates.

use maud::{Markup, html};
use muster_cli::commands::cert;
use muster_proto::v1;
use muster_types::problem::SiteState;

use super::addresses::{self, Address};
use crate::{
    chart::Quantity,
    parts::{self, Tone},
    table::{Cell, table},
    view::{ON_CHANGE, View},
};

fn certificate_state<'a>(view: &View<'_>, certificate: &v1::CertificateInfo) -> Cell<'a> {
    let tone = match (&certificate.problem, certificate.expires_at) {
        (None, Some(end)) if end > view.now.millis() => Tone::Good,
        (None, None) => Tone::Busy,
        _ => Tone::Bad,
    };
    Cell::status((tone, cert::status(certificate, view.now)))
}

fn name<'a>(view: &View<'_>, route: &v1::RouteInfo) -> Cell<'a> {
    let name = addresses::site_of(route);
    match addresses::url(view, route) {
        Some(url) => Cell::Url(url, name.into()),
        None => Cell::text(name),
    }
}

pub(super) fn list(view: &View<'_>) -> Markup {
    let routes = addresses::load_routes(view);
    let routes = routes.show(|routes| {
        // The access host has a second route for RPCs.
        let host = view
            .access
            .settings
            .as_ref()
            .and_then(|settings| settings.host.as_ref());
        let shown = routes
            .iter()
            .filter(|route| Some(&route.host) != host || route.path.len() <= 1);
        let rows = shown.map(|route| {
            let site_state = Address::Route(route).state(&view.problems);
            let state = match (&route.problem, route.ready_tasks) {
                (Some(_), _) => (Tone::Bad, "closed".to_owned()),
                _ if !route.redirect.is_empty() => (Tone::Good, "redirect".to_owned()),
                (None, 0) => (Tone::Bad, "no tasks".to_owned()),
                _ if site_state != SiteState::Serving => {
                    (Tone::Bad, site_state.as_str().to_owned())
                }
                (None, count) => (Tone::Good, format!("{count} ready")),
            };
            let has_page = view
                .cluster
                .services
                .binary_search_by_key(&&route.service, |service| &service.name)
                .is_ok();
            let [requests, errors] = [route.requests, route.errors]
                .map(|count| Cell::Number(Some(count as f32), Quantity::Whole));
            vec![
                name(view, route),
                Cell::status(state),
                if has_page {
                    Cell::Link("services", &route.service)
                } else {
                    Cell::text(&route.service)
                },
                route
                    .certificate
                    .as_ref()
                    .map_or(Cell::text("none"), |one| certificate_state(view, one)),
                requests,
                errors,
                Cell::Message(
                    cert::explain(route.problem.as_ref().or(route.refusal.as_ref())).into(),
                ),
            ]
        });
        let if_empty =
            "No routes yet. Add one with `muster service update --route-add HOST:PORT SERVICE`, or with \
             x-muster.routes in the Compose file.";
        table(
            view,
            "All routes",
            &[
                "Route",
                "Status",
                "Service",
                "Certificate",
                "Requests",
                "Errors",
                "Reason",
            ],
            if_empty,
            rows.collect(),
        )
    });
    html! { (parts::header("Routes", None, "Host names that every node serves", "")) (routes) (certificates(view)) }
}

fn certificates(view: &View<'_>) -> Markup {
    let certificates = view.load(
        v1::ListCertificatesRequest {},
        ON_CHANGE,
        |daemon, request| async move {
            Ok(daemon
                .routes()
                .list_certificates(request)
                .await?
                .into_inner()
                .certificates)
        },
    );
    certificates.show(|certificates| {
        let rows = certificates.iter().map(|one| {
            vec![
                Cell::text(one.names.join(", ")),
                certificate_state(view, one),
                Cell::text(cert::issuer(one)),
                Cell::Time(one.expires_at),
                Cell::Time(one.next_attempt_at.map(|at| at.max(view.now.millis()))),
                Cell::Message(cert::explain(one.problem.as_ref()).into()),
            ]
        });
        table(
            view,
            "Certificates",
            &["Names", "Status", "Issuer", "Expires", "Renewal", "Reason"],
            "Each route gets a certificate by itself.",
            rows.collect(),
        )
    })
}
