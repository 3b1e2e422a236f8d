//! Runs the demo's steps, and shows the duration and the number of failed requests for each.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};

use super::{
    clients::{AT_EACH, Clients},
    cluster::{Cluster, NODES, SERVICE},
    image, leader,
    load::{self, Tally},
    steps::{Steps, show},
};

/// A network, and a service that the published one reaches there by name.
const NETWORK: &str = "shop";
const BACKEND: &str = "stock";
/// Maximum time until a published port responds. It opens a moment after the first task is ready.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(20);
/// Number of requests to each node that are enough to reach all replicas.
const SAMPLES: usize = 20;
/// Time after which the other nodes send no more requests to a dead node.
const AVOIDED_AFTER: Duration = Duration::from_secs(1);
/// Minimum number of requests. The load runs until it is reached so that the number of failures
/// means something.
const REQUESTS_MIN: u64 = 3_000;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut steps = Steps::begin();
    form(cluster, &mut steps).await?;
    let second = serve(cluster, &mut steps).await?;
    super::route::add(cluster, &mut steps).await?;

    say!(
        "\n{AT_EACH} clients at each node's port send requests from here on, half of them over kept connections"
    );
    let mut clients = Clients::start(cluster);
    change(cluster, &second, &clients, &mut steps).await?;
    let tally = clients.tally();
    if tally.failed > 0 {
        bail!(
            "{} requests failed: {}",
            tally.failed,
            tally.failures.join("; ")
        );
    }
    let died = leader::lose(cluster, &mut clients, &mut steps).await?;

    while clients.tally().requests < REQUESTS_MIN {
        tokio::time::sleep(POLL).await;
    }
    let last = sample_replicas(cluster).await?;
    let tally = clients.finish().await;
    report(&tally, &last, died)?;
    say!("the whole demo took {:.1} s", steps.all().as_secs_f64());
    Ok(())
}

/// Forms a cluster of three managers that also run services.
async fn form(cluster: &mut Cluster, steps: &mut Steps) -> anyhow::Result<()> {
    for node in &mut cluster.nodes {
        steps.next(&node.name, "muster daemon");
        node.start().await?;
        steps.done(&format!(
            "at {}, with its socket at {}",
            node.daemon.address(),
            node.daemon.socket().display()
        ));
    }
    steps.next(&cluster.nodes[0].name, "muster init");
    cluster.init().await?;
    steps.done("a cluster of one node");

    let [first, others @ ..] = cluster.nodes.as_slice() else {
        bail!("a demo without nodes")
    };
    steps.next(&first.name, "muster join-token manager");
    let printed = first.muster(&["join-token", "manager"]).await?;
    let join = printed
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("muster join "));
    let join = join.context("`muster join-token` did not say how a host joins")?;
    steps.done("prints the command for the others");
    for node in others {
        steps.next(&node.name, join);
        node.muster(&join.split(' ').skip(1).collect::<Vec<_>>())
            .await?;
        steps.done("joined as a manager");
    }
    leader::all_up(cluster, 0).await?;
    steps.next(&first.name, "muster node ls");
    show(&first.muster(&["node", "ls"]).await?);
    steps.done(&format!("{NODES} managers, which also run services"));
    Ok(())
}

/// Creates a service with the first version and waits until it responds at every node. Returns the
/// second version's image.
async fn serve(cluster: &mut Cluster, steps: &mut Steps) -> anyhow::Result<String> {
    steps.next("", "making two images of the demo app");
    let first = cluster.make_image("1.0.0").await?;
    let second = cluster.make_image("2.0.0").await?;
    steps.done(&format!("{first}, {second}"));

    let network = talk(cluster, &first, steps).await?;
    let publish = format!("{}:{}", cluster.port, image::PORT);
    let health = format!("{}/healthz", image::PORT);
    let mut create = vec!["service", "create", "--replicas", "3", "--name", SERVICE];
    create.extend(["-p", &publish, "--health-http", &health]);
    create.extend(network.iter().flat_map(|network| ["--network", network]));
    create.push(&first);
    let node = &cluster.nodes[1];
    steps.next(&node.name, &format!("muster {}", create.join(" ")));
    node.muster(&create).await?;
    for number in 0..cluster.nodes.len() {
        first_response(cluster, number).await?;
    }
    steps.done("3 of 3 replicas ready");

    let targets: Vec<String> = (0..NODES)
        .map(|number| format!("http://{}", cluster.target(number)))
        .collect();
    steps.next(
        "",
        &format!("curl {}   ({SAMPLES} times each)", targets.join(" ")),
    );
    let seen = sample_replicas(cluster).await?;
    steps.done(&format!(
        "{} responses from {} replicas, 0 failed",
        SAMPLES * NODES,
        seen.len()
    ));
    if network.is_some() {
        call_by_name(cluster, steps).await?;
    }
    Ok(second)
}

