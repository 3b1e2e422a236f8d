//! Deployments of stacks.
//!
//! [`plan_deploy`] and [`plan_rollback`] compare a release with the cluster. Their [`StackPlan`] has the
//! command that begins the deployment, and its effect on each object and task. The command stores the
//! steps in the stack's row. [`DeploymentDriver`] decides on any leader which step starts or finishes
//! next, and the planner of services replaces the tasks.
//!
//! Invariants:
//! - Whatever can be rejected is rejected before the first change.
//! - A stack has one deployment at a time. Only a rollback supersedes one.
//! - A deployment changes each service with one command, so image, secrets and configs share a rollout.
//!
//! Deliberately absent: Compose files, registries, and the content of secrets.

mod conflict;
pub mod dependencies;
mod driver;
pub mod home_notes;
mod limits;
mod order;
mod pace;
mod peers;
mod plan;
mod precedence;
pub mod prefetch;
pub mod release;
mod schedule;
pub mod trial;
mod verdict;

pub use self::{
    conflict::{Conflict, PlanNote},
    driver::DeploymentDriver,
    pace::pass_interval,
    peers::time_for_peers,
    plan::{RollbackRequest, StackPlan, plan_deploy, plan_rollback},
};
