//! The shop of `deploy/examples/shop` on three test hosts, and customers who send requests to it.

mod sessions;

use std::{
    fmt, fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use muster_lab::wait;
use serde_json::Value;

use crate::{
    routes::HttpsClient,
    site::{self, HostCluster},
};

pub use self::sessions::Sessions;

pub const HOSTS: usize = 3;

const IMAGES: [&str; 8] = [
    "postgres",
    "redis",
    "nginx",
    "worker",
    "traefik",
    "api-1.0.0",
    "api-2.0.0",
    "api-3.0.0",
];
const REQUEST_MAX: Duration = Duration::from_secs(15);
/// Delay between two requests of a customer.
const THINKING: Duration = Duration::from_millis(50);

/// Port, `Host` header and path of each route to the application: nginx, nginx with `resolver 127.0.0.11`,
/// and Traefik and Muster's routes before nginx and before the tasks of `api`.
const ROUTES: [Route; 6] = [
    (8080, "shop.test", "/orders"),
    (8080, "shop.test", "/late/orders"),
    (8081, "shop.test", "/orders"),
    (8081, "api.shop.test", "/orders"),
    (443, "shop.test", "/orders"),
    (443, "api.shop.test", "/orders"),
];

type Route = (u16, &'static str, &'static str);

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the file with one of the shop's images.
#[must_use]
pub fn archive(image: &str) -> PathBuf {
    repository().join(format!("target/shop/{image}.tar"))
}

pub fn present() -> Result<(), String> {
    site::present()?;
    muster_lab::require::command(&["openssl", "version"])?;
    has_images()
}

pub fn has_images() -> Result<(), String> {
    let has_images = IMAGES
        .iter()
        .chain(&["patroni"])
        .all(|image| archive(image).exists());
    has_images.then_some(()).ok_or_else(|| {
        "it needs the images of `deploy/examples/shop/images.sh target/shop`".to_owned()
    })
}

#[derive(Debug)]
pub struct Shop {
    pub site: HostCluster,
    /// A copy of the example, with its secrets.
    directory: PathBuf,
    /// The root of the local authority.
    root: String,
}

impl Shop {
    /// Prepares three managers. Nothing is deployed yet.
    #[must_use]
    pub fn prepare(binary: &str) -> Self {
        let site = HostCluster::make(binary, HOSTS, HOSTS);
        let directory = site.hosts.dir().join("shop");
        let copied = Command::new("cp")
            .arg("-r")
            .arg(repository().join("deploy/examples/shop"))
            .arg(&directory)
            .status();
        assert!(copied.expect("cp runs").success());
        fs::create_dir_all(directory.join("secrets")).expect("a directory");

        // Daemons with the embedded engine share their images in tests.
        for node in &site.cluster.nodes()[..site.engines.len().max(1)] {
            for image in IMAGES {
                node.ok(&["image", "load", &archive(image).to_string_lossy()]);
            }
        }
        let shop = Self {
            root: site.cluster[0].ok(&["cert", "root"]),
            site,
            directory,
        };
        shop.write_password("first");
        shop.write_certificate();
        shop
    }

    pub fn write_password(&self, password: &str) {
        fs::write(self.directory.join("secrets/db_password"), password).expect("a file");
    }

    pub fn write_certificate(&self) {
        let words = "req -x509 -newkey rsa:2048 -nodes -subj /CN=shop.test -keyout \
                     secrets/tls.key -out secrets/tls.crt";
        let made = Command::new("openssl")
            .args(words.split(' '))
            .current_dir(&self.directory)
            .output();
        assert!(made.expect("openssl runs").status.success());
    }

    #[must_use]
    pub fn deploy(&self, version: &str) -> Output {
        let mut deploy = self.site.cluster[0].muster(&[
            "stack",
            "deploy",
            "-c",
            "compose.yml",
            "-c",
            "traefik.yml",
            "shop",
        ]);
        deploy.current_dir(&self.directory).env("VERSION", version);
        deploy.output().expect("muster runs")
    }

    /// Waits until each route of each host has served this version several times in a row. Returns the number
    /// of orders.
    pub fn wait_open(&self, version: &str) -> u64 {
        wait::until("the shop to serve on all routes", || {
            let mut orders = 0;
            for host in (0..HOSTS).flat_map(|host| [host; 6]) {
                for route in ROUTES {
                    let response =
                        request(self.site.hosts.address(host), route, "GET", &self.root)?;
                    if response["version"] != version {
                        return Err(format!("host {host}, {route:?}: {response}"));
                    }
                    orders = response["orders"].as_u64().unwrap_or_default();
                }
            }
            Ok(orders)
        })
    }

    /// Places an order through the route of `shop.test`.
    pub fn order_at(&self, address: Ipv4Addr) -> Result<(), String> {
        request(address, (443, "shop.test", "/orders"), "POST", &self.root).map(drop)
    }

    /// Starts a customer for each route of the host.
    #[must_use]
    pub fn customers(&self, host: usize) -> Customers {
        let address = self.site.hosts.address(host);
        let stop = Arc::new(AtomicBool::new(false));
        let start = |route| {
            let stop = Arc::clone(&stop);
            let root = self.root.clone();
            thread::spawn(move || {
                let mut tally = Tally::default();
                while !stop.load(Ordering::Relaxed)
                    || tally.orders == 0 && tally.failures.is_empty()
                {
                    match request(address, route, "POST", &root) {
                        Ok(_) => tally.orders += 1,
                        Err(error) => tally.failures.push(error),
                    }
                    thread::sleep(THINKING);
                }
                tally
            })
        };
        Customers {
            threads: ROUTES.map(start).into(),
            stop,
        }
    }
}

fn request(host: Ipv4Addr, route: Route, method: &str, root: &str) -> Result<Value, String> {
    let (port, name, path) = route;
    let exchange = || -> io::Result<String> {
        if port == 443 {
            let body = HttpsClient::new(root, name, host).send(method, path);
            return body
                .map(|body| format!("\r\n\r\n{body}"))
                .map_err(io::Error::other);
        }
        let mut stream = TcpStream::connect_timeout(&SocketAddr::from((host, port)), REQUEST_MAX)?;
        stream.set_read_timeout(Some(REQUEST_MAX))?;
        let request =
            format!("{method} {path} HTTP/1.0\r\nHost: {name}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| format!("{route:?}: {error}"))?;
    let body = response
        .split_once("\r\n\r\n")
        .and_then(|(_, body)| serde_json::from_str(body).ok());
    body.filter(Value::is_object).ok_or_else(|| {
        format!(
            "{route:?}: {}",
            response.lines().next().unwrap_or("no response")
        )
    })
}

#[derive(Debug, Default)]
pub struct Tally {
    /// Orders that the shop has confirmed.
    pub orders: u64,
    pub failures: Vec<String>,
}

impl Tally {
    pub fn add(&mut self, other: Self) {
        self.orders += other.orders;
        self.failures.extend(other.failures);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} of {} requests failed",
            self.failures.len(),
            self.orders + self.failures.len() as u64
        )
    }
}

#[derive(Debug)]
pub struct Customers {
    threads: Vec<JoinHandle<Tally>>,
    stop: Arc<AtomicBool>,
}

impl Customers {
    #[must_use]
    pub fn finish(mut self) -> Tally {
        self.stop.store(true, Ordering::Relaxed);
        let mut total = Tally::default();
        self.threads
            .drain(..)
            .for_each(|thread| total.add(thread.join().expect("a customer")));
        total
    }
}

impl Drop for Customers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
