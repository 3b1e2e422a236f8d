//! Commands about routes, for any hosts, ports and versions.

use muster_core::{
    command::{DnsCommand, RoutingCommand},
    state::{
        CertificateIssuer, ChallengeRecord, ChallengeUse, ManagedCertificate, StoredCertificate,
    },
};
use muster_types::{
    canary::AnalysisState,
    dns::{DnsProvider, DnsZone},
    file::SealedContent,
    id::ServiceId,
    route::settings::RoutingSettings,
    time::Timestamp,
    version::Version,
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
        0..17,
        host,
        index(),
        id(),
        79..82_u16,
        prop::collection::vec(update, 0..3),
    )
        .prop_map(|(kind, host, number, id, port, updates)| {
            let version = Version(number);
            let at = Timestamp::from_millis(number);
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
                10.. => dns(kind - 10, host, version).into(),
                _ => RoutingCommand::JudgeCanaries {
                    service: ServiceId::from_bits(id),
                    rollout: at,
                    verdict: AnalysisState::Failed(host),
                },
            }
        })
}

fn dns(kind: i32, name: String, version: Version) -> DnsCommand {
    let record = ChallengeRecord {
        zone: name.clone(),
        name: name.clone(),
        value: String::new(),
    };
    match kind {
        0 => DnsCommand::PutZone(DnsZone {
            name,
            provider: DnsProvider::Desec,
            credentials: "a".to_owned(),
            server: None,
            resolver: None,
            is_inherited: false,
        }),
        1 => DnsCommand::RemoveZone(name),
        2 => DnsCommand::PutAddress {
            name,
            spec: Default::default(),
            adopted: [].into(),
            former_owners: [].into(),
        },
        3 => DnsCommand::RemoveAddress(name),
        4 => DnsCommand::NoteAddress {
            name,
            version,
            status: Box::default(),
        },
        5 => DnsCommand::PutChallenge(
            record,
            ChallengeUse {
                host: name,
                order_url: String::new(),
            },
        ),
        _ => DnsCommand::ForgetChallenge(record),
    }
}
