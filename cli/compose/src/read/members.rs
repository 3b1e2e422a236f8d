//! `x-muster.ready`, `x-muster.primary` and `x-muster.max_unavailable` of a service.

use muster_types::{
    health::{HealthTiming, Probe},
    members::CheckKind,
    parse,
    service::{REPLICAS_MAX, ServiceSpec},
};

use super::{fields::FieldReader, keys};
use crate::finding::Findings;

pub(super) fn read(extension: &FieldReader<'_>, spec: &mut ServiceSpec, findings: &mut Findings) {
    spec.update.max_unavailable = extension.whole("max_unavailable", REPLICAS_MAX, findings);
    for kind in CheckKind::ALL {
        let Some(fields) = extension.below(kind.key(), keys::TRAFFIC_CHECK, findings) else {
            continue;
        };
        let timing = HealthTiming {
            interval: fields.duration("interval", findings),
            timeout: fields.duration("timeout", findings),
            retries: fields.whole("retries", u32::MAX, findings),
            start_period: None,
        };
        if let Some(probe) = probe(&fields, findings) {
            let check = spec.task.container.checks.get_mut(kind);
            timing.apply(check.insert(kind.check(probe)));
        }
    }
}

fn probe(fields: &FieldReader<'_>, findings: &mut Findings) -> Option<Probe> {
    match ["cmd", "http", "tcp"].map(|key| fields.get(key)) {
        [Some(command), None, None] => Some(if let Some(line) = command.as_text() {
            Probe::Command {
                argv: vec![line.to_owned()],
                shell: true,
            }
        } else {
            let argv = fields.words("cmd", findings);
            Probe::from_test(&argv).unwrap_or(Probe::Command { argv, shell: false })
        }),
        [None, Some(_), None] => fields.parse("http", parse::health_http, findings),
        [None, None, Some(_)] => fields.parse("tcp", parse::health_tcp, findings),
        _ => {
            let text = "a check has exactly one of cmd, http and tcp; write it like {http: 8008/readiness}";
            findings.error(fields.at, fields.name(), text);
            None
        }
    }
}
