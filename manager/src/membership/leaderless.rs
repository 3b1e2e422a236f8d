//! The response to a request while no manager leads: which managers do not respond, and what to do.

use std::{fmt, sync::Arc};

use tokio::{sync::Mutex, time::Instant};

/// No manager leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderlessReport {
    /// Number of voting managers, this one included.
    pub(crate) managers: usize,
    /// Managers that do not respond, with their addresses.
    pub(crate) silent: Vec<String>,
    /// The address of one of them that shows a certificate of an unknown CA.
    pub(crate) foreign: Option<String>,
    /// The address of one whose certificate is outside of its time, by this host's clock.
    pub(crate) out_of_date: Option<String>,
}

/// The last check, and its time.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastCheck(pub(crate) Arc<Mutex<Option<(Instant, LeaderlessReport)>>>);

impl LeaderlessReport {
    /// Returns whether enough managers respond to elect a leader.
    pub(crate) fn has_quorum(&self) -> bool {
        self.managers > 0 && !self.is_quorum_lost()
    }

    fn is_quorum_lost(&self) -> bool {
        self.managers > 0 && self.managers.saturating_sub(self.silent.len()) <= self.managers / 2
    }
}

impl fmt::Display for LeaderlessReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            managers,
            silent,
            foreign,
            out_of_date,
        } = self;
        if *managers == 0 {
            return write!(
                out,
                "this manager has not reached the others yet, so it cannot respond; check that \
                 their hosts reach this one, or use another manager"
            );
        }
        write!(
            out,
            "the managers have no leader, so nothing can be read or changed"
        )?;
        if !self.is_quorum_lost() {
            return write!(
                out,
                "; most of them respond, so repeat the command in a moment"
            );
        }
        if let Some(address) = out_of_date {
            return write!(
                out,
                ": the manager at {address} runs, but its clock or this host's is wrong, so its certificate seems \
                 invalid; compare `date` on both hosts and correct the wrong one"
            );
        }
        if let Some(address) = foreign {
            return write!(
                out,
                ": the node at {address} has another CA, so this manager was probably removed; if `muster info` \
                 there shows the same cluster, run `muster leave --force` here, and otherwise see \"Lose quorum\" \
                 in the runbook"
            );
        }
        let (verb, them) = if silent.len() == 1 {
            ("does", "it is")
        } else {
            ("do", "they are")
        };
        write!(
            out,
            ": {} of {managers} {verb} not respond ({}); start their daemons again, or, if {them} \
             lost for good, run `muster recover` on a manager that still runs, which gives up the \
             changes that only the lost ones had",
            silent.len(),
            silent.join(", "),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(managers: usize, silent: &[&str]) -> String {
        LeaderlessReport {
            managers,
            foreign: None,
            out_of_date: None,
            silent: silent.iter().map(|name| (*name).to_owned()).collect(),
        }
        .to_string()
    }

    #[test]
    fn a_lost_quorum_names_the_managers_that_are_missed_and_the_way_out() {
        let lost = said(3, &["host2 at 10.0.0.2:7377", "host3 at 10.0.0.3:7377"]);
        expect_test::expect![
            "the managers have no leader, so nothing can be read or changed: 2 of 3 do not \
             respond (host2 at 10.0.0.2:7377, host3 at 10.0.0.3:7377); start their daemons again, \
             or, if they are lost for good, run `muster recover` on a manager that still runs, \
             which gives up the changes that only the lost ones had"
        ]
        .assert_eq(&lost);
        let one = said(2, &["host2 at 10.0.0.2:7377"]);
        assert!(
            one.contains("1 of 2 does not respond") && one.contains("`muster recover`"),
            "{one}"
        );
        let new = said(0, &[]);
        assert!(
            new.contains("has not reached the others") && !new.contains("recover"),
            "{new}"
        );
    }

    #[test]
    fn a_wrong_clock_is_no_reason_to_recover() {
        let report = LeaderlessReport {
            managers: 3,
            silent: vec!["host2".to_owned(), "host3".to_owned()],
            foreign: None,
            out_of_date: Some("10.0.0.2:7377".to_owned()),
        };
        let message = report.to_string();
        assert!(
            message.contains("clock") && !message.contains("recover"),
            "{message}"
        );
    }

    #[test]
    fn a_majority_that_responds_needs_a_moment() {
        for report in [
            said(3, &[]),
            said(3, &["host3 at 10.0.0.3:7377"]),
            said(1, &[]),
        ] {
            assert!(
                report.ends_with("repeat the command in a moment") && !report.contains("recover"),
                "{report}"
            );
        }
    }
}
