//! Commands about routes, for any hosts, ports and versions.

use muster_core::{
    command::RoutingCommand,
    state::{CertificateIssuer, ManagedCertificate, StoredCertificate},
};
use muster_types::{
    canary::AnalysisState, file::SealedContent, id::ServiceId, route::settings::RoutingSettings,
    time::Timestamp, version::Version,
};
use proptest::prelude::*;

use super::{id, index};

pub(super) fn command() -> impl Strategy<Value = RoutingCommand> {
    let host = prop::sample::select(vec!["a.test", "*.test", ""]).prop_map(str::to_owned);
    let update = (
        id().prop_map(ServiceId::from_bits),
        index().prop_map(Version),
        super::service_spec(),
    );
    (
        0..10,
        host,
        index(),
        id(),
        79..82_u16,
        prop::collection::vec(update, 0..3),
    )
        .prop_map(|(kind, host, number, id, port, updates)| {
            let (version, at) = (Version(number), Timestamp::from_millis(number));
            let certificate = StoredCertificate {
                issuer: CertificateIssuer::Own,
                names: host.split_terminator(',').map(str::to_owned).collect(),
                chain: String::new(),
                key: SealedContent::new(Vec::new()),
                not_before: Timestamp::MAX,
                not_after: at,
            };
            let mut settings = RoutingSettings::default();
            settings.proxy.http_port = port;
            match kind {
                0 => RoutingCommand::Configure { version, settings },
                1 => RoutingCommand::SetAccount {
                    version,
                    account: None,
                },
                2 => RoutingCommand::CreateRoot(certificate),
                3 => RoutingCommand::PutManaged {
                    host,
                    row: Box::new(ManagedCertificate {
                        version,
                        issued: Some(certificate),
                        ..ManagedCertificate::default()
                    }),
                },
                4 => RoutingCommand::ForgetManaged { host, version },
                5 => RoutingCommand::Renew { host },
                6 => RoutingCommand::AddOwn(certificate),
                7 => RoutingCommand::RemoveOwn { name: host },
                8 => RoutingCommand::MoveRoute(updates),
                _ => RoutingCommand::JudgeCanaries {
                    service: ServiceId::from_bits(id),
                    rollout: at,
                    verdict: AnalysisState::Failed(host),
                },
            }
        })
}
