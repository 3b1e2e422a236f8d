//! `muster port-forward`.

use std::{
    cell::Cell,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use futures_util::{StreamExt, future::select_all, stream::FuturesUnordered};
use muster_proto::v1::exec_input::begin::Builtin;
use muster_types::parse::{self, ParseError};
use tokio::net::{TcpListener, TcpStream};

use super::{
    exec::builtin,
    project::{ProjectFlags, names},
};
use crate::{connect::Daemon, context::Context, error::Error};

/// Maximum number of connections at a time. Further clients wait. A manager has a limited number of streams for all
/// users.
const CONNECTIONS_MAX: usize = 64;
/// Delay after an accept that failed, usually for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(200);

/// Reach a TCP port of a container from this machine, without publishing it
///
/// The command runs until it is interrupted. Each connection goes to a task that runs at that time, so the port keeps
/// working across updates. The program in the container may listen on 127.0.0.1 only.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster port-forward shop_db 5432             then: psql -h 127.0.0.1
  muster port-forward web.2 8080:80 :9090      :9090 takes a free local port")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Address of this machine to listen on; whoever reaches it needs no token
    #[arg(long, value_name = "IP", value_parser = parse::ip, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub address: IpAddr,
    /// Name or id of a service or a task
    #[arg(value_name = "SERVICE|TASK")]
    pub of: String,
    /// Port in the container, and the local one if it differs
    #[arg(required = true, value_name = "[LOCAL:]PORT", value_parser = ports)]
    pub ports: Vec<(u16, u16)>,
}

fn ports(text: &str) -> Result<(u16, u16), ParseError> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let remote = parse::whole(remote, 1..=u16::MAX)?;
    match local {
        "" => Ok((0, remote)),
        local => Ok((parse::whole(local, 0..=u16::MAX)?, remote)),
    }
}

pub async fn run(mut args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let target = names::full_name(&args.project, &args.of, &daemon, context).await?;
    args.of = target.name;
    let task = builtin::task(&daemon, &args.of).await?;
    let check = Builtin::Connect(0);
    builtin::join(&daemon, &task, check, tokio::io::empty(), &Cell::default()).await?;
    let mut listeners = Vec::new();
    for &(local, remote) in &args.ports {
        let address = SocketAddr::new(args.address, local);
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Error::Failed(format!(
                "cannot listen on {address}: {error}; choose another local port, or write \
                 :{remote} for a free one"
            ))
        })?;
        listeners.push((listener, remote));
    }
    for (listener, remote) in &listeners {
        let local = listener.local_addr()?;
        let of = &args.of;
        context
            .out
            .line(format_args!("forwarding {local} to port {remote} of {of}"))?;
    }
    context.out.flush()?;
    let mut open = FuturesUnordered::new();
    loop {
        let accepts = listeners
            .iter()
            .map(|(listener, _)| Box::pin(listener.accept()));
        tokio::select! {
            (accepted, at, _) = select_all(accepts), if open.len() < CONNECTIONS_MAX => match accepted {
                Ok((client, _)) => open.push(forward(&daemon, &args.of, listeners[at].1, client)),
                Err(error) => {
                    context.out.warn(&[format!("cannot accept a client: {error}")]);
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
            Some(forwarded) = open.next() => {
                if let Err(error) = forwarded {
                    context.out.warn(&[format!("a connection has closed: {error}")]);
                }
            }
        }
    }
}

async fn forward(daemon: &Daemon, name: &str, port: u16, client: TcpStream) -> Result<(), Error> {
    client.set_nodelay(true)?;
    let task = builtin::task(daemon, name).await?;
    let work = Builtin::Connect(port.into());
    builtin::join(daemon, &task, work, client, &Cell::default()).await
}
