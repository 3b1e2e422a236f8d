//! The embedded container engine, side by side with Docker Engine.
//!
//! First the engines alone: one container at a time, many, and the pull of an image. Then five hosts that run a service, with
//! Muster and its embedded engine, and with Docker Swarm.

mod alone;
mod hosts;
mod pull;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct EngineOptions {
    /// Number of containers that each engine starts one after the other
    #[arg(long, default_value_t = 20, value_parser = crate::bounded(1, 1000))]
    singles: u64,
    /// Number of containers that each engine starts eight at a time
    #[arg(long, default_value_t = 100, value_parser = crate::bounded(1, 1000))]
    containers: u64,
    /// Number of replicas on the five hosts
    #[arg(long, default_value_t = 100, value_parser = crate::bounded(1, 1000))]
    replicas: u64,
    /// Number of replicas that are updated
    #[arg(long, default_value_t = 20, value_parser = crate::bounded(1, 1000))]
    updated: u64,
    /// Number of runs of each engine, which alternate
    #[arg(long, default_value_t = 3, value_parser = crate::bounded(1, 50))]
    rounds: u64,
    /// Measure only the engines, without hosts
    #[arg(long)]
    alone: bool,
}

pub(crate) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    alone::run(binary, size)?;
    pull::run(binary, size)?;
    if !size.alone {
        hosts::run(binary, size)?;
    }
    Ok(())
}

/// Prints how many times longer the second kind of run takes than the first.
fn compare(what: &str, unit: &str, ours: &[f64], theirs: &[f64], name: &str) {
    let median = |figures: &[f64]| {
        let mut sorted = figures.to_vec();
        sorted.sort_by(f64::total_cmp);
        sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
    };
    println!("{what}");
    println!("  embedded engine   {}", crate::spread(ours, unit));
    println!("  {name:<17} {}", crate::spread(theirs, unit));
    println!("  ratio             {:.1}", median(theirs) / median(ours));
}
