//! `muster route …`.

use muster_proto::v1;

use crate::{
    commands::cert,
    context::Context,
    error::Error,
    filter::{Filter, Filters},
    format::list::{Column, List, ListFlags},
};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Give a route with its options to another service, in one step
    ///
    /// The command then waits until a task responds at the route's port. If none does, it fails, but does not
    /// undo the move.
    #[command(after_help = "Examples:\n  muster route move shop.example.com/api api2")]
    Move {
        /// Port in the other service's containers, if it differs
        #[arg(long, value_name = "PORT", value_parser = crate::flags::whole(1..=u16::MAX))]
        port: Option<u16>,
        /// Host and path of the route
        #[arg(value_name = "ROUTE", value_parser = bare_route)]
        route: String,
        /// Name or id of the service that gets it
        #[arg(value_name = "SERVICE")]
        service: String,
    },
}

/// List the routes with their ready tasks, certificates and requests
///
/// Routes belong to services: see --route of `service create`, and --route-add and --route-rm of
/// `service update`. The counts are sums over the connected nodes, since their proxies started.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster route ls
  muster route ls --filter service=web --format json")]
pub struct ListArgs {
    /// Show only those that match: host=PREFIX or service=PREFIX
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    /// Show the routes that Traefik's labels would give, while they are still off
    #[arg(long)]
    pub traefik_labels: bool,
    #[command(flatten)]
    pub shape: ListFlags,
}

const COLUMNS: &[Column] = &[
    Column::new("Host", "HOST"),
    Column::new("Path", "PATH"),
    Column::new("Service", "SERVICE"),
    Column::new("Target", "TARGET"),
    Column::new("Ready", "READY"),
    Column::new("Certificate", "CERTIFICATE"),
    Column::new("Requests", "REQUESTS"),
    Column::new("Errors", "ERRORS"),
    Column::on_request("Problem", "PROBLEM"),
];

fn bare_route(text: &str) -> Result<String, &'static str> {
    let is_bare = !text.contains(',') && muster_types::parse::route(text).is_err();
    is_bare
        .then(|| text.to_owned())
        .ok_or("write only HOST[/PATH], and give another port with --port")
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Ls(args) => list(args, context).await,
        Command::Move {
            port,
            route,
            service,
        } => {
            let request = v1::MoveRouteRequest {
                route: route.clone(),
                service,
                port: port.unwrap_or_default().into(),
            };
            let moved = context
                .connect()
                .await?
                .routes()
                .move_route(request)
                .await?;
            context.out.warn(&moved.get_ref().warnings);
            let name = muster_types::parse::route_name(&route).unwrap_or_default();
            crate::wait::routes::confirm_one(&context.host, &name).await?;
            context.out.line(route)
        }
    }
}

async fn list(args: ListArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["host", "service"])?;
    let request = v1::ListRoutesRequest {
        with_traefik_labels: args.traefik_labels,
    };
    let daemon = context.connect().await?;
    let response = daemon.routes().list_routes(request).await?;
    let mut routes = response.into_inner().routes;
    routes.retain(|route| {
        filters.any("host", |host| route.host.starts_with(host))
            && filters.any("service", |name| route.service.starts_with(name))
    });
    let now = context.environment.now();
    let or = |text: String, default: &str| {
        if text.is_empty() {
            default.to_owned()
        } else {
            text
        }
    };
    let rows = routes.into_iter().map(|route| {
        let certificate = route.certificate.as_ref();
        vec![
            or(route.host, "*"),
            or(route.path, "/"),
            route.service,
            if route.problem.is_some() {
                "closed".to_owned()
            } else {
                or(route.redirect, &format!(":{}", route.port))
            },
            route.ready_tasks.to_string(),
            certificate.map_or("none".to_owned(), |one| {
                format!("{} ({})", cert::status(one, now), cert::issuer(one))
            }),
            route.requests.to_string(),
            route.errors.to_string(),
            cert::explain(
                route
                    .problem
                    .as_ref()
                    .or(route.refusal.as_ref())
                    .or_else(|| certificate?.problem.as_ref()),
            ),
        ]
    });
    print_with_problems(&List::new(COLUMNS, rows.collect()), &args.shape, context)
}

/// Prints a list whose last column has problems. They are too long for the table, so they follow it.
pub(crate) fn print_with_problems(
    list: &List,
    shape: &ListFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut problems: Vec<&String> = list
        .last_cells()
        .filter(|problem| !problem.is_empty() && shape.is_default_table())
        .collect();
    problems.dedup();
    shape.print(list, context.out)?;
    problems
        .iter()
        .try_for_each(|problem| context.out.line(format_args!("\n{problem}")))
}
