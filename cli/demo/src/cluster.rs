//! Everything that the demo uses: a directory, three daemons, two images, and the containers that the
//! daemons start.

mod removal;

use std::{
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    path::Path,
};

use anyhow::{Context, ensure};
use bollard::{Docker, query_parameters::ListContainersOptionsBuilder};
use muster_child_daemon::{Daemon, Loopback, PORT};
use muster_cli::commands::standalone::demo::Args;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{engine::Engine, image, node::Node};

pub(super) const NODES: usize = 3;
pub(super) const SERVICE: &str = "web";
/// Number of ports that are tried for the service, from the app's own port on.
const PORTS_TRIED: u16 = 200;

#[derive(Debug)]
pub(super) struct Cluster {
    engine: Engine,
    pub(super) nodes: Vec<Node>,
    /// Deleted when the demo exits, kept with `--keep`.
    dir: TempDir,
    /// Repository name that is unique to this demo so that two demos never share an image.
    repository: String,
    images: Vec<String>,
    /// Builds in progress.
    builds: JoinSet<anyhow::Result<String>>,
    /// Cluster id, by which the demo's containers are found. No container is created before the id
    /// is known.
    id: Option<String>,
    pub(super) port: u16,
}

impl Cluster {
    pub(super) async fn prepare(engine: Engine, args: &Args) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("muster-demo-")
            .tempdir()
            .context("cannot make a temporary directory")?;
        let network = Loopback::random();
        ensure!(
            network.is_free(PORT),
            "no loopback address with a free port {PORT} was found; the demo needs Linux, where \
             127.0.0.0/8 is this host's"
        );
        let port = args.port.or_else(|| {
            let mut ports = image::PORT..image::PORT + PORTS_TRIED;
            ports.find(|port| network.is_free(*port))
        });
        let program = std::env::current_exe().context("cannot find the muster binary itself")?;
        let node = |number| {
            let name = format!("node{}", number + 1);
            let place = network.place(number);
            let mut daemon = Daemon::new(&program, &dir.path().join(&name), place);
            daemon.flags = match &engine {
                Engine::Docker(_) => vec![
                    "--engine=docker".into(),
                    "--docker-socket".into(),
                    (&args.docker_socket).into(),
                ],
                Engine::Embedded => vec!["--engine=embedded".into()],
            };
            // A Ctrl-C must reach only the demo, which then stops the daemons in order.
            daemon.own_group = true;
            Node { name, daemon }
        };
        Ok(Self {
            nodes: (0..NODES).map(node).collect(),
            engine,
            dir,
            repository: format!("muster-demo-{:06x}", rand::random::<u32>() & 0xff_ffff),
            images: Vec::new(),
            builds: JoinSet::new(),
            id: None,
            port: port.context("no free port to publish the demo on; name one with --port")?,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the address of a node's published port.
    pub(super) fn target(&self, number: usize) -> SocketAddr {
        (self.nodes[number].daemon.address().ip(), self.port).into()
    }

    pub(super) async fn make_image(&mut self, version: &str) -> anyhow::Result<String> {
        let reference = format!("{}:{version}", self.repository);
        // Note the image before the build, and let the build finish whatever happens to the demo.
        // The engine might complete a cancelled build after the cleanup.
        self.images.push(reference.clone());
        let docker = match &self.engine {
            Engine::Docker(docker) => docker.clone(),
            Engine::Embedded => {
                self.load_image(&reference).await?;
                return Ok(reference);
            }
        };
        let name = reference.clone();
        self.builds
            .spawn(async move { image::build(&docker, &name).await });
        let built = self
            .builds
            .join_next()
            .await
            .context("the image was not made")?;
        built.context("the making of the image was interrupted")??;
        Ok(reference)
    }

    /// Makes an image and loads it into the engine of each daemon.
    async fn load_image(&self, reference: &str) -> anyhow::Result<()> {
        let archive = image::Image::new(reference)?.archive(reference)?;
        let file = self.dir().join("image.tar");
        std::fs::write(&file, archive).context("cannot write the image to a file")?;
        for node in &self.nodes {
            node.muster(&["image", "load", &file.display().to_string()])
                .await?;
        }
        Ok(())
    }

    pub(super) async fn init(&mut self) -> anyhow::Result<()> {
        self.nodes[0].muster(&["init"]).await?;
        self.id = Some(
            self.nodes[0]
                .muster(&["info", "--format", "{{.Membership.ClusterID}}"])
                .await?,
        );
        Ok(())
    }

    /// Returns the number of the leader, as seen by node `via`.
    pub(super) async fn leader(&self, via: usize) -> anyhow::Result<usize> {
        let shown = self.nodes[via]
            .muster(&["node", "ls", "--format", "{{.Address}} {{.ManagerStatus}}"])
            .await?;
        let leader = shown
            .lines()
            .find_map(|line| line.strip_suffix(" Leader"))
            .context("there is no leader")?;
        let found = self
            .nodes
            .iter()
            .position(|node| node.daemon.address().to_string() == leader);
        found.with_context(|| format!("a leader at {leader}, which is no node of the demo"))
    }

    /// Returns the ids of the cluster's running containers, or of their tasks, which have one
    /// container each.
    pub(super) async fn running(&self) -> anyhow::Result<BTreeSet<String>> {
        match (&self.engine, &self.id) {
            (Engine::Docker(docker), Some(id)) => {
                containers(docker, id, ContainerFilter::Running).await
            }
            (Engine::Embedded, Some(_)) => {
                let node = self.running_node()?;
                let used = node
                    .muster(&["stats", "--no-stream", "--format", "{{.ID}}"])
                    .await?;
                Ok(used.lines().map(str::to_owned).collect())
            }
            (Engine::Docker(_) | Engine::Embedded, None) => Ok(BTreeSet::new()),
        }
    }

    fn running_node(&self) -> anyhow::Result<&Node> {
        let mut nodes = self.nodes.iter();
        nodes
            .find(|node| node.daemon.pid().is_some())
            .context("no node runs")
    }

    /// Leaves everything in place and prints how to use the cluster and how to remove it.
    pub(super) fn keep(mut self) {
        self.dir.disable_cleanup(true);
        let muster = self.nodes[0].daemon.program.display();
        say!("\nthe cluster keeps running; every node accepts every command:\n");
        for node in &self.nodes {
            say!(
                "  export MUSTER_HOST={}    # {}, at {}",
                node.daemon.host(),
                node.name,
                node.daemon.address()
            );
        }
        say!("\n  {muster} dashboard    # watch it in a browser");
        say!("  {muster} node ls");
        say!("  {muster} service ps {SERVICE}");
        for number in 0..self.nodes.len() {
            say!("  curl {}", self.target(number));
        }
        say!("\nand stop it with\n");
        self.print_summary();
        // Dropping a `Daemon` would kill its process.
        std::mem::forget(self.nodes);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ContainerFilter {
    Running,
    All,
}

/// Matches `SERVICE.SLOT.TASK`. A user's copy of a container has its labels, but not its name.
const TASK_NAME: &str = "[.].+[.]";

/// Returns the ids of a cluster's containers in Docker Engine.
async fn containers(
    docker: &Docker,
    cluster: &str,
    which: ContainerFilter,
) -> anyhow::Result<BTreeSet<String>> {
    let filters = HashMap::from([
        (
            "label".to_owned(),
            vec![format!("muster.cluster={cluster}")],
        ),
        ("name".to_owned(), vec![TASK_NAME.to_owned()]),
    ]);
    let options = ListContainersOptionsBuilder::new()
        .all(which == ContainerFilter::All)
        .filters(&filters)
        .build();
    let found = docker.list_containers(Some(options)).await;
    let found = found.context("cannot list the engine's containers")?;
    Ok(found
        .into_iter()
        .filter_map(|container| container.id)
        .collect())
}
