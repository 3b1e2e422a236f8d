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
use muster_types::access::SESSION_VALIDITY;
use qrcode::{EcLevel, QrCode, render::unicode::Dense1x2};
use tokio::{net::TcpListener, sync::mpsc, task::JoinSet};
use tonic::body::Body;
use tower::ServiceExt;

use crate::{
    location::Location,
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
        let page = page(&args.page, &url)?;
        if args.qr && (args.local || args.port.is_some()) {
            return Err(Error::Usage(
                "a phone cannot open local pages; leave out --qr".to_owned(),
            ));
        }
        if url.is_empty() && args.qr {
            return Err(Error::Failed(
                "a phone needs an access host; set one with `muster cluster update --access-host HOST`".to_owned(),
            ));
        }
        if url.is_empty() || args.local || args.port.is_some() {
            return serve(daemon, &page, args, context).await;
        }
        let secret = AccessSecret(rand::random());
        let created = daemon
            .access()
            .create_login(v1::SecretHash {
                hash: secret.hash().to_string(),
                session_ms: args.expires.and_then(|length| length.as_millis().try_into().ok()),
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
                "{url}{page}#{}",
                muster_proto::access_token::Bearer { id, secret }
            ),
            args,
            context,
        )?;
        context.out.note("the link works once, within a minute");
        Ok(())
    })
}

/// Returns a path with its query. The login code must reach no other site.
fn page(wanted: &str, origin: &str) -> Result<String, Error> {
    let path = wanted
        .strip_prefix(origin)
        .unwrap_or(wanted)
        .split('#')
        .next()
        .unwrap_or_default();
    if path.is_empty() || path.starts_with('/') && !path.starts_with("//") {
        return Ok(Location::parse(path).with("", ""));
    }
    Err(Error::Usage(
        "the page is not one of this cluster's dashboard; write a path such as /services/web, or check \
         the context".to_owned(),
    ))
}

fn draw(link: &str, context: &mut Context<'_>) -> Result<(), Error> {
    let code = QrCode::with_error_correction_level(link, EcLevel::L).map_err(|_| {
        Error::Usage("the link is too long for a QR code; name a shorter page".to_owned())
    })?;
    // Scanners need dark on light, whatever the terminal's theme is.
    let style = console::Style::new()
        .color256(16)
        .on_color256(231)
        .force_styling(io::stdout().is_terminal());
    code.render::<Dense1x2>()
        .build()
        .lines()
        .try_for_each(|row| context.out.line(style.apply_to(row)))
}

fn offer(link: &str, args: &Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.qr {
        draw(link, context)?;
    }
    context.out.line(link)?;
    context.out.flush()?;
    let variable = |name| {
        context
            .environment
            .variable(name)
            .filter(|value| !value.is_empty())
    };
    let is_mac = cfg!(target_os = "macos");
    let desktop = variable("DISPLAY")
        .or(variable("WAYLAND_DISPLAY"))
        .map(|_| "xdg-open");
    let opener = variable("BROWSER").or(is_mac.then_some("open").or(desktop).map(str::to_owned));
    let Some(opener) = opener.filter(|_| !args.no_open && !args.qr) else {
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

async fn serve(
    daemon: Daemon,
    page: &str,
    args: &Args,
    context: &mut Context<'_>,
) -> Result<(), Error> {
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
        args.expires.unwrap_or(SESSION_VALIDITY),
    ));
    let service = server::service(Sessions::Local(Arc::clone(&sessions)));
    let mut connections = JoinSet::new();
    let link = || {
        format!(
            "http://{}:{port}{page}#{}",
            sessions.host,
            sessions.new_code()
        )
    };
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
