//! The operator of a service with a standby copy. Hosts are also cut off while they run, rounds stall, and the operator
//! promotes copies and changes `max_loss`.

use std::time::Duration;

use muster_core::{command::Command, volumes::operations::standbys};
use muster_types::{
    cluster::ClusterSpec,
    service::{STACK_LABEL, ServiceSpec},
    standby::label,
};
use proptest::{
    prelude::*,
    test_runner::{TestRng, TestRunner},
};

use super::{
    HOSTS, Layout, ONE_VOLUME, Operator, PATHS, Rules, Step, VOLUMES, config, search_with, step,
};

/// Rounds that stall for one step of the operator exceed it.
const MAX_LOSS: Duration = Duration::from_secs(40);

const WITH_STANDBY: Layout = Layout {
    has_standby: true,
    ..ONE_VOLUME
};

pub(super) fn add_labels(spec: &mut ServiceSpec) {
    spec.labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.labels.insert(label("after"), "15s".to_owned());
    spec.labels.insert(label("every"), "5s".to_owned());
}

impl Operator {
    /// Without `max_loss`, the service keeps a copy that only the operator promotes.
    pub(super) fn toggle_max_loss(&mut self) {
        let cluster = self.site.state.cluster().expect("a cluster");
        let spec = Box::new(ClusterSpec {
            standby_max_loss: cluster.spec.standby_max_loss.xor(Some(MAX_LOSS)),
            ..cluster.spec.clone()
        });
        let version = cluster.version;
        self.site.commit(Command::UpdateCluster { version, spec });
    }

    /// The operator says that a host is off only after switching it off.
    pub(super) fn promote(&mut self, name: &str, is_host_off: bool) {
        let Ok(command) = standbys::promote(self.site.view(), name, is_host_off) else {
            return;
        };
        if is_host_off {
            self.site.power_off_unreachable_hosts();
        }
        self.site.commit(command);
    }
}

fn standby_step() -> impl Strategy<Value = Step> {
    use Step::{CutOff, LoseHost, Promote, StartHosts, ToggleMaxLoss, ToggleRounds};
    let own = (1..=HOSTS).prop_flat_map(|host| {
        prop::sample::select(vec![
            CutOff(host),
            CutOff(host),
            CutOff(host),
            LoseHost(host),
            StartHosts,
            StartHosts,
            ToggleRounds,
            ToggleMaxLoss,
            Promote { is_host_off: false },
            Promote { is_host_off: true },
        ])
    });
    prop_oneof![own, step()]
}

#[test]
fn no_mistake_loses_more_than_a_promotion_names_or_leaves_two_primaries() {
    let settings = ProptestConfig {
        failure_persistence: None,
        ..config(120)
    };
    let layouts = [VOLUMES, PATHS].map(|names| {
        [false, true].map(|has_log| Layout {
            names,
            has_log,
            has_standby: true,
        })
    });
    let mut runner = TestRunner::new(settings);
    if let Err(found) = search_with(
        Rules::Present,
        layouts.concat(),
        standby_step(),
        &mut runner,
    ) {
        panic!("{found}");
    }
}

#[test]
fn a_host_that_is_cut_off_is_replaced_once_and_keeps_its_newer_writes() {
    let mut operator = Operator::new(Rules::Present, WITH_STANDBY);
    let row = operator
        .site
        .state
        .standbys()
        .of_volume("db")
        .expect("a standby")
        .clone();
    let host = (1..=HOSTS).find(|host| operator.site.hosts[host] == row.primary);
    for step in [
        Step::CutOff(host.expect("a host")),
        Step::StartHosts,
        Step::Prune,
    ] {
        operator.take(step);
    }
    let site = &operator.site;
    assert_eq!(site.violation, None);
    assert_eq!(site.standby.promotions, 1);
    assert_eq!(site.containers.values().collect::<Vec<_>>(), [&row.node]);
    let former = &site.disks[&(row.primary, "db".to_owned())];
    let present = &site.disks[&(row.node, "db".to_owned())];
    assert!(!former.writes.is_subset(&present.writes));
}

#[test]
fn the_operator_finds_each_rule_of_standbys_that_is_left_out() {
    for (rules, expected) in [
        (Rules::PrimaryNeverFreezes, "outside of its period"),
        (Rules::FormerPrimaryThaws, "while its successor runs"),
        (Rules::CopiesSeemCurrent, "loses"),
    ] {
        let settings = ProptestConfig {
            cases: 2_000,
            max_shrink_iters: 0,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        let seeded = TestRng::deterministic_rng(settings.rng_algorithm);
        let mut runner = TestRunner::new_with_rng(settings, seeded);
        let found = search_with(rules, vec![WITH_STANDBY], standby_step(), &mut runner)
            .expect_err("a violation");
        assert!(found.to_string().contains(expected), "{rules:?}: {found}");
    }
}
