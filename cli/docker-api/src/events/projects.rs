//! Events of containers as Compose would have caused them: the engine's own with Compose's names and labels, and
//! further ones for the changes in this node's view of the projects.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_proto::v1;
use muster_types::{
    id::TaskId,
    project_containers::{ContainerHealth, ProjectContainer, ProjectView},
};
use serde_json::Value;
use tokio::{sync::watch, time::timeout};

use super::{
    embedded, host,
    period::{Lines, Period, now},
};
use crate::{api::Api, call::Call, daemon::Engine, filters::Filters, projects::shape};

/// Filters that apply to the converted events, and not in the engine.
const AFTER_CONVERSION: [&str; 2] = ["container", "label"];
/// Maximum time that the start of a new task waits for the view that has the task. A proxy reads the containers when it
/// receives that event.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

struct Follower {
    engine: Lines,
    /// Whether the engine has events for the results of health checks.
    engine_reports_health: bool,
    views: watch::Receiver<Arc<ProjectView>>,
    /// The view whose changes have been turned into events.
    reported: Arc<ProjectView>,
    /// Events for one change of the view.
    pending: VecDeque<Bytes>,
    filters: Filters,
}

/// Returns the events of this host. The stream ends when the engine's does.
pub(super) async fn events(
    api: &Api,
    call: &Call,
    period: Period,
    filters: &Filters,
) -> Option<Lines> {
    let engine = host::events(api, call, period, &filters.without(&AFTER_CONVERSION)).await?;
    let engine_reports_health = api.daemon.engine().await == Engine::Embedded;
    let mut views = api.daemon.projects().await;
    let reported = Arc::clone(&views.borrow_and_update());
    let follower = Follower {
        engine,
        engine_reports_health,
        views,
        reported,
        pending: VecDeque::new(),
        filters: filters.clone(),
    };
    let lines = stream::unfold(follower, |mut follower| async move {
        follower.next().await.map(|line| (line, follower))
    });
    Some(lines.boxed())
}

impl Follower {
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(line) = self.pending.pop_front() {
                return Some(line);
            }
            let line = tokio::select! {
                line = self.engine.next() => Some(line?),
                Ok(()) = self.views.changed() => None,
            };
            match line {
                Some(line) => {
                    let converted = convert_line(self.views.clone(), &self.filters, line).await;
                    self.pending.extend(converted);
                }
                None => self.report_view(),
            }
        }
    }

    fn report_view(&mut self) {
        let view = Arc::clone(&self.views.borrow_and_update());
        for event in changes(&self.reported, &view, self.engine_reports_health) {
            if embedded::passes(&self.filters, &event) {
                self.pending.push_back(embedded::line(&event));
            }
        }
        self.reported = view;
    }
}

/// Returns `None` if the event does not pass the filters.
async fn convert_line(
    mut views: watch::Receiver<Arc<ProjectView>>,
    filters: &Filters,
    line: Bytes,
) -> Option<Bytes> {
    let Ok(mut event) = serde_json::from_slice::<Value>(&line) else {
        return Some(line);
    };
    let known = views.wait_for(|view| !is_ahead_of(view, &event));
    drop(timeout(VIEW_TIMEOUT, known).await);
    let view = Arc::clone(&views.borrow());
    let engine_name = attribute(&event, "name").to_owned();
    convert(&view, &mut event);
    let id = event["Actor"]["ID"].as_str().unwrap_or_default();
    let names = [id, attribute(&event, "name"), engine_name.as_str()];
    let is_named = |wanted: &str| names.iter().any(|name| name.starts_with(wanted));
    let attributes = shape::strings(&event["Actor"]["Attributes"]);
    let passes =
        filters.passes("container", is_named) && filters.passes_labels("label", &attributes);
    passes.then(|| format!("{event}\n").into())
}

fn attribute<'e>(event: &'e Value, name: &str) -> &'e str {
    let value = &event["Actor"]["Attributes"][name];
    value.as_str().unwrap_or_default()
}

/// Returns whether the event has just begun a task of this node that the view lacks.
fn is_ahead_of(view: &ProjectView, event: &Value) -> bool {
    let Ok(task) = attribute(event, shape::TASK_LABEL).parse::<TaskId>() else {
        return false;
    };
    let node = view.node_id.map(|node| node.to_string());
    let happened_at = Duration::from_nanos(event["timeNano"].as_u64().unwrap_or_default());
    (event["Action"] == "create" || event["Action"] == "start")
        && now().saturating_sub(happened_at) < VIEW_TIMEOUT
        && node.as_deref() == Some(attribute(event, shape::NODE_LABEL))
        && !view.containers.contains_key(&task)
        && !view.other_tasks.contains(&task)
}

/// The events of every task of a slot have Compose's name, because a container of Compose keeps it through a restart.
fn convert(view: &ProjectView, event: &mut Value) {
    if event["Type"] == "network" {
        let engine_name = attribute(event, "name").to_owned();
        if let Some((name, id)) = shape::cluster_network(&engine_name) {
            event["Actor"]["Attributes"]["name"] = name.into();
            event["Actor"]["ID"] = id.to_string().into();
        }
    } else if event["Type"] == "container"
        && let Some(container) = shape::local_task(view, &event["Actor"]["Attributes"])
    {
        let attributes = &mut event["Actor"]["Attributes"];
        shape::add_compose_labels(attributes, &container.identity);
        attributes["name"] = container.identity.name.clone().into();
    }
}

