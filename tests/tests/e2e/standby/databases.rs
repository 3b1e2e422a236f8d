//! PostgreSQL, MariaDB and SQLite through cuts of power and network at the steps of a round and of a promotion.
//!
//! The full tier has each step and each kind of cut. `MUSTER_KILLS=all` has all their combinations.

use std::env;

use muster_lab::{
    ledger::{Loss, TaskStart},
    machine::ProcessKind,
    require,
};
use muster_tests::ledger;

use super::{AUTOMATIC, Project, VOLUME, boot};

#[derive(Clone, Copy, Debug)]
enum RoundStep {
    /// The standby has blocks in its side files.
    Receiving,
    /// The tasks are frozen for the last pass.
    Frozen,
    /// The standby has committed the round, and changes its copy.
    Applying,
}

#[derive(Clone, Copy, Debug)]
enum PromotionStep {
    /// The managers have pinned the volumes to the standby.
    Promoted,
    /// The tasks run there, and the databases recover.
    Starting,
}

#[derive(Clone, Copy, Debug)]
enum Side {
    Primary,
    Standby,
}

#[derive(Clone, Copy, Debug)]
enum Cut {
    Power,
    Network,
}

/// A cut during a round, which ends with a promotion. A second cut may hit the standby during that.
type Case = (RoundStep, Side, Cut, Option<(PromotionStep, Cut)>);

fn cases() -> Vec<Case> {
    use self::{Cut::*, PromotionStep::*, RoundStep::*, Side::*};

    if !env::var("MUSTER_KILLS").is_ok_and(|kills| kills == "all") {
        return vec![
            (Frozen, Primary, Power, Some((Promoted, Power))),
            (Receiving, Primary, Network, None),
            (Applying, Standby, Power, None),
            (Receiving, Standby, Network, Some((Starting, Network))),
        ];
    }
    let mut cases = Vec::new();
    for cut in [Power, Network] {
        for step in [Receiving, Frozen, Applying] {
            cases.extend([Primary, Standby].map(|side| (step, side, cut, None)));
        }
        for step in [Promoted, Starting] {
            cases.push((Receiving, Primary, Power, Some((step, cut))));
        }
    }
    cases
}

impl Project {
    fn cut(&self, host: usize, cut: Cut) {
        match cut {
            Cut::Power => self.cluster.power_off(host),
            Cut::Network => self.cluster.isolate(host),
        }
    }

    fn repair(&self, host: usize, cut: Cut) {
        match cut {
            Cut::Power => self.cluster.power_on(host),
            Cut::Network => self.cluster.reconnect(),
        }
    }

    /// Holds the next round at a step, makes the cut, and lets the round continue if it can.
    fn cut_in_round(&self, step: RoundStep, [primary, standby]: [usize; 2], host: usize, cut: Cut) {
        let (held, step) = match step {
            RoundStep::Receiving => (standby, "receiving"),
            RoundStep::Frozen => (primary, "frozen"),
            RoundStep::Applying => (standby, "applying"),
        };
        let machine = &self.cluster.machines[held];
        let processes = machine.find(ProcessKind::Volume);
        let ids: Vec<_> = processes
            .iter()
            .map(|process| process.pid.to_string())
            .collect();
        let script = ledger::file("hold-round");
        self.cluster.on(
            held,
            &format!("{} {step} {}", script.display(), ids.join(" ")),
        );
        self.cut(host, cut);
        if held != host || matches!(cut, Cut::Network) {
            machine.signal("CONT", &processes).expect("the host runs");
        }
    }

    fn cut_in_promotion(&self, step: PromotionStep, standby: usize, cut: Cut) {
        let name = self.cluster.name(standby);
        match step {
            PromotionStep::Promoted => {
                let command = format!("muster volume inspect --format '{{{{.Node}}}}' {VOLUME}");
                self.cluster.until_shown(&command, name);
            }
            PromotionStep::Starting => {
                self.cluster.until_on(standby, "pgrep -x mariadbd");
            }
        }
        self.cut(standby, cut);
        self.cluster.until_node(standby, "Down");
        self.repair(standby, cut);
    }

    /// Loses the primary before the standby returns, so the promotion shows what the interrupted round has left.
    fn lose_primary_too(&self, [primary, standby]: [usize; 2], task: TaskStart, cut: Cut) {
        assert_eq!(self.client.wait_serving(primary), task);
        self.cluster.power_off(primary);
        self.repair(standby, cut);
        if matches!(cut, Cut::Power) {
            // After a reboot only the wall clock knows the copy's age, and no automatic failover relies on that.
            self.cluster
                .until(&format!("muster volume promote --yes --detach {VOLUME}"));
        }
    }
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 45)]
fn three_databases_and_their_uploads_are_intact_after_a_cut_at_each_step() {
    require!(ledger::databases_present());
    let cluster = boot(3);
    ledger::load_images(&cluster, &["postgres", "mariadb", "python"]);
    ledger::write_project(&cluster, "databases.yml", AUTOMATIC);
    cluster.sh("muster node update --availability pause host1; muster up --quiet");
    let mut project = Project::deployed(cluster);

    for case in cases() {
        project.cluster.note(&format!("== {case:?}"));
        let (step, side, cut, second_cut) = case;
        let (primary, standby, task) = project.protected();
        let hosts = [primary, standby];
        let primary_cut = match side {
            Side::Primary => {
                project.cut_in_round(step, hosts, primary, cut);
                cut
            }
            Side::Standby => {
                project.cut_in_round(step, hosts, standby, cut);
                project.lose_primary_too(hosts, task, cut);
                Cut::Power
            }
        };
        if let Some((step, cut)) = second_cut {
            project.cut_in_promotion(step, standby, cut);
        }
        project.fails_over_to(standby, task);

        project.repair(primary, primary_cut);
        assert_eq!(project.wait_copy(), primary);
        assert_eq!(project.check(standby), Loss::default());
    }
}
