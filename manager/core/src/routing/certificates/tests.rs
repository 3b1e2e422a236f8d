//! The work for one host, and what nodes serve for it.

use muster_types::{file::SealedContent, id::ServiceId, parse, route::table::RoutedService};

use super::{CertificateWork::*, *};

const HOST: &str = "a.example.com";

fn day(number: u64) -> Timestamp {
    Timestamp::EPOCH + Duration::from_hours(24 * number)
}

fn certificate(issuer: CertificateIssuer, name: &str, from: u64) -> StoredCertificate {
    StoredCertificate {
        issuer,
        names: vec![name.to_owned()],
        chain: String::new(),
        key: SealedContent::new(Vec::new()),
        not_before: day(from),
        not_after: day(from + 90),
    }
}

fn site(tls: &str) -> (Routing, RouteTable) {
    let (mut routing, mut table, mut service) = <(Routing, RouteTable, RoutedService)>::default();
    routing.settings.acme.email = "ops@example.com".to_owned();
    service
        .rules
        .push((&parse::route(&format!("{HOST}:80,tls={tls}")).unwrap()).into());
    table
        .services
        .insert(ServiceId::from_bits(1), service.into());
    (routing, table)
}

fn row(routing: &mut Routing) -> &mut ManagedCertificate {
    Arc::make_mut(routing.managed.entry(HOST.to_owned()).or_default())
}

fn work(routing: &Routing, table: &RouteTable, at: u64) -> Option<CertificateWork> {
    due(routing, table, day(at)).pop().map(|(work, ..)| work)
}

#[test]
fn an_added_certificate_gets_a_successor_before_it_expires() {
    for (name, tls, early) in [
        (HOST, "auto", None),
        ("*.example.com", "auto", None),
        (HOST, "acme", Some(Order)),
    ] {
        let (mut routing, table) = site(tls);
        routing.own.insert(
            name.to_owned(),
            certificate(CertificateIssuer::Own, name, 0).into(),
        );
        assert_eq!(
            [75, 76].map(|at| work(&routing, &table, at)),
            [early, Some(Order)]
        );
        let directory = routing.settings.acme.directory.clone();
        let next = certificate(CertificateIssuer::Acme { directory }, HOST, 76);
        row(&mut routing).succeed(next.clone(), day(76));
        assert_eq!(
            served(&routing, &table)[HOST],
            (&*routing.own[name], Some((day(89), &next)))
        );
    }
}

#[test]
fn a_local_certificate_stands_in_and_only_a_failed_validation_watches_the_name() {
    let (mut routing, table) = site("auto");
    assert_eq!(work(&routing, &table, 1), Some(SignStandIn));
    row(&mut routing).issued = Some(certificate(CertificateIssuer::Local, HOST, 1));
    assert_eq!(work(&routing, &table, 1), Some(Order));
    assert!(
        served(&routing, &table).contains_key(HOST)
            && needs(&routing, &table)[HOST].automatic().is_none()
    );
    for (is_validation, expected) in [(true, Some(CheckAddresses)), (false, None)] {
        row(&mut routing).fail(String::new(), is_validation, Duration::ZERO, day(1));
        assert_eq!(work(&routing, &table, 1), expected);
    }
}

#[test]
fn attempts_with_two_failed_validations_stay_within_the_authoritys_limit() {
    let mut row = ManagedCertificate::default();
    let mut now = Timestamp::EPOCH;
    for attempts in 1..20 {
        assert!(2 * attempts <= 5 + now.millis() / 60_000 / 12);
        row.fail(String::new(), true, Duration::ZERO, now);
        now = row.backoff.as_ref().unwrap().1;
    }
    row.fail(String::new(), false, Duration::from_hours(30), now);
    assert_eq!(row.backoff.unwrap().1, now + Duration::from_hours(30));
}

#[test]
fn a_local_certificate_from_a_clock_that_was_ahead_is_signed_again() {
    const TODAY: u64 = 21_000;
    let (mut routing, table) = site("local");
    let ahead = TODAY + 70;
    row(&mut routing).succeed(
        certificate(CertificateIssuer::Local, HOST, ahead),
        day(ahead),
    );
    assert_eq!(work(&routing, &table, ahead), None);
    assert_eq!(work(&routing, &table, TODAY), Some(SignLocally));
}
