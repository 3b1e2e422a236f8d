//! `muster cluster check`.

use std::collections::BTreeSet;

use muster_proto::v1::{self, loss_effect::Outcome};
use muster_types::{parse, placement::NodeField, show, time::Timestamp};
use serde_json::{Value, json};

use crate::{
    commands::stack::relocate, connect::Daemon, context::Context, error::Error,
    format::text::one_line,
};

/// Show what the loss of each node would do
///
/// Runs the scheduler on a copy of the cluster without that node, and changes nothing. Says what the
/// visitors of each site would see. Lists the services that stop, run with fewer replicas or restart
/// elsewhere, the age of each volume's backup, and the step that closes each gap. For a stack with a
/// standby copy, it shows how long the failover takes and how much it loses. It also names the move
/// that brings a scattered stack together.
///
/// Exits with 1 if a loss would stop a service, overload a node or take the managers' quorum, or if
/// the result is unknown. The stop of a service with may_stop is listed as accepted, and exits with 0.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster check
  muster cluster check --by node.labels.zone
  muster cluster check --format json")]
pub struct Args {
    /// Take away all nodes with the same value at once
    #[arg(long, value_name = "FIELD", value_parser = parse::node_field)]
    pub by: Option<NodeField>,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: CheckFormat,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum CheckFormat {
    Table,
    Json,
}

/// Maximum number of names in a line for people.
const NAMES_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossVerdict {
    Survives,
    /// Something stops, and the user has accepted that with `may_stop`.
    Accepted,
    Unknown,
    Fails,
}

impl LossVerdict {
    #[must_use]
    pub fn of(loss: &v1::HostLoss) -> Self {
        let of_effects = loss.effects.iter().map(Self::of_effect);
        let of_sites = loss.sites.iter().map(Self::of_site);
        of_effects.chain(of_sites).max().unwrap_or(Self::Survives)
    }

    fn of_effect(effect: &v1::LossEffect) -> Self {
        Self::of_outcome(effect.outcome(), effect.may_stop)
    }

    #[must_use]
    pub fn of_site(site: &v1::SiteLoss) -> Self {
        Self::of_outcome(site.outcome(), site.may_stop)
    }

