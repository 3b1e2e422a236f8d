//! Tests through a real port on loopback: admission, authorization and hostile peers.

mod hostile;
mod manager;
mod members;
mod site;
mod table;
