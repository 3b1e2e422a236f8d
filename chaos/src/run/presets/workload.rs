//! Draws the writes of one client from its seed. No other client writes to the same services.

use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{cli::CommandOutcome, cluster::SimulatedCluster};
use crate::{
    history::Event,
    model::{Write, WriteError},
};

/// With this many services, a client removes one before it creates another. A run stays small
/// however long it is.
const SERVICES_MAX: usize = 12;

#[derive(Debug)]
pub(super) struct Client {
    number: u32,
    rng: StdRng,
    /// Services that were created and not removed, as far as this client knows.
    services: Vec<String>,
    gone: Vec<String>,
    made: u32,
    values: u32,
}

impl Client {
    pub(super) fn new(number: u32, seed: u64) -> Self {
        let rng =
            StdRng::seed_from_u64(seed ^ u64::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        Self {
            number,
            rng,
            services: Vec::new(),
            gone: Vec::new(),
            made: 0,
            values: 0,
        }
    }

    /// Sends one write through one of several daemons. Records the call before it and the response
    /// after it.
    pub(super) fn write(&mut self, run: &SimulatedCluster, call: u64) -> anyhow::Result<()> {
        let muster = &run.managers[self.rng.random_range(0..run.managers.len())].muster;
        let (service, write) = self.draw();
        run.recorder.event(&Event::Invoke {
            call,
            service: service.clone(),
            write: write.clone(),
        })?;
        let response = muster.write(&service, &write)?;
        self.learn(service, &write, &response);
        run.recorder.event(&match response {
            CommandOutcome::Done(_) => Event::Ok { call },
            CommandOutcome::Rejected(rejection, text) => Event::Rejected {
                call,
                rejection,
                text,
            },
            CommandOutcome::Unknown(text) => Event::Unknown { call, text },
        })
    }

    fn draw(&mut self) -> (String, Write) {
        let dice = self.rng.random_range(0..100);
        let full = self.services.len() >= SERVICES_MAX;
        match self.pick(dice) {
            Some(service) if full || (80..95).contains(&dice) => (service, Write::Remove),
            Some(service) if dice < 40 => (service, self.set_env()),
            // Deliberately wrong writes. A rejected write must have no effect.
            Some(service) if dice == 98 => (service, Write::Create),
            Some(service) if dice == 99 => (service, self.set_env()),
            Some(_) | None => {
                self.made += 1;
                (format!("w{}-{}", self.number, self.made), Write::Create)
            }
        }
    }

    /// Picks one of the removed services if the dice show 99, otherwise one of the existing
    /// services.
    fn pick(&mut self, dice: u32) -> Option<String> {
        let from = if dice == 99 {
            &self.gone
        } else {
            &self.services
        };
        (!from.is_empty()).then(|| from[self.rng.random_range(0..from.len())].clone())
    }

    /// Never uses a value twice, so all updates are distinguishable.
    fn set_env(&mut self) -> Write {
        self.values += 1;
        let key = format!("K{}", self.rng.random_range(0..4));
        Write::SetEnv {
            key,
            value: self.values.to_string(),
        }
    }

    /// Keeps a service whose fate is unknown, because later writes to it reveal the fate.
    fn learn(&mut self, service: String, write: &Write, response: &CommandOutcome) {
        match (write, response) {
            (Write::Create, CommandOutcome::Done(_) | CommandOutcome::Unknown(_)) => {
                self.services.push(service)
            }
            (Write::Remove, CommandOutcome::Done(_)) => {
                self.services.retain(|known| *known != service);
                self.gone.push(service);
            }
            (
                Write::SetEnv { .. } | Write::Remove,
                CommandOutcome::Rejected(WriteError::Missing, _),
            ) => {
                self.services.retain(|known| *known != service);
            }
            (Write::Create, CommandOutcome::Rejected(..))
            | (
                Write::SetEnv { .. },
                CommandOutcome::Done(_) | CommandOutcome::Rejected(..) | CommandOutcome::Unknown(_),
            )
            | (Write::Remove, CommandOutcome::Rejected(..) | CommandOutcome::Unknown(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn drawn(number: u32, seed: u64) -> Vec<(String, Write)> {
        let mut client = Client::new(number, seed);
        (0..500)
            .map(|_| {
                let (service, write) = client.draw();
                client.learn(
                    service.clone(),
                    &write,
                    &CommandOutcome::Done(String::new()),
                );
                (service, write)
            })
            .collect()
    }

    #[test]
    fn a_seed_gives_the_same_writes_and_another_seed_others() {
        assert_eq!(drawn(1, 7), drawn(1, 7));
        assert_ne!(drawn(1, 7), drawn(1, 8));
    }

    #[test]
    fn no_two_clients_write_to_one_service() {
        let names = |number| {
            drawn(number, 7)
                .into_iter()
                .map(|(service, _)| service)
                .collect::<BTreeSet<_>>()
        };
        assert!(names(1).is_disjoint(&names(2)));
    }

    #[test]
    fn every_kind_of_write_comes_up() {
        let drawn = drawn(1, 7);
        let count =
            |kind: fn(&Write) -> bool| drawn.iter().filter(|(_, write)| kind(write)).count();
        assert!(count(|write| matches!(write, Write::Create)) > 50);
        assert!(count(|write| matches!(write, Write::SetEnv { .. })) > 50);
        assert!(count(|write| matches!(write, Write::Remove)) > 50);
    }
}
