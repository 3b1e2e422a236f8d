//! The findings as the command line prints them.

use expect_test::expect;

use super::FakeInputs;
use crate::{advice, finding};

#[test]
fn each_kind_has_one_line_and_the_dangerous_ones_come_first() {
    let unset = (0..600)
        .map(|number| format!("V{number:03}"))
        .collect::<Vec<_>>()
        .join(", ");
    let text = format!(
        "services:
  a: {{image: 'app:1', domainname: $A, environment: [{unset}], mac_address: x}}
  b: {{image: 'app:1', domainname: $B, mac_address: x}}
  c: {{image: 'postgres:17', cpuset: '0', volumes: [/data], deploy: {{mode: replicated-job}}}}"
    );
    let (stack, mut findings) = FakeInputs::of(&text).stack();
    advice::add(&stack, &mut findings);
    let lines = finding::summarized(findings.list());
    let lines: Vec<_> = lines.iter().map(ToString::to_string).collect();
    expect![[r#"
        compose.yml:4:29: error: services.c.cpuset: muster cannot enforce this: containers use all cores, up to the limit in cpus; remove it if the service may run without it
        compose.yml:4:3: warning: services.c.volumes: the data in /data is lost with each task, because its volume has no name; name one if the data matters
        compose.yml:2:35: warning: the variables A and B are not set, so empty strings are used; set them, or write $$ for a dollar sign
        compose.yml:2:3654: warning: services.a.mac_address: this has no effect: the engine chooses the address of each container (also in another place)
        compose.yml:2:53: warning: services.a.environment: V000, V001, V002, V003, V004 and 595 more are not set in your environment, so the containers run without them, even if the image sets them; write a value, or "" for an empty one
        compose.yml:2:3: advice: services.a: there is no health check, so connections go to a task as soon as it runs; add healthcheck, unless the image has one (also in another place)
        compose.yml:2:3: advice: services.a: there is no memory limit, so a task is killed at 1GiB, unless the cluster has another default; set deploy.resources.limits.memory (also in 2 other places)"#]].assert_eq(&lines.join("\n"));
}
