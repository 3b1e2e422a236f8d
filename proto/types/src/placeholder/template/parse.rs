//! Parses a template. Every function call is checked here, so evaluation fails only for its size or for
//! a missing file.

use std::{iter::Peekable, vec};

use super::{Dialect, Expression, Function, Node, SyntaxError, Template};
use crate::placeholder::{Field, NAMES, literal};

/// Maximum nesting of `if`, and of calls in one action. It bounds the stack.
const DEPTH_MAX: usize = 32;

/// Name, and the lowest and highest number of arguments.
const FUNCTIONS: [(&str, Function, usize, usize); 11] = [
    ("eq", Function::Eq, 2, usize::MAX),
    ("ne", Function::Ne, 2, 2),
    ("and", Function::And, 1, usize::MAX),
    ("or", Function::Or, 1, usize::MAX),
    ("not", Function::Not, 1, 1),
    ("index", Function::Index, 2, 2),
    ("printf", Function::Printf, 1, usize::MAX),
    ("join", Function::Join, 1, usize::MAX),
    ("env", Function::Env, 1, 1),
    ("secret", Function::Secret, 1, 1),
    ("config", Function::Config, 1, 1),
];

type Result<'a, T> = std::result::Result<T, SyntaxError<'a>>;

#[derive(Debug, PartialEq)]
enum Token<'a> {
    Word(&'a str),
    String(String),
    Open,
    Close,
    Pipe,
}

/// The tokens between a pair of double braces.
struct Action<'a> {
    /// With its braces.
    source: &'a str,
    tokens: Peekable<vec::IntoIter<Token<'a>>>,
    dialect: Dialect,
}

struct Parser<'a> {
    rest: &'a str,
    dialect: Dialect,
}

impl<'a> Template<'a> {
    pub(in crate::placeholder) fn parse(text: &'a str, dialect: Dialect) -> Result<'a, Self> {
        let mut parser = Parser {
            rest: text,
            dialect,
        };
        match parser.block(0)? {
            (_, Some(end)) => Err(SyntaxError::Unbalanced(end.source)),
            (nodes, None) => Ok(Self { nodes }),
        }
    }
}

impl<'a> Parser<'a> {
    /// Parses up to the next `else` or `end`, which it returns too.
    fn block(&mut self, depth: usize) -> Result<'a, (Vec<Node<'a>>, Option<Action<'a>>)> {
        let mut nodes = Vec::new();
        while let Some(mut action) = self.next_action(&mut nodes)? {
            if action.take_word("if") {
                nodes.push(self.branches(action, depth + 1)?);
            } else if matches!(action.tokens.peek(), Some(Token::Word("else" | "end"))) {
                return Ok((nodes, Some(action)));
            } else {
                nodes.push(Node::Output(action.expression()?));
            }
        }
        Ok((nodes, None))
    }

    fn branches(&mut self, mut opening: Action<'a>, depth: usize) -> Result<'a, Node<'a>> {
        if depth > DEPTH_MAX {
            return Err(SyntaxError::TooDeep(opening.source));
        }
        let mut branches = Vec::new();
        let mut condition = opening.expression()?;
        let mut is_last = false;
        loop {
            let (nodes, next) = self.block(depth)?;
            branches.push((condition, nodes));
            let mut next = next.ok_or(SyntaxError::Unbalanced(opening.source))?;
            if next.take_word("end") {
                return next.finish().map(|()| Node::If(branches));
            }
            if is_last || !next.take_word("else") {
                return Err(SyntaxError::Unbalanced(next.source));
            }
            is_last = !next.take_word("if");
            condition = if is_last {
                next.finish().map(|()| Expression::Bool(true))?
            } else {
                next.expression()?
            };
        }
    }

    /// Adds the text before the next action to `nodes`. Skips comments.
    fn next_action(&mut self, nodes: &mut Vec<Node<'a>>) -> Result<'a, Option<Action<'a>>> {
        while let Some(start) = self.rest.find("{{") {
            let (mut before, action) = self.rest.split_at(start);
            let length = length(&action[2..]).ok_or(SyntaxError::Unclosed(action))?;
            let source = &action[..length + 4];
            let mut inside = &action[2..length + 2];
            self.rest = &action[length + 4..];
            // `{{- x -}}` removes the spaces around it.
            let trimmed = inside.strip_prefix('-');
            if let Some(rest) = trimmed.filter(|rest| rest.starts_with(char::is_whitespace)) {
                inside = rest;
                before = before.trim_end();
            }
            let trimmed = inside.strip_suffix('-');
            if let Some(rest) = trimmed.filter(|rest| rest.ends_with(char::is_whitespace)) {
                inside = rest;
                self.rest = self.rest.trim_start();
            }
            nodes.push(Node::Text(before));
            if !inside.trim_start().starts_with("/*") {
                let tokens = tokens(inside, source)?;
                return Ok(Some(Action {
                    source,
                    tokens: tokens.into_iter().peekable(),
                    dialect: self.dialect,
                }));
            }
        }
        nodes.push(Node::Text(std::mem::take(&mut self.rest)));
        Ok(None)
    }
}