/// Returns the events that the engine does not report.
fn changes(
    before: &ProjectView,
    after: &ProjectView,
    engine_reports_health: bool,
) -> Vec<v1::HostEvent> {
    let mut events = Vec::new();
    for (task, container) in &after.containers {
        if !container.is_running {
            continue;
        }
        let previous = before.containers.get(task);
        // Compose would have replaced a container for another name or port, and proxies wait for that event.
        let is_new = previous.is_none_or(|previous| {
            let has_moved = container.remote.is_some() && previous.addresses != container.addresses;
            // The variables of a remote container arrive only once a stack of this node reads them.
            previous.identity != container.identity
                || previous.remote != container.remote
                || has_moved
        });
        if is_new {
            events.push(event("start", *task, container));
        }
        let health = container.health.unwrap_or(ContainerHealth::Healthy);
        let has_new_health = health != ContainerHealth::Starting
            && previous.is_some_and(|previous| previous.health != container.health);
        let is_reported =
            engine_reports_health && container.remote.is_none() && container.has_health_check;
        if has_new_health && !is_reported {
            let action = format!("health_status: {}", health.as_str());
            events.push(event(&action, *task, container));
        }
    }
    for (task, container) in &before.containers {
        if container.remote.is_some() && !after.containers.contains_key(task) {
            events.push(event("die", *task, container));
            events.push(event("destroy", *task, container));
        }
    }
    events
}

fn event(action: &str, task: TaskId, container: &ProjectContainer) -> v1::HostEvent {
    let mut attributes = shape::compose_labels(&container.identity);
    if let Some(remote) = &container.remote {
        attributes = shape::remote_labels(task, container, remote);
        attributes.insert("image".to_owned(), remote.image.clone());
    }
    attributes.insert("name".to_owned(), container.identity.name.clone());
    v1::HostEvent {
        at: u64::try_from(now().as_nanos()).unwrap_or(u64::MAX),
        id: container.container_id.clone().unwrap_or_default(),
        action: action.to_owned(),
        attributes,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::projects::tests::{LOCAL, REMOTE, sample_view};

    fn actions(before: &ProjectView, after: &ProjectView) -> Vec<String> {
        let events = changes(before, after, true);
        events
            .iter()
            .map(|event| format!("{} {}", event.attributes["name"], event.action))
            .collect()
    }

    #[test]
    fn a_container_of_another_node_starts_becomes_healthy_and_dies() {
        let healthy = sample_view();
        let mut starting = healthy.clone();
        let remote = starting.containers.get_mut(&REMOTE).expect("a task");
        remote.health = Some(ContainerHealth::Starting);
        let mut without = healthy.clone();
        without.containers.remove(&REMOTE);
        assert_eq!(actions(&without, &starting), ["blog-app-1 start"]);
        assert_eq!(
            actions(&starting, &healthy),
            ["blog-app-1 health_status: healthy"]
        );
        assert_eq!(
            actions(&healthy, &without),
            ["blog-app-1 die", "blog-app-1 destroy"]
        );
        assert!(actions(&healthy, &healthy).is_empty());
    }

    #[test]
    fn only_a_readiness_check_gets_an_event_beside_those_of_the_embedded_engine() {
        let mut starting = sample_view();
        let local = starting.containers.get_mut(&LOCAL).expect("a task");
        local.health = Some(ContainerHealth::Starting);
        let mut ready = sample_view();
        assert!(actions(&starting, &ready).is_empty());

        let local = ready.containers.get_mut(&LOCAL).expect("a task");
        local.has_health_check = false;
        assert_eq!(
            actions(&starting, &ready),
            ["my-web health_status: healthy"]
        );
    }

    #[test]
    fn the_arrival_of_variables_is_a_start() {
        let mut before = sample_view();
        let container = before.containers.get_mut(&REMOTE).expect("a task");
        container.remote.as_mut().expect("another node").env.clear();
        assert_eq!(actions(&before, &sample_view()), ["blog-app-1 start"]);
    }

    #[test]
    fn a_change_of_the_exposed_ports_is_a_start() {
        let before = sample_view();
        let mut after = before.clone();
        let local = after.containers.get_mut(&LOCAL).expect("a task");
        local.identity.exposed_ports.clear();
        assert_eq!(actions(&before, &after), ["my-web start"]);
    }

    #[test]
    fn an_event_of_the_engine_gets_the_name_and_the_labels_of_compose() {
        let attributes = json!({"name": "shop_web.1.x", "muster.task": LOCAL.to_string()});
        let mut event = json!({"Type": "container", "Actor": {"Attributes": attributes}});
        convert(&sample_view(), &mut event);
        assert_eq!(attribute(&event, "name"), "my-web");
        assert_eq!(attribute(&event, "com.docker.compose.project"), "shop");
    }
}
