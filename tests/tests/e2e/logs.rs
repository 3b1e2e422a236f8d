//! The merged logs of a stack, and those of a lost host.

use std::{collections::BTreeSet, fs, process::Stdio};

use muster_lab::{require, wait};
use muster_tests::{
    binary, busybox,
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine,
    laptop::Laptop,
};

/// Deploys the stack `shop` with the services `s0`, `s1` and so on. Each logs `from` and its name.
fn deploy(daemon: &Daemon, services: usize, replicas: usize) {
    let mut text = "services:\n".to_owned();
    for n in 0..services {
        text.push_str(&format!(
            "  s{n}: {{image: 'sim:1', scale: {replicas}, environment: {{MUSTER_SIM_LOG: from \
             s{n}}}}}\n"
        ));
    }
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("compose.yml");
    fs::write(&file, text).expect("a file");
    let file = file.to_str().expect("UTF-8");
    daemon.ok(&["stack", "deploy", "--quiet", "-c", file, "shop"]);
}

#[muster_lab::test(gate)]
fn the_logs_of_100_services_on_one_node_are_complete() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    deploy(&daemon, 100, 2);
    let tasks = |services: &[&str]| {
        let logs = daemon.ok(&[&["stack", "logs", "--no-task-ids", "shop"][..], services].concat());
        let lines = logs.lines().filter(|line| line.contains("| from s"));
        lines
            .filter_map(|line| Some(line.split_once('@')?.0.to_owned()))
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(tasks(&[]).len(), 200);
    assert_eq!(tasks(&["--search", "FROM S7"]).len(), 22);
    assert_eq!(
        tasks(&["s7"]).into_iter().collect::<Vec<_>>(),
        ["shop_s7.1", "shop_s7.2"]
    );
}

#[muster_lab::test(full)]
fn a_followed_stack_gains_services_before_and_after_a_leader_change() {
    let mut cluster = Cluster::of(binary(), 3);
    cluster.wait_ready(0);
    let leader = cluster.leader();
    let via = cluster.after(leader);
    deploy(&cluster[via], 1, 1);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut follow = cluster[via]
        .muster(&["stack", "logs", "--follow", "shop"])
        .stdout(file.reopen().expect("the file"))
        .stderr(Stdio::null())
        .spawn()
        .expect("muster runs");
    let shows = |line: &str| {
        wait::until(line, || {
            let text = fs::read_to_string(file.path()).expect("the file");
            if text.contains(line) {
                Ok(())
            } else {
                Err(text)
            }
        });
    };
    shows("| from s0");
    deploy(&cluster[via], 2, 1);
    shows("| from s1");
    cluster[leader].kill();
    cluster[leader].restart();
    cluster.wait_ready(via);
    deploy(&cluster[via], 3, 1);
    shows("| from s2");
    follow
        .kill()
        .and_then(|()| follow.wait())
        .expect("it is ours");
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn the_last_lines_and_the_charts_outlast_the_host_of_the_leader() {
    require!(busybox::present());
    let mut laptop = Laptop::new(binary(), &engine::real(), 3);
    laptop.load_busybox(&["app:1"]);
    let lost = laptop.cluster.leader();
    let other = laptop.cluster.after(lost);
    let node = laptop.ok(&format!(
        "muster -H $SOCKET{lost} node inspect --format '{{{{.ID}}}}' self"
    ));
    laptop.ok(&format!(
        "admin service create -q --name web --constraint node.id=={node} \
         app:1 sh -c 'seq 500; exec sleep 999'"
    ));
    let times = |laptop: &Laptop| {
        let request = muster_proto::v1::UsageRequest {
            node_id: node.clone(),
            ..Default::default()
        };
        usage_times(&laptop.cluster[other], request)
    };
    // Two further points take at least 10 s, in which the managers copy several times.
    let count = wait::until("the usage", || times(&laptop)).len();
    let before = wait::until("two points", || {
        times(&laptop).and_then(|all| {
            all.get(count + 1)
                .map(|_| all[count])
                .ok_or_else(String::new)
        })
    });
    let logs = format!("muster -H $SOCKET{other} service logs --raw web");
    laptop.while_powered_off(lost, |laptop| {
        laptop.until(&format!(
            "{logs} 2>notice | cmp - <(seq 301 500); grep 'a manager has copied' notice"
        ));
        assert_eq!(
            laptop.ok(&format!("{logs} --tail 2 2>/dev/null")),
            "499\n500"
        );
        assert!(wait::until("the usage", || times(laptop)).contains(&before));
    });
    laptop.until(&format!("{logs} | grep -x 1"));
    assert!(wait::until("the usage", || times(&laptop)).contains(&before));
}

fn usage_times(
    daemon: &Daemon,
    request: muster_proto::v1::UsageRequest,
) -> Result<Vec<u64>, String> {
    let history = tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            let endpoint = tonic::transport::Endpoint::from_shared(format!(
                "unix://{}",
                daemon.socket().display()
            ))?;
            let mut client =
                muster_proto::v1::overview_client::OverviewClient::new(endpoint.connect().await?);
            anyhow::Ok(client.get_usage(request).await?.into_inner())
        });
    Ok(history
        .map_err(|error| error.to_string())?
        .points
        .iter()
        .map(|point| point.at)
        .collect())
}
