//! Domain types that all parts of Muster share: services, tasks and nodes, their ids, and the
//! parsing, validation and display of their values.
//!
//! Deliberately absent: IO, clocks, randomness, async code and the wire format. Ids and times are
//! created elsewhere and only stored here. The crate `muster-proto` converts these types to
//! messages.

pub mod access;
pub mod as_written;
pub mod assignment;
pub mod audit;
pub mod backup;
pub mod budget;
pub mod canary;
mod changed_keys;
pub mod cluster;
pub mod cluster_image;
pub mod consent;
pub mod container;
pub mod dns;
pub mod election_timeout;
pub mod endpoint;
pub mod engine_options;
pub mod event;
pub mod file;
pub mod handover;
pub mod health;
pub mod home;
pub mod host_storage;
pub mod id;
pub mod isolation;
pub mod lock;
pub mod log_sink;
pub mod members;
pub mod migrate;
pub mod mount;
pub mod name;
mod named_enum;
pub mod network;
pub mod next_step;
pub mod node;
pub mod observation;
pub mod obstacles;
pub mod parse;
pub mod pin;
pub mod placeholder;
pub mod placement;
pub mod practice;
pub mod preview;
pub mod privileges;
pub mod problem;
pub mod progress;
pub mod project;
pub mod project_containers;
pub mod quorum;
pub mod registry;
pub mod resources;
pub mod restart;
pub mod rfc3339;
pub mod rollout;
pub mod route;
pub mod runs;
pub mod schedule;
pub mod service;
pub mod show;
pub mod stack;
pub mod standby;
pub mod task;
pub mod task_state;
pub mod time;
pub mod timings;
pub mod trust;
pub mod validate;
pub mod version;
pub mod volume;
pub mod waiting;
pub mod writer;