    fn of_outcome(outcome: Outcome, may_stop: bool) -> Self {
        match outcome {
            Outcome::Continues
            | Outcome::Restarts
            | Outcome::Fewer
            | Outcome::DataUnavailable
            | Outcome::Impaired => Self::Survives,
            Outcome::Stops | Outcome::Overloads | Outcome::Unknown | Outcome::Unspecified
                if may_stop =>
            {
                Self::Accepted
            }
            Outcome::Stops | Outcome::Overloads => Self::Fails,
            Outcome::Unknown | Outcome::Unspecified => Self::Unknown,
        }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Survives => "survives",
            Self::Accepted => "accepted",
            Self::Unknown => "unknown",
            Self::Fails => "fails",
        }
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let by = args.by.as_ref().map(ToString::to_string);
    let request = v1::CheckClusterRequest {
        by: by.clone().unwrap_or_default(),
        is_quick: false,
    };
    let daemon = context.connect().await?;
    let losses = query(&daemon, request).await?;
    let advice = relocate::advice(&daemon).await?;
    let lines: Vec<String> = match args.format {
        CheckFormat::Json => {
            for line in advice {
                context.out.note(line);
            }
            losses.iter().map(|loss| object(loss).to_string()).collect()
        }
        CheckFormat::Table => {
            let lines = [advice, lines(&losses, by.as_deref().unwrap_or("node"))].concat();
            lines
                .iter()
                .map(|line| context.out.addressed(line))
                .collect()
        }
    };
    lines
        .into_iter()
        .try_for_each(|line| context.out.line(line))?;
    context.out.flush()?;
    if passes(&losses) {
        Ok(())
    } else {
        Err(Error::AlreadyReported)
    }
}

/// Returns the line for `muster status`.
pub(crate) async fn status_line(daemon: &Daemon) -> String {
    let request = v1::CheckClusterRequest {
        by: String::new(),
        is_quick: true,
    };
    let result = match query(daemon, request).await {
        Ok(losses) if passes(&losses) => return summary(&losses, "node"),
        Ok(losses) => summary(&losses, "node"),
        Err(_) => "it is unknown what the loss of a node would do".to_owned(),
    };
    format!("{result}; see `muster cluster check`")
}

async fn query(
    daemon: &Daemon,
    request: v1::CheckClusterRequest,
) -> Result<Vec<v1::HostLoss>, Error> {
    let response = daemon.control().check_cluster(request).await?;
    Ok(response.into_inner().losses)
}

fn passes(losses: &[v1::HostLoss]) -> bool {
    let worst = losses.iter().map(LossVerdict::of).max();
    worst.is_some_and(|worst| worst <= LossVerdict::Accepted)
}

/// Returns the verdict on all losses. If it is bad, it begins with what the visitors of a site would see.
#[must_use]
pub fn summary(losses: &[v1::HostLoss], unit: &str) -> String {
    let Some(verdict) = losses.iter().map(LossVerdict::of).max() else {
        return "no node is up".to_owned();
    };
    let mut worst: Vec<&v1::HostLoss> = losses
        .iter()
        .filter(|loss| LossVerdict::of(loss) == verdict)
        .collect();
    let example = worst
        .iter()
        .enumerate()
        .find_map(|(index, loss)| Some((index, consequence(loss, verdict)?)));
    let mut parts = Vec::new();
    if let Some((index, consequence)) = example {
        parts.push(format!(
            "without {}, {consequence}",
            worst.remove(index).name
        ));
    }
    let too = if parts.is_empty() { "" } else { " too" };
    let names: Vec<String> = worst.iter().map(|loss| loss.name.clone()).collect();
    let names = match names.as_slice() {
        [] => return one_line(&parts.join("; ")),
        [one] => one.clone(),
        several => format!("any of {}", show::listed(several, NAMES_MAX)),
    };
    parts.push(match verdict {
        LossVerdict::Survives => format!("the cluster survives the loss of any {unit}"),
        LossVerdict::Accepted => format!("the loss of {names} would cause an accepted outage{too}"),
        LossVerdict::Unknown => {
            format!("it is unknown whether the cluster survives the loss of {names}")
        }
        LossVerdict::Fails => format!("the loss of {names} would cause an outage{too}"),
    });
    one_line(&parts.join("; "))
}

/// Returns what the loss does to the sites with this verdict. An accepted stop is named also if no site needs it.
fn consequence(loss: &v1::HostLoss, verdict: LossVerdict) -> Option<String> {
    if verdict == LossVerdict::Survives {
        return None;
    }
    let mut sites = loss
        .sites
        .iter()
        .filter(|site| LossVerdict::of_site(site) == verdict);
    let Some(first) = sites.next() else {
        let mut accepted = loss
            .effects
            .iter()
            .filter(|effect| LossVerdict::of_effect(effect) == verdict);
        let effect = accepted
            .next()
            .filter(|_| verdict == LossVerdict::Accepted)?;
        return Some(effect.summary.clone());
    };
    Some(match sites.count() {
        0 => first.summary.clone(),
        others => format!(
            "{}; it also hits {}",
            first.summary,
            show::counted(others, "other site")
        ),
    })
}

/// Sites come first. Services that simply restart share a line, and each next step is shown once.
fn lines(losses: &[v1::HostLoss], unit: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut steps = BTreeSet::new();
    for loss in losses {
        let mut name = loss.name.clone();
        if loss.nodes != [name.as_str()] {
            name = format!("{name} ({})", show::listed(&loss.nodes, NAMES_MAX));
        }
        lines.push(format!(
            "without {name}: {}",
            LossVerdict::of(loss).as_str()
        ));
        lines.extend(loss.sites.iter().map(|site| format!("  {}", site.summary)));
        let (plain, others): (Vec<_>, Vec<_>) = loss.effects.iter().partition(|effect| {
            matches!(effect.outcome(), Outcome::Restarts | Outcome::Continues)
                && effect.next_step.is_empty()
                && effect.failover.is_none()
        });
        for effect in others {
            lines.push(format!("  {}", effect.summary));
            if !effect.next_step.is_empty() && steps.insert(&effect.next_step) {
                lines.push(format!("    -> {}", effect.next_step));
            }
        }
        for (outcome, title) in [
            (Outcome::Restarts, "restart elsewhere"),
            (Outcome::Continues, "continue, and get new replicas"),
        ] {
            let names: Vec<_> = plain
                .iter()
                .filter(|one| one.outcome() == outcome)
                .map(|one| one.service.clone())
                .collect();
            lines.extend(
                (!names.is_empty())
                    .then(|| format!("  {title}: {}", show::listed(&names, NAMES_MAX))),
            );
        }
    }
    lines.push(summary(losses, unit));
    lines.iter().map(|line| one_line(line)).collect()
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Continues => "continues",
        Outcome::Restarts => "restarts",
        Outcome::Fewer => "fewer",
        Outcome::DataUnavailable => "data-unavailable",
        Outcome::Impaired => "impaired",
        Outcome::Unknown | Outcome::Unspecified => "unknown",
        Outcome::Overloads => "overloads",
        Outcome::Stops => "stops",
    }
}

fn object(loss: &v1::HostLoss) -> Value {
    let sites = loss.sites.iter().map(|site| {
        json!({
            "Name": site.name,
            "Stack": site.stack(),
            "Outcome": outcome_name(site.outcome()),
            "Services": site.services,
            "BackupAt": site.backup_at.map(|at| Timestamp::from_millis(at).to_string()),
            "MayStop": site.may_stop,
            "Summary": site.summary,
        })
    });
    let effects = loss.effects.iter().map(|effect| {
        let failover = effect.failover.as_ref().map(|failover| {
            json!({
                "Node": failover.node,
                "AgeMs": failover.age_ms,
                "OutageMs": failover.outage_ms,
                "LossMs": failover.loss_ms,
                "LossIfCutOffMs": failover.loss_if_cut_off_ms,
            })
        });
        json!({
            "Outcome": outcome_name(effect.outcome()),
            "Service": effect.service,
            "Volume": effect.volume,
            "Stack": effect.stack(),
            "ReplicasBefore": effect.before,
            "ReplicasAfter": effect.after,
            "BackupAt": effect.backup_at.map(|at| Timestamp::from_millis(at).to_string()),
            "Failover": failover,
            "MayStop": effect.may_stop,
            "Summary": effect.summary,
            "NextStep": effect.next_step,
        })
    });
    json!({
        "Name": loss.name,
        "Nodes": loss.nodes,
        "Result": LossVerdict::of(loss).as_str(),
        "Effects": effects.into_iter().collect::<Vec<_>>(),
        "Sites": sites.collect::<Vec<_>>(),
    })
}
