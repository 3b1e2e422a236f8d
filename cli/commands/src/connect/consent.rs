//! The user's [consent](muster_types::consent) for one command: the kinds of `--accept`, and replies at the terminal.

use std::{
    io::{self, IsTerminal as _},
    sync::{Arc, Mutex},
};

use muster_types::{
    consent::{Loss, LossKind, LossKinds},
    lock::MutexExt as _,
};

use crate::{
    environment::terminal::{self, Echo},
    error::Error,
    out::Out,
};

pub(super) const DECLINED: &str = "not confirmed, nothing was changed";

/// All copies share what was accepted. The default accepts nothing, and never prompts.
#[derive(Clone, Debug, Default)]
pub struct Consent {
    accepted: Arc<Mutex<LossKinds>>,
    may_prompt: bool,
    /// Held during a prompt. Several calls may be rejected at the same time.
    terminal: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsentReply {
    Given,
    Declined,
    /// There is no terminal.
    Missing,
}

impl Consent {
    /// A command whose input or messages are redirected runs in a script, and must not wait for a reply.
    #[must_use]
    pub fn of_command(accepted: LossKinds) -> Self {
        Self {
            accepted: Arc::new(Mutex::new(accepted)),
            may_prompt: io::stdin().is_terminal() && io::stderr().is_terminal(),
            terminal: Arc::default(),
        }
    }

    /// Accepts the kind of loss that another flag of the command stands for.
    pub fn accept(&self, kind: LossKind) {
        self.accepted.locked().0.insert(kind);
    }

    pub(super) fn accepted(&self) -> LossKinds {
        self.accepted.locked().clone()
    }

    /// Shows the rejection, and accepts these kinds if the user agrees. `sent` has the kinds that were accepted when
    /// the rejected change was sent.
    pub(super) async fn prompt(
        &self,
        rejection: &str,
        kinds: LossKinds,
        sent: &LossKinds,
    ) -> ConsentReply {
        if !self.may_prompt || kinds.0.is_subset(&sent.0) {
            return ConsentReply::Missing;
        }
        let _turn = self.terminal.lock().await;
        if kinds.0.is_subset(&self.accepted().0) {
            return ConsentReply::Given;
        }
        let question = format!("{rejection}\nAccept {kinds} for this change? [y/N] ");
        // The connection has to answer pings meanwhile.
        let reply = tokio::task::spawn_blocking(move || terminal::prompt(&question, Echo::Shown));
        match reply.await {
            Ok(Ok(Some(reply))) if terminal::is_yes(&reply) => {
                self.accepted.locked().0.extend(kinds.0);
                ConsentReply::Given
            }
            Ok(Ok(Some(_))) => ConsentReply::Declined,
            Ok(Ok(None) | Err(_)) | Err(_) => ConsentReply::Missing,
        }
    }

    /// Fails unless the user accepts these losses, which only the client can see.
    pub async fn require(&self, mut losses: Vec<Loss>, out: &mut Out) -> Result<(), Error> {
        let accepted = self.accepted();
        let settled = losses.iter().filter(|loss| accepted.contains(loss.kind));
        out.warn(
            &settled
                .map(|loss| loss.description.clone())
                .collect::<Vec<_>>(),
        );
        losses.retain(|loss| !accepted.contains(loss.kind));
        let lines: Vec<String> = losses.iter().map(ToString::to_string).collect();
        let rejection = match lines.as_slice() {
            [] => return Ok(()),
            [only] => format!("nothing was changed: {only}"),
            _ => format!("nothing was changed:\n  {}", lines.join("\n  ")),
        };
        match self
            .prompt(&rejection, LossKinds::of(&losses), &accepted)
            .await
        {
            ConsentReply::Given => Ok(()),
            ConsentReply::Declined => Err(Error::Failed(DECLINED.to_owned())),
            ConsentReply::Missing => Err(Error::Failed(rejection)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_also_counts_for_the_calls_that_were_in_flight() {
        let kinds = LossKinds([LossKind::ALL[0]].into());
        let consent = Consent {
            may_prompt: true,
            ..Consent::default()
        };
        let sent = consent.accepted();
        consent.accept(LossKind::ALL[0]);
        let reply = consent.prompt("rejected", kinds.clone(), &sent).await;
        assert_eq!(reply, ConsentReply::Given);
        let reply = consent.prompt("rejected", kinds.clone(), &kinds).await;
        assert_eq!(reply, ConsentReply::Missing);
    }
}
