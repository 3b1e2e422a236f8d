//! What `muster status` says about the clients of a stack, and the ports that its new tasks wait for.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_core::{
    assign::awaited_ports,
    cluster::problems::{self, LeaderFacts},
    routing::{self, traffic::RouteTraffic},
    services::sidecar_owners::SidecarOwners,
    volumes::node_name,
};
use muster_types::{
    assignment::AwaitedPorts,
    id::TaskId,
    problem::{Incident, Problem, SiteState},
    route::{
        report::{RequestCounts, TaskListeners},
        table::RouteTable,
    },
    task::Task,
};

use super::harness::{StackFile, StackWorld};

const SITE: &str = "shop.test";

/// A stack, with what the nodes have reported to the leader.
struct ObservedStack {
    stack: StackWorld,
    traffic: RouteTraffic,
    listeners: BTreeMap<TaskId, TaskListeners>,
}

fn shop(api: &str) -> StackFile {
    StackFile::new(&[
        "db",
        "migrate image=job-1 job=1 restart=none after=db",
        &format!("api image={api} after=migrate"),
        "web route=shop.test:80 after=api",
        "blog route=blog.test:80",
        "admin route=admin.test:80 replicas=0 after=db",
    ])
}

fn listeners(open: &[u16], closed: &[u16]) -> TaskListeners {
    TaskListeners {
        open: open.iter().copied().collect(),
        closed: closed.iter().copied().collect(),
        ..TaskListeners::default()
    }
}

impl ObservedStack {
    fn deploy(file: &StackFile) -> Self {
        let mut stack = StackWorld::new();
        stack.deploy(file);
        Self {
            stack,
            traffic: RouteTraffic::default(),
            listeners: BTreeMap::new(),
        }
    }

    /// One client gets two errors a second.
    fn fail_for(&mut self, seconds: u32) {
        let counts = RequestCounts {
            statuses: [0, 0, 0, 0, 2],
            errors: 2,
            ..RequestCounts::default()
        };
        let report = BTreeMap::from([(SITE.to_owned(), counts)]);
        for _ in 0..seconds {
            self.stack.run_for(Duration::from_secs(1));
            self.traffic
                .record(&BTreeMap::new(), &report, self.stack.world.now);
        }
    }

    fn tasks(&self, service: &str) -> Vec<&Task> {
        let tasks = self
            .stack
            .world
            .state
            .tasks_of_service(self.stack.service(service).id);
        tasks.filter(|task| task.is_active()).collect()
    }

    /// Leaves out that these clusters have no store for backups.
    fn problems(&self) -> Vec<Problem> {
        let world = &self.stack.world;
        let services = routing::services(&world.state).into_iter();
        let routes = RouteTable {
            services: services
                .map(|(id, routed)| (id, Arc::new(routed)))
                .collect(),
            ..RouteTable::default()
        };
        let nodes = world.state.nodes();
        let facts = LeaderFacts {
            now: world.now,
            liveness: world.liveness(),
            voters: &BTreeMap::new(),
            closed_ports: &BTreeMap::new(),
            routes: &routes,
            dead_ports: &Default::default(),
            listeners: &self.listeners,
            route_traffic: &self.traffic,
            probers: &[],
            foreign_writers: &BTreeMap::new(),
            failed_pins: &BTreeMap::new(),
            missed_writes: &[],
            volume_sizes: &BTreeMap::new(),
            node_names: &nodes
                .map(|node| (node.id, node_name(&world.state, node.id)))
                .collect(),
        };
        let mut problems = problems::list(&world.state, &facts);
        problems.retain(|problem| problem.cause.kind() != "backup-missing");
        problems
    }

    fn headlines(&self) -> Vec<String> {
        let problems = self.problems();
        Incident::group(&problems)
            .iter()
            .map(Incident::headline)
            .collect()
    }

    /// Makes every task of the service fail, without a rollback.
    fn crash(&mut self, service: &str) {
        self.stack.update_by_hand(service, "order=stop-first");
        self.stack.update_by_hand(service, "action=continue");
        self.stack.update_by_hand(service, "image=broken");
        self.stack.run_for(Duration::from_mins(1));
    }
}

