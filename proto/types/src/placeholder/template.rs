//! The subset of Go's templates that Muster evaluates: values, `if`, pipelines and a few functions.
//!
//! There are no loops and no variables, so the work of an evaluation is bounded by the size of the
//! template and the limit of its output. Managers evaluate templates for every task.

mod evaluate;
mod parse;

pub(super) use self::evaluate::Scope;
use super::Field;

#[derive(Debug)]
pub(super) struct Template<'a> {
    nodes: Vec<Node<'a>>,
}

#[derive(Debug)]
enum Node<'a> {
    Text(&'a str),
    Output(Expression),
    /// The first branch whose condition is true is evaluated. `else` has a true condition.
    If(Vec<(Expression, Vec<Node<'a>>)>),
}

#[derive(Debug)]
enum Expression {
    Field(Field),
    /// `.Service.Labels.key`
    Label(String),
    String(String),
    Number(i64),
    Bool(bool),
    Call(Function, Vec<Expression>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Function {
    Eq,
    Ne,
    And,
    Or,
    Not,
    Index,
    Printf,
    Join,
    Env,
    Secret,
    Config,
}

/// The place of a template. Only the content of a file has `env`, `secret` and `config`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Spec,
    Content,
}

/// Each variant holds the part of the template that is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyntaxError<'a> {
    Unclosed(&'a str),
    Unknown(&'a str),
    Escape(&'a str),
    /// An `if` without `end`, or an `else` or `end` without `if`.
    Unbalanced(&'a str),
    TooDeep(&'a str),
}
