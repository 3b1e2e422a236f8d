//! `muster stack allow` changes and lists the grants of a stack. A grant lets the tokens of a stack use something that
//! the stack does not own, such as a port or a path of the hosts. The managers store and enforce the grants.

use muster_proto::v1;
use muster_types::access::{Grant, GrantKind};

use crate::{connect::Daemon, context::Context, error::Error};

/// Let the tokens of a stack use something outside of it, and print its grants
///
/// Only admins and local users deploy without grants. A grant of a path, a capability or a setting
/// can give the stack's deployers power over the hosts. Each flag can be repeated.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack allow shop --route '*.example.com' --network proxy --port 8000 --bind /srv/shop
  muster stack allow shop --revoke --port 8000
  muster stack allow shop
  muster stack allow")]
pub struct Args {
    /// Routes for this host; *.example.com includes its hosts that no other stack uses
    #[arg(long, value_name = "HOST")]
    route: Vec<String>,
    /// This published port, or a range such as 8000-8010
    #[arg(long, value_name = "PORTS")]
    port: Vec<String>,
    /// Bind mounts of exactly this path; PATH:ro only for reading
    #[arg(long, value_name = "PATH")]
    bind: Vec<String>,
    /// This network of another stack, or of none
    #[arg(long, value_name = "NETWORK")]
    network: Vec<String>,
    /// This volume of another stack, or of none; VOLUME:ro only for reading
    #[arg(long, value_name = "VOLUME")]
    volume: Vec<String>,
    /// This secret of another stack, or of none
    #[arg(long, value_name = "SECRET")]
    secret: Vec<String>,
    /// This config of another stack, or of none
    #[arg(long, value_name = "CONFIG")]
    config: Vec<String>,
    /// This device, as a path or a CDI name
    #[arg(long, value_name = "DEVICE")]
    device: Vec<String>,

    /// Pushes of this image, without its tag, or of all below a path, as in shop/*
    #[arg(long, value_name = "IMAGE")]
    image: Vec<String>,

    /// This capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Backups to this store
    #[arg(long, value_name = "STORE")]
    backup_store: Vec<String>,
    /// One of host-network, host-dns, volume-driver, log-driver, priority, sysctls, new-privileges,
    /// device-files, subnets, aliases, traefik-labels, generic-resources, privileged, security-opt,
    /// pid, ipc, forward-auth and foreign-backups
    #[arg(long, value_name = "SETTING")]
    setting: Vec<String>,

    /// Take these grants back; running services keep what they have
    #[arg(long)]
    revoke: bool,
    /// Name of the stack, or * for every stack and for services without one; leave it out to list all grants
    #[arg(value_name = "STACK", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    stack: Option<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let flags = [
        (GrantKind::Route, args.route),
        (GrantKind::Port, args.port),
        (GrantKind::Bind, args.bind),
        (GrantKind::Network, args.network),
        (GrantKind::Volume, args.volume),
        (GrantKind::Secret, args.secret),
        (GrantKind::Config, args.config),
        (GrantKind::Capability, args.cap_add),
        (GrantKind::BackupStore, args.backup_store),
        (GrantKind::Setting, args.setting),
        (GrantKind::Device, args.device),
        (GrantKind::Image, args.image),
    ];
    let mut grants = Vec::new();
    for (kind, values) in &flags {
        for value in values {
            let grant =
                Grant::parse(*kind, value).map_err(|error| Error::Usage(error.to_string()))?;
            grants.push(grant);
        }
    }
    if args.revoke && grants.is_empty() {
        return Err(Error::Usage(
            "--revoke needs the grants to take back; name them as in --port 8000".to_owned(),
        ));
    }
    let stack = args.stack.unwrap_or_default();
    let revoke = args.revoke;
    if stack.is_empty() && !grants.is_empty() {
        return Err(Error::Usage(
            "the stack is missing; name it as in `muster stack allow shop --port 8000`".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    if !grants.is_empty() {
        let request = v1::UpdateGrantsRequest {
            stack: stack.clone(),
            grants: grants.iter().map(Into::into).collect(),
            revoke,
        };
        daemon.access().update_grants(request).await?;
    }
    if !revoke {
        for grant in grants.iter().filter(|grant| grant.equals_root()) {
            context.out.warn(&[format!(
                "with {grant}, the stack's deployers can become root on a host, and so take over the cluster; \
                 --revoke takes it back"
            )]);
        }
    }
    print_grants(&stack, &daemon, context).await
}

/// Prints the grants of one stack, or those of all stacks if `stack` is empty.
async fn print_grants(
    stack: &str,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let lists_all_stacks = stack.is_empty();
    let request = v1::AccessObjectName {
        name: stack.to_owned(),
    };
    let wire_grants = daemon
        .access()
        .list_grants(request)
        .await?
        .into_inner()
        .grants;
    if wire_grants.is_empty() {
        context.out.note(if lists_all_stacks {
            "no stack has grants"
        } else {
            "the stack has no grants of its own"
        });
    }
    for wire_grant in wire_grants {
        let owner = wire_grant.stack.clone();
        let Ok(grant) = Grant::try_from(wire_grant) else {
            continue;
        };
        let line = if !lists_all_stacks {
            grant.to_string()
        } else if grant.equals_root() {
            format!("{owner} {grant} (equals root)")
        } else {
            format!("{owner} {grant}")
        };
        context.out.line(line)?;
    }
    Ok(())
}
