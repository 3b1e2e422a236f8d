//! `muster volume promote` lets a stack continue on its standby copy after the loss of its host.
//!
//! The command shows what would be lost, and sends the request for exactly the copy that it has shown. The managers
//! then carry the promotion out, also if the command exits. It succeeds once the services of the copy are ready.

use std::time::Duration;

use muster_proto::v1;
use muster_types::show::{self, shell_word};
use tokio::time::{Instant, sleep};

use super::{
    progress::{START_TIMEOUT, WaitFlags},
    standby::{self, NAMES_MAX, PromotionPlan},
};
use crate::{
    connect::Daemon,
    context::Context,
    environment::{
        CommandEnvironment,
        terminal::{self, Echo},
    },
    error::Error,
    format::text::one_line,
    out::{Out, Screen},
};

/// Each poll makes the leader survey the volume.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Continue on the standby copy of a volume whose host is lost
///
/// The command says how old the copy is, and asks. The volumes that the stack has in that copy take
/// the place of those on the lost host, and their tasks start on the standby's node. Writes that
/// the copy lacks are lost, but the old host keeps them as former data.
///
/// With a max_loss, the promotion first waits until the old host has certainly stopped serving.
/// Without one, you have to confirm that the host is off. If the host is up, use `muster stack move`,
/// which loses nothing.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume promote shop_db
  muster volume promote --yes --host-is-off shop_db")]
pub struct Args {
    /// Confirm that the volume's host is switched off, and do not wait for it to stop serving
    #[arg(long)]
    pub host_is_off: bool,
    /// Accept the loss of writes without a prompt
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or id of a volume in the copy
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let volumes = daemon.list_volumes(Vec::new(), false).await?;
    let plan = PromotionPlan::of(&args.name, &volumes)?;
    // A promotion that has begun needs no second request, except to end its wait.
    if !plan.standby.is_promoting || args.host_is_off {
        for line in plan.lines() {
            context.out.note(one_line(&line));
        }
        let needs_question = standby::needs_host_off(&plan.standby) && !args.host_is_off;
        if needs_question {
            confirm_host_is_off(&plan, args.yes, context.environment)?;
        }
        if !args.yes {
            terminal::confirm_change(
                "Promote the copy, and lose those writes? [y/N] ",
                "those writes may be lost",
                context.environment,
            )?;
        }
        let request = v1::PromoteVolumeRequest {
            name: plan.volume.name.clone(),
            standby_id: plan.standby.id.clone(),
            is_host_off: args.host_is_off || needs_question,
        };
        daemon.volumes().promote_volume(request).await?;
    }
    let name = &plan.volume.name;
    let next_step = format!(
        "watch it with `muster volume inspect --pretty {}`",
        shell_word(name)
    );
    if args.wait.detach {
        return context.out.line(format_args!(
            "the promotion of volume {name} has begun; {next_step}"
        ));
    }
    let outcome = tokio::select! {
        outcome = follow(&daemon, &plan, args.wait.quiet, context.out) => outcome,
        _ = tokio::signal::ctrl_c() => Err(Error::Failed(format!(
            "the promotion of volume {name} continues in the background; {next_step}"
        ))),
    };
    context.out.leave_live(&[]);
    outcome
}

/// Asks whether the host is off. `--yes` does not answer that, because it only accepts the loss that was shown.
fn confirm_host_is_off(
    plan: &PromotionPlan,
    is_unattended: bool,
    environment: &dyn CommandEnvironment,
) -> Result<(), Error> {
    let primary = one_line(&plan.volume.node_name);
    if !is_unattended {
        let question = format!(
            "If {primary} is only cut off, it still serves clients. Is that host switched off? [y/N] "
        );
        if let Ok(Some(reply)) = environment.prompt(&question, Echo::Shown)
            && terminal::is_yes(&reply)
        {
            return Ok(());
        }
    }
    Err(Error::Failed(format!(
        "nothing was changed: host {primary} may still serve clients; switch it off, and repeat with --host-is-off"
    )))
}

/// Waits until the copy has taken the volume's place, and then until its services are ready.
async fn follow(
    daemon: &Daemon,
    plan: &PromotionPlan,
    is_quiet: bool,
    out: &mut Out,
) -> Result<(), Error> {
    wait_for_promotion(daemon, plan, is_quiet, out).await?;
    out.leave_live(&[]);
    out.line(format_args!(
        "the copy of {} is promoted on node {}",
        show::listed(&plan.standby.volumes, NAMES_MAX),
        plan.standby.node_name
    ))?;
    let deadline = Instant::now() + START_TIMEOUT;
    let mut needs_note = !is_quiet;
    while let Some(service) = unready_service(daemon, &plan.services).await? {
        if Instant::now() >= deadline {
            return Err(Error::Failed(format!(
                "service {service} is not ready yet; `muster service ps {service}` shows why"
            )));
        }
        if std::mem::take(&mut needs_note) {
            out.note("starting the tasks");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_promotion(
    daemon: &Daemon,
    plan: &PromotionPlan,
    is_quiet: bool,
    out: &mut Out,
) -> Result<(), Error> {
    let name = &plan.volume.name;
    let mut needs_note = true;
    loop {
        let mut volumes = daemon.list_volumes(vec![name.clone()], false).await?;
        let volume = volumes.pop().unwrap_or_default();
        if volume.node_id == plan.standby.node_id {
            return Ok(());
        }
        let Some(status) = volume.standby.filter(|status| status.is_promoting) else {
            return Err(Error::Failed(format!(
                "the promotion of volume {name} was cancelled, because its host has returned or the copy is \
                 unavailable; `muster status` shows what is left to do"
            )));
        };
        if !is_quiet {
            let line = one_line(&describe_wait(&plan.volume.node_name, &status));
            let is_first = std::mem::take(&mut needs_note);
            match out.screen {
                Screen::Terminal => out.show_live(&[line]),
                Screen::Lines if is_first => out.note(line),
                Screen::Lines => {}
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe_wait(primary: &str, status: &v1::StandbyStatus) -> String {
    match status.fence_remaining_ms {
        Some(millis) if millis > 0 => format!(
            "waiting {} until {primary} has certainly stopped serving",
            standby::format_millis(millis)
        ),
        Some(_) | None => format!("preparing the copy on {}", status.node_name),
    }
}

/// Returns the first of these services that lacks a ready task.
async fn unready_service(daemon: &Daemon, names: &[String]) -> Result<Option<String>, Error> {
    let request = v1::ListServicesRequest {};
    let response = daemon.control().list_services(request).await?.into_inner();
    let mut unready_names = response
        .services
        .into_iter()
        .filter(|summary| summary.running < summary.desired)
        .filter_map(|summary| Some(summary.service?.spec?.name));
    Ok(unready_names.find(|name| names.contains(name)))
}
