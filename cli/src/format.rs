//! Lays out results: `--format` and the tables. Commands produce rows or objects, and only this
//! directory formats them.

pub mod closed_ports;
pub mod evidence;
pub mod flag;
pub mod inspect;
pub mod lines;
pub mod list;
pub mod object;
pub mod problem;
pub mod table;
pub mod template;
pub mod text;
