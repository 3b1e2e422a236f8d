//! The state of a site as its clients see it. It follows from the problems, so it never contradicts them.
//!
//! A site is a route, or a service with published ports and no route. It has the name of that route or service.

use super::{Problem, ProblemCause};

/// The states are ordered from good to bad, so an application has the greatest state of its sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteState {
    Serving,
    /// It depends on a service that is offline.
    Impaired,
    /// Most of its responses are errors.
    Failing,
    /// No task takes its requests.
    Offline,
}

impl SiteState {
    #[must_use]
    pub fn of<'a>(site: &str, problems: impl IntoIterator<Item = &'a Problem>) -> Self {
        let states = problems.into_iter().map(|problem| problem.effect_on(site));
        states.max().unwrap_or(Self::Serving)
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Impaired => "impaired",
            Self::Failing => "failing",
            Self::Offline => "offline",
        }
    }
}

impl Problem {
    /// Returns the state that the site would have if this were the only problem.
    #[must_use]
    pub fn effect_on(&self, site: &str) -> SiteState {
        if self.offline.iter().any(|name| name == site) {
            SiteState::Offline
        } else if matches!(&self.cause, ProblemCause::RouteFailing { route, .. } if route == site) {
            SiteState::Failing
        } else if self.impaired.iter().any(|name| name == site) {
            SiteState::Impaired
        } else {
            SiteState::Serving
        }
    }
}
