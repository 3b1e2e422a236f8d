//! Tests of Docker's API against daemons that simulate their containers.

mod cluster;
mod objects;
