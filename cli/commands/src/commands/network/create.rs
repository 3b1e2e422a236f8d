//! `muster network create`.

use std::{net::Ipv4Addr, str::FromStr};

use muster_docker::network::MTU;
use muster_proto::v1;
use muster_types::{
    network::{NetworkSpec, Subnet},
    parse::{self, ParseError},
    validate,
};

use crate::{context::Context, error::Error};

/// Create a network
///
/// Prints the id of the network. Its services reach each other by name, on every node. Published
/// ports need no network.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network create app
  muster network create --subnet 10.9.0.0/24 --internal app
  muster network create --opt encrypted=false --opt mtu=1400 app
  muster service create --name web --network app myapp:1.0.0")]
pub struct Args {
    /// Driver of the network; only overlay exists
    #[arg(short, long, value_name = "DRIVER", default_value = "overlay", value_parser = driver)]
    pub driver: String,
    /// Subnet, like 10.9.0.0/24 (default: a free one of the cluster's address pool)
    ///
    /// `muster cluster update --address-pool` changes the pool.
    #[arg(long, value_name = "SUBNET", value_parser = parse::subnet)]
    pub subnet: Option<Subnet>,
    /// Address of the first node in the network (default: chosen)
    ///
    /// Each node has an address of its own in the network, which its containers use as gateway.
    #[arg(long, value_name = "ADDRESS", value_parser = parse::ipv4)]
    pub gateway: Option<Ipv4Addr>,
    /// Part of the subnet from which addresses are allocated (default: all of it)
    #[arg(long, value_name = "SUBNET", value_parser = parse::subnet)]
    pub ip_range: Option<Subnet>,
    /// Let containers reach nothing outside of the network
    #[arg(long)]
    pub internal: bool,
    /// Accept containers that were started without muster, with `muster network connect`
    #[arg(long)]
    pub attachable: bool,
    /// Label of the network
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label: Vec<(String, String)>,
    /// Option of the network: encrypted=BOOL (default true) or mtu=N (default 1450)
    #[arg(short, long, value_name = "OPTION")]
    pub opt: Vec<Opt>,
    /// Accepted for scripts that were written for docker.
    #[arg(long, value_name = "SCOPE", hide = true, value_parser = scope)]
    pub scope: Option<String>,
    /// Name of the network
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// An option of docker's overlay driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opt {
    Encrypted(bool),
    Mtu(u16),
}

impl FromStr for Opt {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name.trim(), Some(value.trim())),
            None => (text.trim(), None),
        };
        let reject = |wrong: String, accepted: &str| ParseError {
            what: "option",
            text: text.to_owned(),
            wrong,
            accepted: accepted.to_owned(),
        };
        match (name, value) {
            // Docker ignores the value.
            ("encrypted", None | Some("")) => Ok(Self::Encrypted(true)),
            ("encrypted", Some(value)) => parse::truth(value).map(Self::Encrypted),
            ("mtu" | MTU, None | Some("")) => Err(reject(
                format!("{name} has no value"),
                "write it like mtu=1400",
            )),
            ("mtu" | MTU, Some(value)) => parse::whole(value, 0..=u16::MAX).map(Self::Mtu),
            ("com.docker.network.driver.overlay.vxlanid_list", _) => Err(reject(
                "networks get their numbers by themselves".to_owned(),
                "leave it out",
            )),
            _ => Err(reject(
                format!("networks have no option {}", parse::QuotedInput(name)),
                "write encrypted=BOOL or mtu=N, or leave it out",
            )),
        }
    }
}

fn driver(text: &str) -> Result<String, ParseError> {
    let driver = text.to_ascii_lowercase();
    let (wrong, accepted) = match driver.as_str() {
        "overlay" => return Ok(driver),
        "bridge" | "macvlan" | "ipvlan" | "host" | "null" | "none" => (
            "such a network belongs to a single node's engine",
            "leave it out for a network of the cluster, or use docker on that node",
        ),
        _ => ("there is no such driver", "write overlay, or leave it out"),
    };
    Err(rejected("driver", text, wrong, accepted))
}

fn scope(text: &str) -> Result<String, ParseError> {
    if text.eq_ignore_ascii_case("swarm") {
        return Ok(text.to_owned());
    }
    let wrong = "every network spans the whole cluster";
    Err(rejected("scope", text, wrong, "leave it out"))
}

fn rejected(what: &'static str, text: &str, wrong: &str, accepted: &str) -> ParseError {
    ParseError {
        what,
        text: text.to_owned(),
        wrong: wrong.to_owned(),
        accepted: accepted.to_owned(),
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let spec = spec(&args);
    validate::network_spec(&spec).map_err(|invalid| Error::Usage(invalid.to_string()))?;
    let daemon = context.connect().await?;
    let request = v1::CreateNetworkRequest {
        spec: Some((&spec).into()),
    };
    let created = daemon.control().create_network(request).await?.into_inner();
    context.out.warn(&created.warnings);
    context.out.line(created.id)
}

fn spec(args: &Args) -> NetworkSpec {
    let mut spec = NetworkSpec {
        labels: args.label.iter().cloned().collect(),
        subnet: args.subnet,
        gateway: args.gateway,
        ip_range: args.ip_range,
        internal: args.internal,
        attachable: args.attachable,
        ..NetworkSpec::new(&args.name)
    };
    for option in &args.opt {
        match *option {
            Opt::Encrypted(encrypted) => spec.encrypted = encrypted,
            Opt::Mtu(mtu) => spec.mtu = Some(mtu),
        }
    }
    spec
}
