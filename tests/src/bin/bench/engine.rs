//! The embedded container engine, side by side with Docker Engine.
//!
//! It measures one container at a time and many, both without a scheduler. It then measures the pull of an image,
//! short commands, and a cold start.

mod alone;
mod cold_start;
mod commands;
mod pull;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct EngineOptions {
    /// Number of containers that each engine starts one after the other
    #[arg(long, default_value_t = 20, value_parser = crate::bounded(1, 1000))]
    singles: u64,
    /// Number of containers that each engine starts eight at a time
    #[arg(long, default_value_t = 100, value_parser = crate::bounded(1, 1000))]
    containers: u64,

    /// Number of runs of each engine, which alternate
    #[arg(long, default_value_t = 3, value_parser = crate::bounded(1, 50))]
    rounds: u64,
}

pub(crate) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    alone::run(binary, size)?;
    pull::run(binary, size)?;
    muster_lab::hosts::isolate()?;
    commands::run(binary)?;
    cold_start::run(binary, size)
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
