//! Structured logs on standard error.

use anyhow::Context;
use tracing_subscriber::{EnvFilter, fmt};

use crate::settings::{LogFormat, Settings};

pub(super) fn init(settings: &Settings) -> anyhow::Result<()> {
    let filter = match (&settings.log_level, std::env::var("RUST_LOG")) {
        (Some(filter), _) => filter.clone(),
        (None, Ok(filter)) if !filter.is_empty() => filter,
        // openraft warns of ordinary elections and membership changes, and calls each late heartbeat an error.
        // The manager logs the failures that matter.
        (None, _) => "info,openraft=off".to_owned(),
    };
    let filter = EnvFilter::try_new(&filter).with_context(|| {
        format!(
            "invalid log level {filter:?}; use error, warn, info, debug, trace or a filter such \
             as muster_agent=debug"
        )
    })?;
    // A line that cannot be written (for example to a file on a full disk) is lost. Reporting the
    // error on the same stderr would panic in the task that wrote the line.
    let builder = fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    match settings.log_format {
        LogFormat::Text => builder
            .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
            .init(),
        LogFormat::Json => builder.json().flatten_event(true).init(),
    }
    Ok(())
}