/// Creates a network with a service that the other one calls by name. Returns the network, or `None`
/// if this host cannot have networks.
async fn talk(
    cluster: &Cluster,
    image: &str,
    steps: &mut Steps,
) -> anyhow::Result<Option<&'static str>> {
    if let Err(why) = muster_network::plumbing::probe(false).await {
        say!("\nthe demo goes on without a network between services: {why}");
        return Ok(None);
    }
    let node = &cluster.nodes[0];
    // Several demos can use one engine, which rejects subnets that overlap.
    let SocketAddr::V4(own) = node.daemon.address() else {
        bail!("the demo's nodes have IPv4 addresses");
    };
    let [_, a, b, _] = own.ip().octets();
    let subnet = format!("10.{}.{b}.0/24", 64 | a & 63);
    let make = ["network", "create", "--subnet", &subnet, NETWORK];
    steps.next(&node.name, &format!("muster {}", make.join(" ")));
    node.muster(&make).await?;
    steps.done("services in it find each other by name, on every node");
    let create = [
        "service",
        "create",
        "--replicas",
        "2",
        "--name",
        BACKEND,
        "--network",
        NETWORK,
        image,
    ];
    steps.next(&node.name, &format!("muster {}", create.join(" ")));
    node.muster(&create).await?;
    steps.done("2 of 2 replicas ready");
    Ok(Some(NETWORK))
}

/// Makes the published service call the other one.
async fn call_by_name(cluster: &Cluster, steps: &mut Steps) -> anyhow::Result<()> {
    let path = format!("/ask?name={BACKEND}&count={SAMPLES}");
    let target = cluster.target(0);
    steps.next("", &format!("curl 'http://{target}{path}'"));
    let response = load::get_path(target, &path).await?;
    show(&response);
    if let Some(failure) = response.lines().find(|line| line.contains(" failed: ")) {
        bail!("{SERVICE} did not reach {BACKEND}: {failure}");
    }
    let replicas = response.lines().count();
    steps.done(&format!(
        "{SERVICE} called {BACKEND} by its name, {SAMPLES} times; {replicas} replicas responded"
    ));
    Ok(())
}

async fn change(
    cluster: &Cluster,
    second: &str,
    clients: &Clients,
    steps: &mut Steps,
) -> anyhow::Result<()> {
    let [first, _, third] = cluster.nodes.as_slice() else {
        bail!("a demo of other than {NODES} nodes")
    };
    let scale = format!("{SERVICE}=5");
    steps.next(&third.name, &format!("muster service scale {scale}"));
    third.muster(&["service", "scale", &scale]).await?;
    steps.done(&counted("5 of 5 replicas ready", &clients.tally()));

    steps.next(
        &first.name,
        &format!("muster service update --image {second} {SERVICE}"),
    );
    first
        .muster(&["service", "update", "--image", second, SERVICE])
        .await?;
    steps.done(&counted("every replica runs 2.0.0", &clients.tally()));
    Ok(())
}

fn counted(text: &str, tally: &Tally) -> String {
    format!(
        "{text}; {} requests so far, {} failed",
        tally.requests, tally.failed
    )
}

pub(super) async fn first_response(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match load::get(cluster.target(number)).await {
            Ok(_) => return Ok(()),
            Err(error) if began.elapsed() > FIRST_RESPONSE_TIMEOUT => {
                let name = &cluster.nodes[number].name;
                return Err(error)
                    .with_context(|| format!("the published port of {name} did not respond"));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// Returns the distinct responses that all nodes give.
async fn sample_replicas(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let mut seen = BTreeSet::new();
    for number in 0..cluster.nodes.len() {
        for _ in 0..SAMPLES {
            seen.insert(load::get(cluster.target(number)).await?);
        }
    }
    Ok(seen)
}

/// Prints the results, and fails if a request failed without a good reason. Requests in flight
/// through the dead node may fail. Requests on kept connections to that node may also fail until
/// the other end has learned of its death.
fn report(tally: &Tally, last: &BTreeSet<String>, died: Instant) -> anyhow::Result<()> {
    let of = |version: &str| -> u64 {
        let wanted = format!("version {version} ");
        tally
            .responses
            .iter()
            .filter(|(body, _)| body.starts_with(&wanted))
            .map(|(_, count)| count)
            .sum()
    };
    say!(
        "\n{} requests: {} served by 1.0.0, {} by 2.0.0, {} failed; the slowest took {} ms",
        tally.requests,
        of("1.0.0"),
        of("2.0.0"),
        tally.failed,
        tally.slowest.as_millis()
    );
    if tally
        .failed_last
        .is_some_and(|began| began > died + AVOIDED_AFTER)
    {
        bail!(
            "requests failed that began more than {AVOIDED_AFTER:?} after the node died: {}",
            tally.failures.join("; ")
        );
    }
    if tally.failed > 0 {
        say!(
            "the failed requests were in flight through the dead node, or sent before the others noticed its death"
        );
    }
    if let Some(old) = last.iter().find(|body| !body.starts_with("version 2.0.0 ")) {
        bail!("after the update a request was still served by {old:?}");
    }
    Ok(())
}
