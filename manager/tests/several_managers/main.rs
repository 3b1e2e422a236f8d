//! Several managers over gRPC on loopback: formation, failover, transfer of leadership, and the
//! rejection of former managers.

mod bench;
mod commands;
mod disk;
mod events;
mod formats;
mod group;
mod leaders;
mod network;
mod roles;
mod snapshots;
