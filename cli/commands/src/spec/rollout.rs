//! `--update-*` and `--rollback-*`: the same flags twice, with their own ids and defaults.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use muster_types::{
    canary::{CanaryAnalysis, Percent},
    parse,
    rollout::{FailureAction, UpdateConfig, UpdateOrder},
    service::{Mode, REPLICAS_MAX},
};

use crate::flags::whole;

fn orders() -> impl TypedValueParser<Value = UpdateOrder> {
    PossibleValuesParser::new(["auto", "start-first", "stop-first"])
        .try_map(|word| parse::update_order(&word))
}

fn actions(words: &'static [&'static str]) -> impl TypedValueParser<Value = FailureAction> {
    PossibleValuesParser::new(words).try_map(|word| parse::failure_action(&word))
}

macro_rules! rollout_flags {
    ($name:ident, $heading:literal, $prefix:literal, $word:literal, $actions:expr, $action_help:literal) => {
        #[derive(clap::Args, Clone, Debug, Default, PartialEq)]
        #[command(next_help_heading = $heading)]
        pub struct $name {
            #[arg(
                id = concat!($prefix, "-parallelism"), long = concat!($prefix, "-parallelism"), value_name = "N",
                value_parser = whole(0..=REPLICAS_MAX),
                help = concat!("Slots ", $word, " at once; 0 means all (default 1)"),
            )]
            pub parallelism: Option<u32>,
            #[arg(
                id = concat!($prefix, "-delay"), long = concat!($prefix, "-delay"), value_name = "DURATION",
                value_parser = parse::duration,
                help = concat!("Delay after each slot that is ", $word, " (default 0s)"),
            )]
            pub delay: Option<Duration>,
            #[arg(
                id = concat!($prefix, "-failure-action"), long = concat!($prefix, "-failure-action"),
                value_name = "ACTION", value_parser = actions($actions), help = $action_help,
            )]
            pub failure_action: Option<FailureAction>,
            #[arg(
                id = concat!($prefix, "-monitor"), long = concat!($prefix, "-monitor"), value_name = "DURATION",
                value_parser = parse::duration,
                help = "Time to watch each new task for failures after it became ready (default 5s)",
            )]
            pub monitor: Option<Duration>,
            #[arg(
                id = concat!($prefix, "-max-failure-ratio"), long = concat!($prefix, "-max-failure-ratio"),
                value_name = "RATIO", value_parser = parse::ratio,
                help = "Share of the slots that may fail, 0 to 1 (default 0)",
            )]
            pub max_failure_ratio: Option<f32>,
            #[arg(
                id = concat!($prefix, "-order"), long = concat!($prefix, "-order"), value_name = "ORDER",
                value_parser = orders(),
                help = "Order in which tasks start and stop (default auto; Swarm: stop-first)",
                long_help = "Order in which tasks start and stop (default auto; Swarm: stop-first)\n\n\
                             auto starts the new task first, unless a slot cannot run twice because of a host port, a \
                             writable volume or bind mount, --network host or --on-isolation stop.",
            )]
            pub order: Option<UpdateOrder>,
            #[arg(
                id = concat!($prefix, "-progress-deadline"), long = concat!($prefix, "-progress-deadline"),
                value_name = "DURATION", value_parser = parse::duration,
                help = concat!("Time without progress after which the ", $prefix, " fails (default 10m; Swarm: never)"),
                long_help = concat!(
                    "Time without progress after which the ", $prefix, " fails (default 10m; Swarm: never)\n\n\
                     Progress is a slot that is done. 0s means no deadline."
                ),
            )]
            pub progress_deadline: Option<Duration>,
        }

        impl $name {
            pub fn apply(&self, config: &mut UpdateConfig) {
                config.parallelism = self.parallelism.unwrap_or(config.parallelism);
                config.delay = self.delay.unwrap_or(config.delay);
                config.failure_action = self.failure_action.unwrap_or(config.failure_action);
                config.monitor = self.monitor.unwrap_or(config.monitor);
                config.max_failure_ratio = self.max_failure_ratio.unwrap_or(config.max_failure_ratio);
                config.order = self.order.unwrap_or(config.order);
                config.progress_deadline = self.progress_deadline.unwrap_or(config.progress_deadline);
            }
        }
    };
}

rollout_flags!(
    UpdateFlags,
    "Update",
    "update",
    "updated",
    &["rollback", "pause", "continue"],
    "Action after a failed update (default rollback; Swarm: pause)"
);
rollout_flags!(
    RollbackFlags,
    "Rollback",
    "rollback",
    "rolled back",
    &["pause", "continue"],
    "Action after a failed rollback (default pause)"
);

#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[command(next_help_heading = "Update")]
pub struct AnalysisFlags {
    /// Share of the routes' requests for the canaries; 0 turns their analysis off (default 10%)
    ///
    /// With this or one of the next three flags, the requests decide between promotion and rollback.
    #[arg(long, value_name = "PERCENT", value_parser = parse::percent)]
    pub canary_weight: Option<Percent>,
    /// Error rate above which the canaries fail, unless the old version has it too (default 1%)
    #[arg(long, value_name = "PERCENT", value_parser = parse::percent)]
    pub canary_max_errors: Option<Percent>,
    /// Increase of the mean latency above which the canaries fail (default 100%)
    #[arg(long, value_name = "PERCENT", value_parser = parse::percent)]
    pub canary_max_slowdown: Option<Percent>,
    /// Time after which good canaries are promoted (default 5m)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub canary_duration: Option<Duration>,
}

impl AnalysisFlags {
    pub fn apply(&self, config: &mut UpdateConfig) {
        if *self == Self::default() {
            config.analysis.take_if(|_| config.canary == 0);
            return;
        }
        let before = config.analysis.unwrap_or_default();
        config.analysis = (self.canary_weight != Some(Percent(0))).then(|| CanaryAnalysis {
            weight: self.canary_weight.unwrap_or(before.weight),
            max_errors: self.canary_max_errors.unwrap_or(before.max_errors),
            max_slowdown: self.canary_max_slowdown.unwrap_or(before.max_slowdown),
            duration: self.canary_duration.unwrap_or(before.duration),
        });
    }
}

/// Returns the default for rollbacks, which is to pause. A failed rollback has nothing to roll back
/// to.
#[must_use]
pub fn rollback_default(mode: Mode) -> UpdateConfig {
    if mode.is_job() {
        return UpdateConfig::default();
    }
    UpdateConfig {
        failure_action: FailureAction::Pause,
        ..UpdateConfig::default()
    }
}
