//! Writes a project as YAML or JSON.

use std::fmt::Write;

use crate::{
    Project,
    yaml::{Map, Node, Scalar, Value, typed},
};

impl Project {
    /// Returns the project as a Compose file, which gives the same project when it is read. Dollar
    /// signs are therefore doubled.
    #[must_use]
    pub fn yaml(&self) -> String {
        let mut out = String::new();
        yaml(&self.printed(), 0, &mut out);
        out.trim_start().to_owned()
    }

    /// Returns the project as JSON, with strings unchanged.
    #[must_use]
    pub fn json(&self) -> String {
        let mut out = String::new();
        json(&self.printed(), 0, &mut out);
        out.push('\n');
        out
    }

    /// Returns the selected services of the project. `version` is left out, because its formats are merged now.
    fn printed(&self) -> Node {
        let mut root = self.root.clone();
        if let Some(map) = root.as_map_mut() {
            map.remove("version");
            // The env files of these services have not been read.
            if let Some(services) = map.get_mut("services").and_then(Node::as_map_mut) {
                services.retain(|key, _| !self.selected.unselected.contains(key));
            }
        }
        root
    }
}

fn indent(depth: usize) -> String {
    "  ".repeat(depth)
}

fn yaml(node: &Node, depth: usize, out: &mut String) {
    match &node.value {
        Value::Null => {}
        Value::Text(text) => out.push_str(&format!(" {}", scalar(text, depth))),
        Value::List(list) if list.is_empty() => out.push_str(" []"),
        Value::Map(map) if map.is_empty() => out.push_str(" {}"),
        Value::List(list) => {
            for item in list {
                out.push_str(&format!("\n{}-", indent(depth)));
                match &item.value {
                    Value::Map(map) if !map.is_empty() => entries(map, depth + 1, true, out),
                    _ => yaml(item, depth + 1, out),
                }
            }
        }
        Value::Map(map) => entries(map, depth, false, out),
    }
    if depth == 0 {
        out.push('\n');
    }
}

/// Writes the entries of a mapping. In a list, the first one follows the dash.
fn entries(map: &Map, depth: usize, in_list: bool, out: &mut String) {
    for (at, (key, node)) in map.iter().enumerate() {
        if at == 0 && in_list {
            out.push(' ');
        } else {
            out.push_str(&format!("\n{}", indent(depth)));
        }
        // Variables in keys are not replaced, so their dollar signs are not doubled.
        if is_safe(key) {
            out.push_str(key);
        } else {
            out.push_str(&quoted(key));
        }
        out.push(':');
        yaml(node, depth + 1, out);
    }
}

/// Returns whether a string would be read back unchanged without quotes.
fn is_safe(text: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-_./+@%=,".contains(c);
    let first = text.chars().next().unwrap_or(' ');
    let lower = text.to_ascii_lowercase();
    let is_special = matches!(
        lower.as_str(),
        "null" | "true" | "false" | "yes" | "no" | "on" | "off" | "y" | "n"
    );
    let is_inner = |(at, c): (usize, char)| match c {
        ' ' => !text[at + 1..].starts_with('#') && at + 1 < text.len(),
        ':' => text[at + 1..]
            .chars()
            .next()
            .is_some_and(|next| next != ' '),
        c => is_word(c) || "(){}[]'\"*&!|<>?;~#$\\".contains(c) || c.is_alphabetic(),
    };
    (first.is_alphabetic() || matches!(first, '/' | '_'))
        && !is_special
        && text.char_indices().all(is_inner)
}

/// Returns whether a string stands for the same number, boolean or string without quotes. The value
/// of a variable can have any form.
fn is_literal(text: &Scalar) -> bool {
    let is_exact = || is_json(&text.text) && !typed::is_rewritten_number(&text.text);
    text.is_plain && (!text.is_replaced || is_exact())
}

fn scalar(text: &Scalar, depth: usize) -> String {
    let doubled = text.text.replace('$', "$$");
    if is_literal(text) || is_safe(&doubled) {
        return doubled;
    }
    let body = doubled.strip_suffix('\n').unwrap_or(&doubled);
    let is_block = body.contains('\n')
        && !body.starts_with([' ', '\n', '\t'])
        && !body.ends_with('\n')
        && !body
            .chars()
            .any(|c| c.is_control() && c != '\n' && c != '\t');
    if !is_block {
        return quoted(&doubled);
    }
    let mut out = if body.len() < doubled.len() {
        "|".to_owned()
    } else {
        "|-".to_owned()
    };
    for line in body.split('\n') {
        out.push('\n');
        if !line.is_empty() {
            out.push_str(&indent(depth));
            out.push_str(line);
        }
    }
    out
}

/// Returns the string in double quotes, with escapes that YAML and JSON both know.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn json(node: &Node, depth: usize, out: &mut String) {
    let inner = indent(depth + 1);
    let outer = indent(depth);
    match &node.value {
        Value::Null => out.push_str("null"),
        Value::Text(text) if is_literal(text) && is_json(&text.text) => out.push_str(&text.text),
        Value::Text(text) => out.push_str(&quoted(&text.text)),
        Value::List(list) if list.is_empty() => out.push_str("[]"),
        Value::Map(map) if map.is_empty() => out.push_str("{}"),
        Value::List(list) => {
            for (at, item) in list.iter().enumerate() {
                out.push_str(if at == 0 { "[\n" } else { ",\n" });
                out.push_str(&inner);
                json(item, depth + 1, out);
            }
            out.push_str(&format!("\n{outer}]"));
        }
        Value::Map(map) => {
            for (at, (key, node)) in map.iter().enumerate() {
                out.push_str(if at == 0 { "{\n" } else { ",\n" });
                out.push_str(&format!("{inner}{}: ", quoted(key)));
                json(node, depth + 1, out);
            }
            out.push_str(&format!("\n{outer}}}"));
        }
    }
}

/// Returns whether an unquoted string is a number or a boolean in JSON.
fn is_json(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let is_number =
        is_digits(whole) && is_digits(fraction) && (whole == "0" || !whole.starts_with('0'));
    is_number || matches!(text, "true" | "false")
}
