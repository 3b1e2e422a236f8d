//! Order in which the tasks of a host stop. Specs name no dependencies, so the order follows from what
//! clients and servers usually look like. Pure.

use muster_types::{
    assignment::{Assignment, IngressService},
    mount::Mount,
};

/// Tasks of one stage stop together, after those of all smaller stages. The order of the fields is the policy:
/// a proxy stops before its application, and a database after both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShutdownStage {
    keeps_data: bool,
    publishes_no_port: bool,
}

impl ShutdownStage {
    pub(super) fn of(assignment: &Assignment, published: &[IngressService]) -> Self {
        let template = &assignment.template;
        let has_ingress = published
            .iter()
            .any(|service| service.service_id == assignment.service_id);
        Self {
            keeps_data: template
                .spec
                .container
                .mounts
                .iter()
                .any(Mount::is_exclusive),
            publishes_no_port: !has_ingress && template.host_ports.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::parse;

    use super::*;
    use crate::task::fixture;

    fn stage(mount: &str, is_published: bool) -> ShutdownStage {
        let mut assignment = Assignment::clone(&fixture::assignment(1));
        let container = &mut Arc::make_mut(&mut assignment.template).spec.container;
        container.mounts = vec![parse::mount(mount).unwrap()];
        let published = is_published.then(|| IngressService {
            service_id: assignment.service_id,
            ports: Vec::new(),
            backends: Vec::new(),
            is_primary: false,
        });
        ShutdownStage::of(&assignment, published.as_slice())
    }

    #[test]
    fn clients_stop_before_their_servers() {
        let proxy = stage("type=bind,source=/var/run/docker.sock,target=/s", true);
        let application = stage("type=volume,source=assets,target=/a,readonly", false);
        let blog = stage("type=volume,source=uploads,target=/u", true);
        let database = stage("type=bind,source=/srv/db,target=/d", false);
        assert!(proxy < application && application < blog && blog < database);
    }
}
