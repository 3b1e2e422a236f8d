//! The `muster` binary: the command line of [`muster_cli`], the daemon of [`muster_daemon`], and
//! the demo of [`muster_demo`].

mod name_service;

use std::process::ExitCode;

use futures_util::{FutureExt, future::BoxFuture};
use muster_cli::{
    commands::{
        local::doctor::DaemonOptions,
        standalone::{self, StandaloneCommands, daemon::EngineChoice},
    },
    connect::Host,
    environment::ProcessEnvironment,
    error::Error,
    out::Out,
};
use muster_daemon::{
    doctor,
    processes::{copy, guard, ingress, network, shutdown},
    settings::{Engine, LogFormat, Settings},
};
use muster_proto::v1;
use muster_types::node::{ListenAddress, PORT_DEFAULT};

/// Runs the command line of this process and returns its exit code. `commit` is the one that the
/// binary was built from.
#[must_use]
pub fn main(commit: Option<&'static str>) -> ExitCode {
    name_service::use_built_in_sources();
    // These processes are small and many, so they start before anything else is set up.
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(|word| word.to_str()) {
        Some(muster_engine::PROCESS) => return muster_engine::main(args),
        Some(muster_images::PROCESS) => return muster_images::main(args),
        Some(muster_backup::PROCESS) => return muster_backup::main(),
        Some(ingress::PROCESS) => return ingress::main(args),
        Some(copy::PROCESS) => return copy::main(args),
        Some(_) | None => {}
    }
    let built = BuiltinProcesses { commit };
    let code = muster_cli::run(
        std::env::args_os(),
        &mut Out::process(),
        &ProcessEnvironment,
        &built,
    );
    ExitCode::from(code)
}

/// The processes that are built into this binary.
struct BuiltinProcesses {
    commit: Option<&'static str>,
}

impl StandaloneCommands for BuiltinProcesses {
    fn demo_archive(&self, name: &str) -> Option<Vec<u8>> {
        muster_demo::image::Image::new(name)
            .ok()?
            .archive(name)
            .ok()
    }

    fn dashboard(
        &self,
        args: standalone::dashboard::Args,
        context: &mut muster_cli::context::Context<'_>,
    ) -> Result<(), Error> {
        muster_dashboard::open(&args, context)
    }

    fn commit(&self) -> Option<&'static str> {
        self.commit
    }

    fn daemon(&self, args: standalone::daemon::Args) -> Result<(), Error> {
        muster_daemon::run(settings(args, self.commit)).map_err(failed)
    }

    fn prepare_shutdown(&self, args: standalone::daemon::Args) -> Result<u32, Error> {
        shutdown::run(&settings(args, self.commit)).map_err(failed)
    }

    fn examine(
        &self,
        given: DaemonOptions,
        request: v1::ExamineRequest,
    ) -> Option<BoxFuture<'static, Vec<v1::Finding>>> {
        use standalone::daemon::{DATA_DIR, DOCKER_SOCKET};
        let everywhere = ListenAddress {
            ip: None,
            port: PORT_DEFAULT,
        };
        let options = doctor::Options {
            data_dir: given.data_dir.unwrap_or_else(|| DATA_DIR.into()),
            listen_addr: given.listen_addr.unwrap_or(everywhere),
            engine: given.engine.map_or(Engine::Auto, engine),
            docker_socket: given.docker_socket.unwrap_or_else(|| DOCKER_SOCKET.into()),
        };
        Some(doctor::examine_without_daemon(options, request).boxed())
    }

    fn guard(&self, args: standalone::guard::Args) -> Result<(), Error> {
        guard::run(&guard::Settings {
            agent_dir: args.agent_dir,
            docker_socket: args.docker_socket,
            engine_dir: args.engine_dir,
            cluster: args.cluster,
            node: args.node,
        })
        .map_err(failed)
    }

    fn network_process(&self, args: standalone::network_process::Args) -> Result<(), Error> {
        let settings = network::Settings {
            data_dir: args.data_dir,
        };
        network::run(&settings).map_err(failed)
    }

    fn demo(&self, args: standalone::demo::Args, host: Host) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| failed(error.into()))?;
        // Boxed, because the runtime would otherwise contain several copies of the whole demo.
        runtime
            .block_on(muster_demo::run(args, &host).boxed_local())
            .map_err(failed)
    }
}

fn settings(args: standalone::daemon::Args, commit: Option<&'static str>) -> Settings {
    use standalone::daemon::LogFormat as Format;
    Settings {
        data_dir: args.data_dir,
        listen_addr: args.listen_addr,
        publish_addrs: args.publish_addr,
        advertise_addr: args.advertise_addr,
        socket: args.socket,
        socket_group: args.socket_group,
        engine: engine(args.engine),
        docker_socket: args.docker_socket,
        docker_api_socket: args.api_socket,
        docker_api_read_only_socket: args.api_read_only_socket,
        metrics_addr: args.metrics_addr,
        election_timeout: args.election_timeout,
        log_format: match args.log_format {
            Format::Text => LogFormat::Text,
            Format::Json => LogFormat::Json,
        },
        log_level: args.log_level,
        dashboard: Some(muster_dashboard::hosted),
        idle_program: muster_demo::image::program,
        commit,
    }
}

fn engine(choice: EngineChoice) -> Engine {
    match choice {
        EngineChoice::Auto => Engine::Auto,
        EngineChoice::Embedded => Engine::Embedded,
        EngineChoice::Docker => Engine::Docker,
        EngineChoice::Sim => Engine::Sim,
    }
}

/// Puts the whole chain of causes on one line.
fn failed(error: anyhow::Error) -> Error {
    Error::Failed(format!("{error:#}"))
}
