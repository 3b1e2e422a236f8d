//! Queries that a container sent to Docker Engine's resolver, and that its rules have redirected here.
//!
//! The container was started without Muster, and that resolver has the names of its other networks. They keep their
//! meaning, also if a service has the same name. So the engine gets each query too, through the container's rules.
//! It forwards unknown names to the outside, and only the TTL and the private address distinguish its own records
//! from those.

use std::{net::Ipv4Addr, ops::RangeInclusive, time::Duration};

use hickory_proto::{op::Message, rr::RData};
use tokio::time::timeout;

use super::{forward, responder::Transport};

/// Source ports of these queries. The engine may forward a query from within the container. That one comes from one
/// of [`OTHER_PORTS`], and does not go back to the engine.
pub(crate) const INTERCEPTED_PORTS: RangeInclusive<u16> = 1_024..=32_767;
pub(crate) const OTHER_PORTS: RangeInclusive<u16> = 32_768..=65_535;
/// Port of the container's address that leads to the engine's resolver, for the gateway only.
pub(crate) const RELAY_PORT: u16 = super::SERVER_PORT;

/// TTL of the engine's own records, from 20.10 to 29 (moby, `respTTL`).
const ENGINE_TTL: u32 = 600;
/// Time for the engine to claim the name of a service. It responds at once for its own names, and for others
/// only after the host's DNS servers.
const CLAIM_MAX: Duration = Duration::from_millis(500);
/// Time for the engine to resolve any other name. Clients usually give up after five seconds.
const RESPONSE_MAX: Duration = Duration::from_millis(4_500);

/// The way to the engine's resolver in one container.
#[derive(Clone, Copy, Debug)]
pub(super) struct EngineResolver {
    pub(super) gateway: Ipv4Addr,
    pub(super) container: Ipv4Addr,
}

impl EngineResolver {
    /// Returns the engine's response, unless that of the network has priority. `is_known` says whether the network
    /// has the name.
    pub(super) async fn resolve(
        self,
        query: &[u8],
        transport: Transport,
        is_known: bool,
    ) -> Option<Vec<u8>> {
        let from = self.gateway.into();
        let to = (self.container, RELAY_PORT).into();
        let limit = if is_known { CLAIM_MAX } else { RESPONSE_MAX };
        let response = timeout(
            limit,
            forward::query_server(Some(from), to, query, transport),
        );
        let response = response.await.ok()??;
        (!is_known || is_own(&response)).then_some(response)
    }
}

/// Returns whether the engine has the name itself.
fn is_own(response: &[u8]) -> bool {
    Message::from_vec(response).is_ok_and(|response| {
        let records = &response.answers;
        let is_private = |data: &RData| match data {
            RData::A(address) => address.is_private(),
            RData::AAAA(address) => address.is_unique_local(),
            _ => false,
        };
        !records.is_empty()
            && records
                .iter()
                .all(|record| record.ttl == ENGINE_TTL && is_private(&record.data))
    })
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, Record, rdata::A};

    use super::*;

    #[test]
    fn a_record_from_outside_does_not_hide_a_service() {
        let is_own = |records: &[([u8; 4], u32)]| {
            let mut response = Message::query();
            response.add_answers(records.iter().map(|(address, ttl)| {
                Record::from_rdata(Name::root(), *ttl, RData::A(A((*address).into())))
            }));
            is_own(&response.to_vec().unwrap())
        };
        assert!(is_own(&[([172, 18, 0, 2], 600)]));
        assert!(!is_own(&[([172, 18, 0, 2], 300)]));
        assert!(!is_own(&[([192, 0, 2, 1], 600)]));
        assert!(!is_own(&[]));
    }
}