/// Returns the length of the input before the closing braces, which quotes can contain.
fn length(inside: &str) -> Option<usize> {
    let comment = inside.strip_prefix('-').unwrap_or(inside).trim_start();
    if comment.starts_with("/*") {
        let end = inside.find("*/")?;
        return Some(end + inside[end..].find("}}")?);
    }
    let mut rest = inside;
    loop {
        rest = &rest[rest.find(['"', '`', '}'])?..];
        if rest.starts_with("}}") {
            return Some(inside.len() - rest.len());
        }
        rest = match rest.strip_prefix('}') {
            Some(after) => after,
            None => literal::split(rest)?.1,
        };
    }
}

fn tokens<'a>(inside: &'a str, source: &'a str) -> Result<'a, Vec<Token<'a>>> {
    let mut tokens = Vec::new();
    let mut rest = inside.trim_start();
    while let Some(first) = rest.chars().next() {
        let (token, after) = match first {
            '(' => (Token::Open, &rest[1..]),
            ')' => (Token::Close, &rest[1..]),
            '|' => (Token::Pipe, &rest[1..]),
            '"' | '`' => {
                let (literal, after) = literal::split(rest).ok_or(SyntaxError::Unclosed(source))?;
                let quoted = &rest[..rest.len() - after.len()];
                let text = literal.text().ok_or(SyntaxError::Escape(quoted))?;
                (Token::String(text), after)
            }
            _ => {
                let end = rest.find(|c: char| c.is_whitespace() || "()|\"`".contains(c));
                let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
                (Token::Word(word), after)
            }
        };
        tokens.push(token);
        rest = after.trim_start();
    }
    Ok(tokens)
}

impl<'a> Action<'a> {
    fn unknown(&self) -> SyntaxError<'a> {
        SyntaxError::Unknown(self.source)
    }

    fn take_word(&mut self, word: &'a str) -> bool {
        self.tokens.next_if_eq(&Token::Word(word)).is_some()
    }

    fn finish(&mut self) -> Result<'a, ()> {
        match self.tokens.next() {
            None => Ok(()),
            Some(_) => Err(self.unknown()),
        }
    }

    /// Parses the rest of the action.
    fn expression(&mut self) -> Result<'a, Expression> {
        let expression = self.pipeline(&mut 0)?;
        self.finish().map(|()| expression)
    }

    /// The value before a `|` becomes the last argument of the next call. `nested` counts the pipes and
    /// parentheses of the action, because each can make the expression one level deeper.
    fn pipeline(&mut self, nested: &mut usize) -> Result<'a, Expression> {
        let mut value = self.command(None, nested)?;
        while self.tokens.next_if_eq(&Token::Pipe).is_some() {
            value = self.command(Some(value), nested)?;
        }
        Ok(value)
    }

    fn command(&mut self, piped: Option<Expression>, nested: &mut usize) -> Result<'a, Expression> {
        *nested += 1;
        if *nested > DEPTH_MAX {
            return Err(SyntaxError::TooDeep(self.source));
        }
        let function = FUNCTIONS
            .into_iter()
            .find(|(name, ..)| self.take_word(name));
        let Some((_, function, least, most)) = function else {
            return match piped {
                None => self.operand(nested),
                Some(_) => Err(self.unknown()),
            };
        };
        let mut arguments = Vec::new();
        while !matches!(self.tokens.peek(), None | Some(Token::Close | Token::Pipe)) {
            arguments.push(self.operand(nested)?);
        }
        arguments.extend(piped);
        let fits = match function {
            Function::Env | Function::Secret | Function::Config => self.dialect == Dialect::Content,
            Function::Index => matches!(
                arguments.first(),
                Some(Expression::Field(Field::ServiceLabels))
            ),
            _ => true,
        };
        if fits && (least..=most).contains(&arguments.len()) {
            Ok(Expression::Call(function, arguments))
        } else {
            Err(self.unknown())
        }
    }

    fn operand(&mut self, nested: &mut usize) -> Result<'a, Expression> {
        let operand = match self.tokens.next() {
            Some(Token::String(text)) => Some(Expression::String(text)),
            Some(Token::Word(word)) => constant_or_field(word),
            Some(Token::Open) => {
                let inner = self.pipeline(nested)?;
                self.tokens.next_if_eq(&Token::Close).map(|_| inner)
            }
            Some(Token::Close | Token::Pipe) | None => None,
        };
        operand.ok_or(self.unknown())
    }
}

fn constant_or_field(word: &str) -> Option<Expression> {
    if let Some((_, field)) = NAMES.iter().find(|(name, _)| *name == word) {
        return Some(Expression::Field(*field));
    }
    if let Some(key) = word.strip_prefix(".Service.Labels.") {
        let is_identifier = key.chars().all(|c| c.is_alphanumeric() || c == '_');
        return (is_identifier && !key.is_empty()).then(|| Expression::Label(key.to_owned()));
    }
    let number = word.parse().ok().map(Expression::Number);
    number.or_else(|| word.parse().ok().map(Expression::Bool))
}
