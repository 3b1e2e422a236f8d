//! Real managers in one thread on tokio's paused clock, with a simulated network, disk and wall
//! clock. One seed decides everything: the requests of the clients, lost and late messages, and the
//! moments at which managers are killed, paused or cut off. After a while the faults stop and the
//! cluster must heal. [`invariants`] lists the rules that must have held.
//!
//! Each run has its own process, because a part of what must be the same from run to run belongs to
//! the process. See [`entropy`].

pub mod agents;
pub mod chance;
pub mod clients;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod entropy;
pub mod faults;
pub mod gate;
pub mod host;
pub mod invariants;
pub mod network;
pub mod run;
pub mod schedules;
pub mod standby;
pub mod starvation;
pub mod trace;
pub mod volumes;
