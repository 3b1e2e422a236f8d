//! What `cluster check` and plans say about the sites of a stack.

use std::{sync::Arc, time::Duration};

use muster_core::{
    cluster::host_loss::{self, HostLoss, LossQuery},
    command::{Command, VolumeCommand},
    routing,
};
use muster_types::{
    id::NodeId,
    node::NodeState,
    problem::{Problem, ProblemCause, SubjectKind},
    route::table::RouteTable,
    service::MAY_STOP_LABEL,
    stack::RevisionStatus,
};

use super::harness::{StackFile, StackWorld};
use crate::{
    operations::view,
    world::{World, node_id},
};

const WEB: &str = "web replicas=2 max-per-node=1 route=shop.test:80 after=migrate";
const MIGRATE: &str = "migrate image=job-1 job=1 restart=none after=db";

fn empty() -> StackWorld {
    let mut shop = StackWorld::new();
    shop.world.commit(Command::Volumes(VolumeCommand::Confirm));
    shop
}

fn shop(db: &str) -> StackWorld {
    let mut shop = empty();
    let file = StackFile::new(&[db, MIGRATE, WEB]);
    assert_eq!(shop.deploy(&file), RevisionStatus::Deployed);
    shop.run_for(Duration::from_secs(5));
    shop
}

/// The managers are no nodes of the test, so no loss takes the quorum.
fn query(world: &World) -> LossQuery {
    let routed = routing::services(&world.state).into_iter();
    LossQuery {
        voters: (11..=13).map(|node| (node_id(node), true)).collect(),
        routes: Arc::new(RouteTable {
            services: routed.map(|(id, routed)| (id, Arc::new(routed))).collect(),
            ..RouteTable::default()
        }),
        ..LossQuery::default()
    }
}

fn node_of_db(shop: &StackWorld) -> NodeId {
    let mut tasks = shop.world.state.tasks_of_service(shop.service("db").id);
    let task = tasks.find(|task| task.is_active()).expect("a task");
    task.node_id.expect("a node")
}

fn losses(world: &World) -> Vec<HostLoss> {
    host_loss::check(view(world), &query(world))
}

fn loss_of_db(shop: &StackWorld) -> HostLoss {
    let node = node_of_db(shop);
    let mut losses = losses(&shop.world).into_iter();
    losses
        .find(|loss| loss.nodes.contains(&node))
        .expect("a loss")
}

fn sentences(world: &World, loss: &HostLoss) -> Vec<String> {
    let sites = loss.sites.iter();
    sites.map(|site| site.describe(world.now)).collect()
}

fn advice(loss: &HostLoss) -> String {
    let steps = loss.effects.iter().filter_map(|effect| effect.next_step());
    let steps: Vec<String> = steps.map(|step| step.to_string()).collect();
    steps.join("\n")
}

#[test]
fn a_site_is_offline_without_the_host_of_a_service_that_it_depends_on() {
    let shop = shop("db pinned=data");
    for loss in losses(&shop.world) {
        let expected: &[&str] = if loss.nodes.contains(&node_of_db(&shop)) {
            &[
                "shop.test is offline until the host returns; no backup of volume data outlives the host",
            ]
        } else {
            &[]
        };
        assert_eq!(sentences(&shop.world, &loss), expected);
    }
}

#[test]
fn a_site_is_only_interrupted_by_a_service_that_restarts() {
    let shop = shop("db");
    assert_eq!(
        sentences(&shop.world, &loss_of_db(&shop)),
        ["shop.test is interrupted by the restart of service db"]
    );
}

#[test]
fn a_site_is_offline_without_the_service_that_authenticates_its_requests() {
    let mut shop = empty();
    let web = "web replicas=2 max-per-node=1 route=shop.test:80,forward-auth=http://db:9091/";
    let file = StackFile::new(&["db pinned=data", web]);
    assert_eq!(shop.deploy(&file), RevisionStatus::Deployed);
    shop.run_for(Duration::from_secs(5));
    let said = sentences(&shop.world, &loss_of_db(&shop)).join("\n");
    assert!(said.starts_with("shop.test is offline"), "{said}");
}

#[test]
fn an_accepted_stop_still_takes_the_site_offline() {
    let mut shop = shop("db pinned=data");
    let db = shop.service("db").clone();
    let mut spec = Box::new(db.spec);
    spec.labels
        .insert(MAY_STOP_LABEL.to_owned(), "true".to_owned());
    shop.world.commit(Command::UpdateService {
        id: db.id,
        version: db.version,
        spec,
    });
    shop.run_for(Duration::from_secs(5));
    let loss = loss_of_db(&shop);
    let said = sentences(&shop.world, &loss).join("\n");
    assert!(
        said.starts_with("shop.test is offline until the host returns, as may_stop allows"),
        "{said}"
    );
    assert!(advice(&loss).contains("muster volume backup data"));
}

#[test]
fn a_site_that_is_offline_survives_no_further_loss() {
    let mut shop = shop("db pinned=data");
    let node = node_of_db(&shop);
    shop.world.set_liveness(node, NodeState::Down);
    shop.run_for(Duration::from_secs(60));
    let losses = losses(&shop.world);
    assert_eq!(losses.len(), 2);
    for loss in losses {
        assert_eq!(
            sentences(&shop.world, &loss),
            ["shop.test is offline, and lacks service db already"]
        );
    }
}

#[test]
fn a_site_that_fails_its_clients_survives_no_loss() {
    let shop = shop("db");
    let errors = ProblemCause::RouteFailing {
        route: "shop.test".to_owned(),
        errors: 10,
        requests: 10,
    };
    let refusals = ProblemCause::PortRefused {
        detail: String::new(),
    };
    for (cause, offline) in [(errors, None), (refusals, Some("shop.test".to_owned()))] {
        let problem = Problem {
            stack: muster_types::stack::owner(&shop.service("web").spec.labels).map(str::to_owned),
            offline: offline.into_iter().collect(),
            ..Problem::new(SubjectKind::Service, "web", cause)
        };
        let query = LossQuery {
            problems: vec![problem],
            ..query(&shop.world)
        };
        let losses = host_loss::check(view(&shop.world), &query);
        assert_eq!(losses.len(), 3);
        for loss in losses {
            assert_eq!(
                sentences(&shop.world, &loss),
                ["shop.test fails already, because of service web; see `muster status`"]
            );
        }
    }
}

#[test]
fn the_advice_for_a_stack_names_keys_and_silences_nothing() {
    for (db, key) in [
        ("db pinned=data", "`x-muster.standby.max_loss`"),
        ("db pinned=data", "`services.db.volumes`"),
        (
            "db avoid=n2 avoid=n3",
            "`services.db.deploy.placement.constraints`",
        ),
        ("db volume=cache", "`volumes.cache.x-muster.scope`"),
    ] {
        let advice = advice(&loss_of_db(&shop(db)));
        assert!(advice.contains(key), "{advice}");
        assert!(!advice.contains("may_stop"), "{advice}");
        assert!(!advice.contains("service update"), "{advice}");
    }
}

#[test]
fn a_plan_names_the_site_that_a_loss_would_take_offline() {
    let mut shop = empty();
    let file = StackFile::new(&["db pinned=data", MIGRATE, WEB]);
    let after = shop.plan(&file).expect("a plan").result.expect("a state");
    let world = &shop.world;
    assert_eq!(
        host_loss::warnings(view(world), &after, query(world).voters),
        [
            "the loss of one node would then stop service db, and take shop.test offline; `muster cluster check` \
          shows why"
        ]
    );
}
