//! The addresses at which clients reach services: routes and published ports.

use maud::{Markup, html};
use muster_proto::v1;
use muster_types::{
    endpoint::PortConfig,
    problem::{Problem, SiteState},
    show,
};

use crate::view::{Loaded, ON_CHANGE, ON_CHANGE_OF_LISTS, View};

const HTTP_PORT: u32 = 80;
const HTTPS_PORT: u32 = 443;

#[derive(Clone, Copy, Debug)]
pub(super) enum Address<'a> {
    Route(&'a v1::RouteInfo),
    /// All published ports of a service.
    Ports(&'a v1::ServiceOverview),
}

pub(super) fn load_routes(view: &View<'_>) -> Loaded<Vec<v1::RouteInfo>> {
    view.load(
        v1::ListRoutesRequest::default(),
        ON_CHANGE_OF_LISTS,
        |daemon, request| async move {
            let response = daemon.routes().list_routes(request).await?;
            Ok(response.into_inner().routes)
        },
    )
}

/// Returns the name by which problems know the route.
pub(super) fn site_of(route: &v1::RouteInfo) -> String {
    let host = if route.host.is_empty() {
        "*"
    } else {
        &route.host
    };
    format!("{host}{}", route.path)
}

/// Returns `None` if the route is a pattern, or while the ports of the routes are unknown.
pub(super) fn url(view: &View<'_>, route: &v1::RouteInfo) -> Option<String> {
    let settings = view.load((), ON_CHANGE.end..ON_CHANGE.end, |daemon, ()| async move {
        daemon.routing_settings().await
    });
    url_with(route, settings.get()?)
}

fn url_with(route: &v1::RouteInfo, settings: &v1::RoutingSettings) -> Option<String> {
    let host = &route.host;
    let path = &route.path;
    let is_plain = !host.is_empty()
        && !host.contains(['*', ':'])
        && (path.is_empty() || path.starts_with('/'));
    if !is_plain {
        return None;
    }
    let (scheme, port, usual_port) = if route.certificate.is_some() {
        ("https", settings.https_port(), HTTPS_PORT)
    } else {
        ("http", settings.http_port(), HTTP_PORT)
    };
    if port == usual_port {
        Some(format!("{scheme}://{host}{path}"))
    } else {
        Some(format!("{scheme}://{host}:{port}{path}"))
    }
}

impl<'a> Address<'a> {
    pub(super) fn service(self) -> &'a str {
        match self {
            Self::Route(route) => &route.service,
            Self::Ports(service) => &service.name,
        }
    }

    pub(super) fn state(self, problems: &[Problem]) -> SiteState {
        match self {
            Self::Route(route) => SiteState::of(&site_of(route), problems),
            Self::Ports(service) => SiteState::of(&service.name, problems),
        }
    }

    pub(super) fn suffers_from(self, problem: &Problem) -> bool {
        self.state(std::slice::from_ref(problem)) != SiteState::Serving
    }

    pub(super) fn render(self, view: &View<'_>) -> Markup {
        match self {
            Self::Route(route) => match url(view, route) {
                Some(url) => {
                    html! { a href=(url) target="_blank" rel="noreferrer" { (site_of(route)) } }
                }
                None => html! { (site_of(route)) },
            },
            Self::Ports(service) => {
                let ports: Vec<PortConfig> = service
                    .ports
                    .iter()
                    .filter_map(|port| PortConfig::try_from(port.clone()).ok())
                    .collect();
                html! { (show::ports(&ports)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_a_link_unless_it_is_a_pattern() {
        let settings = v1::RoutingSettings {
            http_port: Some(8080),
            https_port: Some(443),
            ..v1::RoutingSettings::default()
        };
        for (host, path, has_tls, expected) in [
            ("shop.test", "/api", true, Some("https://shop.test/api")),
            ("shop.test", "", false, Some("http://shop.test:8080")),
            ("*.shop.test", "", true, None),
            ("", "/api", false, None),
            ("shop.test", "@other.test", true, None),
        ] {
            let route = v1::RouteInfo {
                host: host.to_owned(),
                path: path.to_owned(),
                certificate: has_tls.then(v1::CertificateInfo::default),
                ..v1::RouteInfo::default()
            };
            assert_eq!(url_with(&route, &settings).as_deref(), expected);
        }
    }
}