#[test]
fn a_release_that_fails_its_requests_is_a_problem_until_its_rollback() {
    let mut observed = ObservedStack::deploy(&shop("api-1"));
    observed.stack.deploy(&shop("api-2"));
    observed.fail_for(20);
    assert_eq!(observed.headlines(), [""; 0]);
    observed.fail_for(20);
    assert_eq!(
        observed.headlines(),
        ["shop.test is failing, because service web responds with errors"]
    );
    let problems = observed.problems();
    assert_eq!(SiteState::of(SITE, &problems), SiteState::Failing);
    assert_eq!(SiteState::of("blog.test", &problems), SiteState::Serving);
    assert!(
        problems[0]
            .to_string()
            .contains("muster stack rollback shop"),
        "{}",
        problems[0]
    );
    observed.stack.roll_back(None);
    assert_eq!(observed.headlines(), [""; 0]);
}

#[test]
fn a_rollback_is_no_step_for_a_site_whose_database_was_stopped() {
    let mut observed = ObservedStack::deploy(&shop("api-1"));
    observed.stack.deploy(&shop("api-2"));
    observed.stack.update_by_hand("db", "replicas=0");
    observed.fail_for(45);
    let problems = observed.problems();
    assert_eq!(problems[0].cause.kind(), "route-failing");
    assert!(
        !problems[0].to_string().contains("rollback"),
        "{}",
        problems[0]
    );
}

#[test]
fn an_incident_names_the_sites_that_depend_on_its_service() {
    let mut observed = ObservedStack::deploy(&shop("api-1"));
    observed.crash("db");
    assert_eq!(
        observed.headlines(),
        ["shop.test is impaired, and db is offline, because service db keeps failing"]
    );
    observed.fail_for(40);
    assert_eq!(
        observed.headlines(),
        ["shop.test is failing, and db is offline, because service db keeps failing"]
    );
}

#[test]
fn the_errors_of_a_site_that_is_offline_are_no_second_problem() {
    let mut observed = ObservedStack::deploy(&shop("api-1"));
    observed.crash("web");
    observed.fail_for(40);
    assert_eq!(
        observed.headlines(),
        ["shop.test is offline, because service web keeps failing"]
    );
}

#[test]
fn a_service_is_a_problem_only_if_no_task_listens_at_any_published_port() {
    let file = StackFile::new(&["web replicas=2 port=8080:80 port=8443:443"]);
    let mut observed = ObservedStack::deploy(&file);
    let tasks: Vec<TaskId> = observed.tasks("web").iter().map(|task| task.id).collect();
    observed
        .listeners
        .insert(tasks[0], listeners(&[], &[80, 443]));
    assert_eq!(
        observed.headlines(),
        [""; 0],
        "nothing is known of the other task"
    );
    observed
        .listeners
        .insert(tasks[1], listeners(&[443], &[80]));
    assert_eq!(observed.headlines(), [""; 0]);
    observed
        .listeners
        .insert(tasks[1], listeners(&[], &[80, 443]));
    let problems = observed.problems();
    assert_eq!(problems[0].cause.kind(), "port-refused");
    assert!(
        problems[0]
            .reason()
            .contains("nothing listens at ports 80 and 443"),
        "{}",
        problems[0]
    );
    assert_eq!(SiteState::of("web", &problems), SiteState::Offline);
}

#[test]
fn a_new_task_waits_for_the_published_ports_of_its_predecessor() {
    for mode in ["port", "host-port"] {
        let file = |image: &str, target: u16| {
            StackFile::new(&[&format!(
                "web image={image} {mode}=8080:{target} {mode}=8090:90 {mode}=8091:91"
            )])
        };
        let mut observed = ObservedStack::deploy(&file("first", 80));
        let images = &mut observed.stack.world.agents.images;
        images.entry("slow".to_owned()).or_default().start = Some(Duration::from_secs(20));
        let plan = observed.stack.plan(&file("slow", 81)).expect("a plan");
        observed.stack.begin(plan);
        observed.stack.run_for(Duration::from_secs(10));
        let state = &observed.stack.world.state;
        let tasks = observed.tasks("web").into_iter();
        let sidecar_owners = SidecarOwners::new(state);
        let awaited = tasks.filter_map(|task| {
            awaited_ports::of(state, &sidecar_owners, task.id, |_| listeners(&[80], &[90]))
        });
        let expected = AwaitedPorts {
            targets: [81].into(),
            are_required: true,
            undecided: [91].into(),
        };
        assert_eq!(awaited.collect::<Vec<_>>(), [expected], "{mode}");
    }
}
