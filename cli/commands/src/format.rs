//! Lays out results: `--format` and the tables. Commands produce rows or objects, and only this
//! directory formats them.

pub mod evidence;
pub mod flag;
pub mod lines;
pub mod list;
pub mod object;
pub mod problem;
pub(crate) mod progress;
pub mod table;
pub mod template;
pub mod text;
