//! `muster dashboard`: prints a link, and serves the pages on the loopback address unless the managers do.

use std::{
    io::{self, IsTerminal},
    net::Ipv4Addr,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_cli::{
    commands::standalone::dashboard::Args, connect::Daemon, context::Context, error::Error,
};
use muster_proto::{access_token::AccessSecret, v1};
use tokio::{net::TcpListener, sync::mpsc, task::JoinSet};
use tonic::body::Body;
use tower::ServiceExt;

use crate::{
    server,
    sessions::{LocalSessions, Sessions},
};

const CONNECTIONS_MAX: usize = 256;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub fn open(args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    muster_cli::app::runtime()?.block_on(async {
        let daemon = context.connect().await?;
        let url = daemon
            .access()
            .get_access(v1::GetAccessRequest {})
            .await?
            .into_inner()
            .dashboard_url;
        if url.is_empty() || args.local || args.port.is_some() {
            return serve(daemon, args, context).await;
        }
        let secret = AccessSecret(rand::random());
        let created = daemon
            .access()
            .create_login(v1::SecretHash {
                hash: secret.hash().to_string(),
            })
            .await?
            .into_inner();
        let id = created.id.parse().map_err(|error| {
            Error::Failed(format!(
                "{error}; compare the versions with `muster version`"
            ))
        })?;
        offer(
            &format!(
                "{url}/#{}",
                muster_proto::access_token::Bearer { id, secret }
            ),
            args,
            context,
        )?;
        context.out.note("the link works once, within a minute");
        Ok(())
    })
}

fn offer(link: &str, args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    context.out.line(link)?;
    context.out.flush()?;
    let (variable, is_mac) = (
        |name| {
            context
                .environment
                .variable(name)
                .filter(|value| !value.is_empty())
        },
        cfg!(target_os = "macos"),
    );
    let desktop = variable("DISPLAY")
        .or(variable("WAYLAND_DISPLAY"))
        .map(|_| "xdg-open");
    let opener = variable("BROWSER").or(is_mac.then_some("open").or(desktop).map(str::to_owned));
    let Some(opener) = opener.filter(|_| !args.no_open) else {
        return Ok(());
    };
    let started = tokio::process::Command::new(&opener)
        .arg(link)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn();
    if let Err(error) = started {
        context.out.warn(&[format!(
            "cannot run {opener}: {error}; open the link yourself"
        )]);
    }
    Ok(())
}

async fn serve(daemon: Daemon, args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port.unwrap_or(0))).await;
    let listener = listener.map_err(|error| {
        Error::Failed(format!(
            "cannot open the port: {error}; choose another, or leave --port out"
        ))
    })?;
    let port = listener.local_addr()?.port();
    // Browsers try IPv6 first, where another user could listen at the same port.
    let other = TcpListener::bind((std::net::Ipv6Addr::LOCALHOST, port)).await;
    if other
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    {
        return Err(Error::Failed(format!(
            "port {port} is in use at [::1]; choose another with --port"
        )));
    }
    let mut incoming = futures_util::stream::select_all(
        other
            .into_iter()
            .chain([listener])
            .map(tokio_stream::wrappers::TcpListenerStream::new),
    );
    let sessions = Arc::new(LocalSessions::new(
        daemon,
        Some(muster_cli::commands::contexts::name_of(&context.host))
            .filter(|name| name != "default"),
    ));
    let (service, mut connections) = (
        server::service(Sessions::Local(Arc::clone(&sessions))),
        JoinSet::new(),
    );
    let link = || format!("http://{}:{port}/#{}", sessions.host, sessions.new_code());
    offer(&link(), args, context)?;
    context
        .out
        .note("the link works once, within a minute; press Enter for another, or Ctrl-C to stop");
    let (pressed, mut enter) = mpsc::channel(1);
    if io::stdin().is_terminal() {
        std::thread::spawn(move || {
            io::stdin()
                .lines()
                .map_while(Result::ok)
                .try_for_each(|_| pressed.blocking_send(()))
        });
    }
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return Ok(()),
            Some(()) = enter.recv() => offer(&link(), args, context)?,
            Some(_) = connections.join_next() => {}
            Some(accepted) = futures_util::StreamExt::next(&mut incoming), if connections.len() < CONNECTIONS_MAX => {
                let Ok(stream) = accepted.and_then(|stream| stream.set_nodelay(true).map(|()| stream)) else {
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                };
                let service = service.clone();
                let service = service_fn(
                    move |request: http::Request<Incoming>| service
                        .clone()
                        .oneshot(request.map(Body::new))
                );
                let mut builder = http1::Builder::new();
                connections.spawn(
                    builder
                        .timer(TokioTimer::new())
                        .serve_connection(TokioIo::new(stream), service)
                        .with_upgrades()
                );
            }
        }
    }
}
