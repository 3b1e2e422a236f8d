//! `muster cert …`: the certificates of routes.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use muster_proto::v1::{self, certificate_info::Issuer};
use muster_types::{consent::LossKind, parse, problem::Problem, time::Timestamp};

use crate::{
    commands::route,
    connect::Daemon,
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::one_line,
    },
};

const FILE_BYTES_MAX: usize = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// List the certificates with their expiry, next attempt and last error
    #[command(visible_alias = "list", after_help = "Examples:\n  muster cert ls")]
    Ls {
        #[command(flatten)]
        shape: ListFlags,
    },
    /// Add or replace a certificate of your own, such as a wildcard
    ///
    /// Every node serves it for its names, in place of an automatic one. If a host can have an
    /// automatic certificate, that takes over before this one expires.
    #[command(after_help = "Examples:\n  muster cert add fullchain.pem privkey.pem")]
    Add {
        /// PEM file with the certificate and its chain, or - for standard input
        #[arg(value_name = "CERTIFICATE")]
        certificate: PathBuf,
        /// PEM file with the private key, unless the first file has it
        #[arg(value_name = "KEY")]
        key: Option<PathBuf>,
        /// PEM files with the chain, unless the first file has it
        #[arg(value_name = "CHAIN")]
        chain: Vec<PathBuf>,
        /// Add it although a host loses a certificate that more clients accept
        #[arg(short, long)]
        force: bool,
    },
    /// Remove a certificate of your own, so its hosts get automatic ones
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster cert rm '*.example.com'"
    )]
    Rm {
        /// Do not wait until its hosts have automatic ones, and accept that they may have none
        #[arg(short, long)]
        force: bool,
        /// Name of the certificate in `muster cert ls`
        #[arg(value_name = "NAME", value_parser = parse::route_host)]
        name: String,
    },
    /// Order a host's certificate now, also after a failure or beside one of your own
    #[command(after_help = "Examples:\n  muster cert renew shop.example.com")]
    Renew {
        /// Return without waiting for the result
        #[arg(short, long)]
        detach: bool,
        /// Host of a route
        #[arg(value_name = "HOST", value_parser = parse::route_host)]
        name: String,
    },
    /// Print the root certificate of the local authority, for clients to trust
    ///
    /// It counts only for private names and addresses, and for the hosts that use it at present.
    #[command(after_help = "Examples:\n  muster cert root")]
    Root {
        /// Make it valid for every name; a stolen manager can then pose as any site to its clients
        #[arg(long)]
        any_name: bool,
        /// Limit its use, which is the default
        #[arg(long, hide = true)]
        constrained: bool,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Issuer", "ISSUER"),
    Column::new("Status", "STATUS"),
    Column::new("Expires", "EXPIRES"),
    Column::new("NextAttempt", "NEXT ATTEMPT"),
    Column::on_request("Names", "NAMES"),
    Column::on_request("Addresses", "ADDRESSES"),
    Column::on_request("Problem", "PROBLEM"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    match command {
        Command::Ls { shape } => {
            let now = context.environment.now();
            let row = |one: &v1::CertificateInfo| {
                vec![
                    one.names.first().cloned().unwrap_or_default(),
                    issuer(one).to_owned(),
                    status(one, now).to_owned(),
                    time(one.expires_at),
                    time(one.next_attempt_at),
                    one.names.join(","),
                    one.addresses.join(","),
                    explain(one.problem.as_ref()),
                ]
            };
            let rows = list(&daemon).await?.iter().map(row).collect();
            route::print_with_problems(&List::new(COLUMNS, rows), &shape, context)
        }
        Command::Add {
            certificate,
            key,
            chain,
            force,
        } => {
            let key = key.filter(|key| *key != certificate);
            let bundle = key
                .iter()
                .chain([&certificate])
                .chain(&chain)
                .map(|path| read_text(path, context.environment))
                .collect::<Result<String, _>>()?;
            let added = daemon
                .routes()
                .add_certificate(v1::AddCertificateRequest {
                    force,
                    bundle: Some(v1::FileContent {
                        bytes: bundle.into(),
                    }),
                })
                .await?;
            context.out.warn(&added.get_ref().warnings);
            print_validity(added.get_ref(), context)
        }
        Command::Rm { force, name } => remove(&daemon, name, force, context).await,
        Command::Renew { detach, name } => {
            renew(&daemon, &name).await?;
            if detach {
                return context.out.line(name);
            }
            context
                .out
                .note(format_args!("ordering a certificate for {name}"));
            print_validity(&ordered(&daemon, &name).await?, context)
        }
        Command::Root {
            any_name,
            constrained,
        } => {
            crate::flags::apart(("--any-name", any_name), &[("--constrained", constrained)])?;
            let constrained = !any_name;
            let request = v1::GetLocalRootRequest {
                is_constrained: constrained,
            };
            let root = daemon.routes().get_local_root(request).await?.into_inner();
            context.out.note(if constrained {
                format!("clients that trust this root accept its certificates only for {}", root.permitted.join(", "))
            } else {
                "clients that trust this root accept its certificates for every site on the internet; for browsers \
                 and laptops, leave --any-name out"
                    .to_owned()
            });
            context.out.bytes(root.pem.as_bytes())
        }
    }
}

async fn list(daemon: &Daemon) -> Result<Vec<v1::CertificateInfo>, Error> {
    Ok(daemon
        .routes()
        .list_certificates(v1::ListCertificatesRequest {})
        .await?
        .into_inner()
        .certificates)
}

async fn renew(daemon: &Daemon, host: &str) -> Result<(), Error> {
    let request = v1::CertificateRequest {
        name: host.to_owned(),
        beside_own: true,
    };
    daemon.routes().renew_certificate(request).await?;
    Ok(())
}

async fn remove(
    daemon: &Daemon,
    name: String,
    force: bool,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if force {
        context.host.consent.accept(LossKind::NoCertificate);
    } else {
        order_successors(daemon, &name, context).await?;
    }
    let request = v1::CertificateRequest {
        name: name.clone(),
        beside_own: false,
    };
    let removed = daemon.routes().remove_certificate(request).await?;
    context.out.warn(&removed.get_ref().warnings);
    context.out.line(name)
}

async fn order_successors(
    daemon: &Daemon,
    name: &String,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut named = list(daemon).await?;
    named.retain(|one| one.names.first() == Some(name));
    for host in named
        .into_iter()
        .flat_map(|one| one.hosts_without_successor)
    {
        context
            .out
            .note(format_args!("ordering a certificate for {host}"));
        let order = async {
            renew(daemon, &host).await?;
            ordered(daemon, &host).await
        };
        if let Err(error) = order.await {
            context.out.note(format_args!(
                "{name} stays without a successor; --force removes it anyway"
            ));
            return Err(error);
        }
    }
    Ok(())
}

/// Waits for the result of an order. The leader limits its time.
async fn ordered(daemon: &Daemon, name: &str) -> Result<v1::CertificateInfo, Error> {
    loop {
        match list(daemon)
            .await?
            .into_iter()
            .find(|one| one.issuer() != Issuer::Own && one.names == [name])
        {
            None => {
                return Err(Error::Failed(format!(
                    "{name} needs no certificate any more; check `muster route ls`"
                )));
            }
            Some(one) if one.is_ordering => tokio::time::sleep(POLL_INTERVAL).await,
            Some(one) if one.problem.is_some() => {
                return Err(Error::Failed(explain(one.problem.as_ref())));
            }
            Some(one) => return Ok(one),
        }
    }
}

fn print_validity(
    certificate: &v1::CertificateInfo,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    context.out.line(format_args!(
        "the certificate for {} is valid until {}",
        certificate.names.join(", "),
        time(certificate.expires_at)
    ))
}

/// Returns the lines of a file in any usual encoding, without their indentation.
pub(crate) fn read_text(
    path: &Path,
    environment: &dyn CommandEnvironment,
) -> Result<String, Error> {
    let shown = path.display();
    let bytes = environment
        .read_at_most(path, FILE_BYTES_MAX + 1)
        .map_err(|error| {
            Error::Failed(format!("cannot read {shown}: {error}; name another file"))
        })?;
    if bytes.is_empty() || bytes.len() > FILE_BYTES_MAX {
        return Err(Error::Failed(format!(
            "{shown} is empty or larger than 64KiB; name another file"
        )));
    }
    let text = parse::decode(&bytes).map_err(|_| {
        Error::Failed(format!(
            "{shown} is not in PEM; convert DER or PKCS #12 with `openssl`"
        ))
    })?;
    Ok(text
        .replace("----------", "-----\n-----")
        .lines()
        .flat_map(|line| [line.trim(), "\n"])
        .collect())
}

fn time(millis: Option<u64>) -> String {
    millis
        .map(|millis| {
            Timestamp::from_millis(millis - millis % 1_000)
                .to_string()
                .replace(".000", "")
        })
        .unwrap_or_default()
}

pub fn issuer(certificate: &v1::CertificateInfo) -> &'static str {
    match certificate.issuer() {
        Issuer::Acme => "acme",
        Issuer::Local => "local",
        Issuer::Own => "own",
        Issuer::Unspecified => "unknown",
    }
}

pub fn status(certificate: &v1::CertificateInfo, now: Timestamp) -> &'static str {
    match (certificate.expires_at, certificate.is_ordering) {
        (None, true) => "ordering",
        (None, false) => "missing",
        (Some(at), _) if at <= now.millis() => "expired",
        (Some(_), true) => "renewing",
        (Some(_), false) if certificate.is_used => "valid",
        (Some(_), false) => "unused",
    }
}

pub fn explain(problem: Option<&v1::Problem>) -> String {
    problem
        .and_then(|wire| Problem::try_from(wire.clone()).ok())
        .map(|problem| one_line(&problem.to_string()))
        .unwrap_or_default()
}
