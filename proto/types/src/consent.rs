//! Consent to a change that loses data or protection.
//!
//! Such a change is rejected unless its author accepts the kind of the loss. Consent for one change is `--accept KIND`,
//! or a reply at the terminal. Lasting consent is the label [`ACCEPT_LABEL`] on the object that has the loss.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Label with the kinds that a service or a secret always accepts, separated by commas.
pub const ACCEPT_LABEL: &str = "muster.accept";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    /// A task starts without the data that it had.
    EmptyVolume,
    /// A volume loses its scheduled backups, or keeps fewer.
    FewerBackups,
    /// A stack loses its standby copy, because its settings are left out.
    NoStandby,
    /// A route lets in clients that it kept out.
    OpenRoute,
    /// A host loses the certificate that clients accept, or the means to renew it.
    NoCertificate,
    /// A secret loses the content that `secret update` has given it, or gets content that may have leaked.
    OldSecret,
    /// A variable, a secret or a config loses its value, because the deploying machine lacks it.
    EmptyVariable,
    /// A stack with routes is removed from another machine.
    RemoveSite,
}

impl LossKind {
    pub const ALL: [Self; 8] = [
        Self::EmptyVolume,
        Self::FewerBackups,
        Self::NoStandby,
        Self::OpenRoute,
        Self::NoCertificate,
        Self::OldSecret,
        Self::EmptyVariable,
        Self::RemoveSite,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::EmptyVolume => "empty-volume",
            Self::FewerBackups => "fewer-backups",
            Self::NoStandby => "no-standby",
            Self::OpenRoute => "open-route",
            Self::NoCertificate => "no-certificate",
            Self::OldSecret => "old-secret",
            Self::EmptyVariable => "empty-variable",
            Self::RemoveSite => "remove-site",
        }
    }

    /// Returns whether these labels give lasting consent.
    #[must_use]
    pub fn is_accepted_by(self, labels: &BTreeMap<String, String>) -> bool {
        let list = labels.get(ACCEPT_LABEL);
        list.is_some_and(|list| LossKinds::parse(list).contains(self))
    }
}

impl fmt::Display for LossKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// A set of kinds, as in a flag, a label or the metadata of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LossKinds(pub BTreeSet<LossKind>);

impl LossKinds {
    /// An unknown name accepts nothing, so it is left out.
    #[must_use]
    pub fn parse(list: &str) -> Self {
        let is_listed = |kind: &LossKind| list.split(',').any(|name| name.trim() == kind.name());
        Self(LossKind::ALL.into_iter().filter(is_listed).collect())
    }

    #[must_use]
    pub fn of(losses: &[Loss]) -> Self {
        Self(losses.iter().map(|loss| loss.kind).collect())
    }

    #[must_use]
    pub fn contains(&self, kind: LossKind) -> bool {
        self.0.contains(&kind)
    }
}

impl fmt::Display for LossKinds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(|kind| kind.name()).collect();
        out.write_str(&names.join(","))
    }
}

/// Something that a change would lose, and that has no lasting consent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    pub kind: LossKind,
    /// What happens, and how to avoid it.
    pub description: String,
    /// The object whose label can give lasting consent, such as `service shop_db`.
    pub owner: Option<String>,
}

impl Loss {
    /// Returns a loss for which no label can give consent.
    #[must_use]
    pub fn new(kind: LossKind, description: String) -> Self {
        Self {
            kind,
            description,
            owner: None,
        }
    }

    /// Returns the loss of a service, unless its labels accept it.
    #[must_use]
    pub fn of_service(
        kind: LossKind,
        spec: &crate::service::ServiceSpec,
        description: String,
    ) -> Option<Self> {
        (!kind.is_accepted_by(&spec.labels)).then(|| Self {
            kind,
            description,
            owner: Some(format!("service {}", spec.name)),
        })
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind;
        write!(
            out,
            "{}; to go ahead, add --accept {kind}",
            self.description
        )?;
        match &self.owner {
            Some(owner) => write!(out, ", or give {owner} the label {ACCEPT_LABEL}={kind}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_accepts_exactly_the_kinds_that_it_names() {
        let all = LossKinds(LossKind::ALL.into());
        assert_eq!(LossKinds::parse(&all.to_string()), all);
        let kinds = LossKinds::parse(" open-route, empty,all,");
        assert_eq!(kinds, LossKinds([LossKind::OpenRoute].into()));
    }
}
