//! Traefik's rules, such as ``Host(`a.example`) && PathPrefix(`/api`)``, as a list of alternatives.

use muster_types::parse::{self, QuotedInput};

/// Limits for one rule. `&&` multiplies alternatives.
const ALTERNATIVES_MAX: usize = 256;
const DEPTH_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 255;

/// An empty field matches every request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestMatcher {
    pub(super) host: String,
    pub(super) path: String,
    pub(super) is_exact: bool,
}

impl RequestMatcher {
    fn and(&self, other: &Self) -> Option<Self> {
        let is_wider = (self.path.len(), self.is_exact) < (other.path.len(), other.is_exact);
        let wide = if is_wider { self } else { other };
        let narrow = if is_wider { other } else { self };
        let paths_meet =
            narrow.path.starts_with(&wide.path) && (!wide.is_exact || wide.path == narrow.path);
        let hosts_meet = self.host.is_empty() || other.host.is_empty() || self.host == other.host;
        (paths_meet && hosts_meet).then(|| Self {
            host: (&self.host).max(&other.host).clone(),
            ..narrow.clone()
        })
    }
}

/// Also returns why the rule cannot be served. An unknown condition then counts as true, so no wider route gets the
/// requests. An alternative of which nothing is known is left out, because it would close every route.
pub(super) fn parse(text: &str) -> (Vec<RequestMatcher>, Option<String>) {
    let mut parser = RuleParser {
        rest: text,
        unknown: None,
    };
    let Some(mut matchers) = parser
        .any(0)
        .filter(|all| !all.is_empty() && parser.rest.trim().is_empty())
    else {
        return (
            Vec::new(),
            Some(format!(
                "the rule {} is invalid, too complex, or matches nothing",
                QuotedInput(text)
            )),
        );
    };
    matchers.retain(|matcher| {
        parser.unknown.is_none() || !matcher.host.is_empty() || matcher.path.len() > 1
    });
    (
        matchers,
        parser
            .unknown
            .map(|name| format!("muster does not support {} in a rule", QuotedInput(name))),
    )
}

struct RuleParser<'a> {
    rest: &'a str,
    unknown: Option<&'a str>,
}

impl<'a> RuleParser<'a> {
    fn take(&mut self, token: &str) -> Option<()> {
        self.rest = self.rest.trim_start().strip_prefix(token)?;
        Some(())
    }

    fn until(&mut self, token: &str) -> Option<&'a str> {
        let before;
        (before, self.rest) = self.rest.split_once(token)?;
        Some(before)
    }

    fn any(&mut self, depth: usize) -> Option<Vec<RequestMatcher>> {
        let mut any = self.all(depth)?;
        while self.take("||").is_some() {
            any.extend(self.all(depth)?);
        }
        (any.len() <= ALTERNATIVES_MAX).then_some(any)
    }

    fn all(&mut self, depth: usize) -> Option<Vec<RequestMatcher>> {
        let mut all = self.condition(depth)?;
        while self.take("&&").is_some() {
            let next = self
                .condition(depth)
                .filter(|next| next.len() * all.len() <= ALTERNATIVES_MAX)?;
            all = all
                .iter()
                .flat_map(|one| next.iter().filter_map(|other| one.and(other)))
                .collect();
        }
        Some(all)
    }

    fn condition(&mut self, depth: usize) -> Option<Vec<RequestMatcher>> {
        if depth > DEPTH_MAX {
            return None;
        }
        if self.take("!").is_some() {
            self.unknown = Some("!");
            return self
                .condition(depth + 1)
                .map(|_| vec![RequestMatcher::default()]);
        }
        if self.take("(").is_some() {
            return self.any(depth + 1).filter(|_| self.take(")").is_some());
        }
        let name = self.until("(")?.trim();
        let mut matchers = Vec::new();
        while matchers.is_empty() || self.take(",").is_some() {
            let quote = ["`", "\""]
                .into_iter()
                .find(|quote| self.take(quote).is_some())?;
            let value = self.until(quote)?;
            let mut matcher = RequestMatcher::default();
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"{%;\\".contains(&byte);
            match (name.to_ascii_lowercase().as_str(), parse::route_host(value)) {
                ("host", Ok(host)) => matcher.host = host,
                (kind @ ("path" | "pathprefix"), _)
                    if value.starts_with('/')
                        && value.len() <= PATH_BYTES_MAX
                        && value.bytes().all(is_plain) =>
                {
                    matcher.path = value.to_owned();
                    matcher.is_exact = kind == "path";
                }
                ("host" | "path" | "pathprefix", _) => self.unknown = Some(value),
                (_, _) => self.unknown = Some(name),
            }
            matchers.push(matcher);
        }
        self.take(")").map(|()| matchers)
    }
}
