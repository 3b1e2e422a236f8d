//! A manager's message about this node's work, in domain types.

use std::collections::BTreeSet;

use muster_proto::{
    convert::ConvertError,
    v1::{self, manager_message},
};
use muster_types::{
    assignment::{Assignment, IngressService},
    id::{ServiceId, TaskId},
};

use crate::{networks::NetworkDelta, routes::Extent};

#[derive(Clone, Debug)]
pub(crate) struct Delta {
    /// Applies to both the tasks and the ingress.
    pub(crate) extent: Extent,
    pub(crate) assign: Vec<Assignment>,
    pub(crate) forget: Vec<TaskId>,
    /// In a complete delta, the tasks that the managers count as running.
    pub(crate) running: BTreeSet<TaskId>,
    pub(crate) ingress: Vec<IngressService>,
    pub(crate) ingress_gone: Vec<ServiceId>,
    pub(crate) networks: NetworkDelta,
    /// Number of outages of this node's lease when the message arrived. `None` means that the lease
    /// was over at that time, so the managers may be about to revoke the message.
    pub(crate) received_after: Option<u64>,
}

impl Delta {
    /// Adds a later delta. The result has the same effect as both, one after the other. Gives the
    /// later delta back if the lease was interrupted in between, because tasks of different outages
    /// are judged differently.
    pub(super) fn merge(&mut self, later: Delta) -> Result<(), Box<Delta>> {
        if later.extent == Extent::Complete {
            *self = later;
            return Ok(());
        }
        if self.received_after != later.received_after {
            return Err(Box::new(later));
        }
        let tasks: BTreeSet<TaskId> = (later.assign.iter().map(|new| new.task_id))
            .chain(later.forget.iter().copied())
            .collect();
        self.assign.retain(|known| !tasks.contains(&known.task_id));
        self.forget.retain(|task| !tasks.contains(task));
        self.assign.extend(later.assign);
        self.forget.extend(later.forget);
        let services: BTreeSet<ServiceId> = (later.ingress.iter().map(|new| new.service_id))
            .chain(later.ingress_gone.iter().copied())
            .collect();
        self.ingress
            .retain(|known| !services.contains(&known.service_id));
        self.ingress_gone
            .retain(|service| !services.contains(service));
        self.ingress.extend(later.ingress);
        self.ingress_gone.extend(later.ingress_gone);
        self.networks.merge(later.networks);
        Ok(())
    }
}

fn id<T: std::str::FromStr>(field: &str, text: &str) -> Result<T, ConvertError> {
    let wrong = || ConvertError {
        field: field.to_owned(),
        wrong: "is not an id".to_owned(),
    };
    text.parse().map_err(|_invalid| wrong())
}

impl Delta {
    pub(super) fn receive(
        wire: manager_message::Assignments,
        received_after: Option<u64>,
    ) -> Result<Self, ConvertError> {
        Ok(Self {
            extent: if wire.complete {
                Extent::Complete
            } else {
                Extent::Difference
            },
            assign: wire
                .assign
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            forget: wire
                .forget
                .iter()
                .map(|text| id("forget", text))
                .collect::<Result<_, _>>()?,
            running: wire
                .running
                .iter()
                .map(|text| id("running", text))
                .collect::<Result<_, _>>()?,
            ingress: wire
                .ingress
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            ingress_gone: wire
                .ingress_gone
                .iter()
                .map(|text| id("ingress_gone", text))
                .collect::<Result<_, _>>()?,
            networks: networks(
                wire.networks,
                &wire.networks_gone,
                wire.network_services,
                &wire.network_services_gone,
            )?,
            received_after,
        })
    }
}

fn networks(
    networks: Vec<v1::NodeNetwork>,
    gone: &[String],
    services: Vec<v1::NetworkService>,
    services_gone: &[v1::NetworkServiceKey],
) -> Result<NetworkDelta, ConvertError> {
    let networks = networks.into_iter().map(TryInto::try_into);
    let services = services.into_iter().map(TryInto::try_into);
    let gone = gone.iter().map(|text| id("networks_gone", text));
    let services_gone = services_gone.iter().map(|key| {
        let field = "network_services_gone";
        Ok((id(field, &key.network_id)?, id(field, &key.service_id)?))
    });
    Ok(NetworkDelta {
        networks: networks.collect::<Result<_, _>>()?,
        networks_gone: gone.collect::<Result<_, _>>()?,
        services: services.collect::<Result<_, _>>()?,
        services_gone: services_gone.collect::<Result<_, ConvertError>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::fixture;

    fn delta(extent: Extent, assign: &[u128], forget: &[u128]) -> Delta {
        let assigned = |number: &u128| Assignment::clone(&fixture::assignment(*number));
        Delta {
            extent,
            assign: assign.iter().map(assigned).collect(),
            forget: forget.iter().copied().map(TaskId::from_bits).collect(),
            running: BTreeSet::new(),
            ingress: assign.iter().copied().map(service).collect(),
            ingress_gone: forget.iter().copied().map(ServiceId::from_bits).collect(),
            networks: NetworkDelta::default(),
            received_after: Some(1),
        }
    }

    fn service(number: u128) -> IngressService {
        IngressService {
            service_id: ServiceId::from_bits(number),
            ports: Vec::new(),
            backends: Vec::new(),
            is_primary: false,
        }
    }

    /// Returns the numbers of the assigned and of the forgotten tasks. The services of the ingress
    /// have the same numbers.
    fn numbers(delta: &Delta) -> (Vec<u128>, Vec<u128>) {
        let assigned: Vec<_> = delta.assign.iter().map(|new| new.task_id.bits()).collect();
        let forgotten: Vec<_> = delta.forget.iter().map(|task| task.bits()).collect();
        let services = delta.ingress.iter().map(|new| new.service_id.bits());
        assert_eq!(services.collect::<Vec<_>>(), assigned);
        let gone = delta.ingress_gone.iter().map(|service| service.bits());
        assert_eq!(gone.collect::<Vec<_>>(), forgotten);
        (assigned, forgotten)
    }

    #[test]
    fn the_last_word_about_each_task_and_service_counts() {
        let mut merged = delta(Extent::Difference, &[1, 2], &[3, 4]);
        merged.merge(delta(Extent::Difference, &[3], &[2])).unwrap();
        assert_eq!(numbers(&merged), (vec![1, 3], vec![4, 2]));
        merged.merge(delta(Extent::Complete, &[5], &[])).unwrap();
        assert_eq!(numbers(&merged), (vec![5], vec![]));
        merged.merge(delta(Extent::Difference, &[6], &[5])).unwrap();
        assert_eq!(numbers(&merged), (vec![6], vec![5]));
        assert_eq!(merged.extent, Extent::Complete);
    }

    #[test]
    fn deltas_before_and_after_an_outage_stay_apart() {
        let mut waiting = delta(Extent::Difference, &[1], &[]);
        let later = |extent, received_after| Delta {
            received_after,
            ..delta(extent, &[2], &[])
        };
        for received_after in [Some(2), None] {
            let apart = waiting.merge(later(Extent::Difference, received_after));
            assert_eq!(numbers(&apart.unwrap_err()), (vec![2], vec![]));
            assert_eq!(numbers(&waiting), (vec![1], vec![]));
        }
        waiting.merge(later(Extent::Complete, Some(2))).unwrap();
        assert_eq!(waiting.received_after, Some(2));
        assert_eq!(numbers(&waiting), (vec![2], vec![]));
    }
}
