//! Builds trees from the parser's events.
//!
//! The parser knows nothing of merge keys, duplicate keys and the size of a tree in which aliases
//! are expanded. All of them are handled here, so all mistakes except those of the syntax are
//! found at once.

use std::collections::HashMap;

use granit_parser::{Event, Parser, Span, Tag};

use super::{Map, MergeTag, Node, Scalar, Value, syntax};
use crate::finding::{Findings, Location};

/// Maximum number of nested lists and mappings. Compose files have about ten.
const DEPTH_MAX: usize = 100;

/// Limits on what a project grows to, with its aliases, variables, env files and `extends` expanded. Large stacks have
/// a few thousand values.
///
/// The step that exceeds a limit reports it. Later steps check [`Self::is_exceeded`], and expand nothing.
#[derive(Debug)]
pub struct SizeBudget {
    nodes: usize,
    expanded_values: usize,
    bytes: usize,
    is_exceeded: bool,
}

impl SizeBudget {
    pub const NODES_MAX: usize = 250_000;
    /// Lines of env files and words of commands. It allows 200 shared variables in each of 2,000 services.
    pub const EXPANDED_VALUES_MAX: usize = 500_000;
    pub const BYTES_MAX: usize = 64 << 20;

    /// Returns false if nothing is left.
    pub fn take(&mut self, nodes: usize, bytes: usize) -> bool {
        self.is_exceeded |= self.nodes < nodes || self.bytes < bytes;
        self.nodes = self.nodes.saturating_sub(nodes);
        self.bytes = self.bytes.saturating_sub(bytes);
        !self.is_exceeded
    }

    /// Like [`Self::take`], for values that are not written in the Compose files.
    pub fn take_expanded(&mut self, values: usize, bytes: usize) -> bool {
        self.is_exceeded |= self.expanded_values < values;
        self.expanded_values = self.expanded_values.saturating_sub(values);
        self.take(0, bytes)
    }

    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// Returns the error for variables or env files that exceed the limits.
    #[must_use]
    pub fn expansion_error() -> String {
        format!(
            "with its variables and env files expanded, the project has more than {} values or {} MiB of \
             text; shorten the values, or name large env files in fewer services",
            Self::EXPANDED_VALUES_MAX,
            Self::BYTES_MAX >> 20
        )
    }

    /// Takes from the budget for an expansion at `at`, and reports the first one that does not fit.
    pub fn take_for_expansion(
        &mut self,
        values: usize,
        bytes: usize,
        at: Location,
        findings: &mut Findings,
    ) -> bool {
        if !self.is_exceeded && !self.take_expanded(values, bytes) {
            findings.error(at, "", Self::expansion_error());
        }
        !self.is_exceeded
    }
}

impl Default for SizeBudget {
    fn default() -> Self {
        Self {
            nodes: Self::NODES_MAX,
            expanded_values: Self::EXPANDED_VALUES_MAX,
            bytes: Self::BYTES_MAX,
            is_exceeded: false,
        }
    }
}

/// A list or a mapping that is not closed yet.
struct OpenCollection {
    at: Location,
    mark: MergeTag,
    anchor: usize,
    parts: CollectionItems,
}

enum CollectionItems {
    List(Vec<Node>),
    Map(OpenMap),
}

#[derive(Default)]
struct OpenMap {
    map: Map,
    /// Mappings from `<<`, in order.
    merged: Vec<Node>,
    has_merged: bool,
    /// The key whose value comes next.
    key: Option<(String, Location)>,
    /// A key was not a string, so the mapping cannot be used.
    is_broken: bool,
}

struct TreeBuilder<'a> {
    file: u16,
    findings: &'a mut Findings,
    budget: &'a mut SizeBudget,
    open: Vec<OpenCollection>,
    /// Nodes with an anchor, and the number of their nodes and bytes.
    anchors: HashMap<usize, (Node, usize, usize)>,
    documents: Vec<Node>,
}

/// Returns the documents of a file. After a mistake in the syntax, the rest of the file is missing.
pub fn compose(
    text: &str,
    file: u16,
    findings: &mut Findings,
    budget: &mut SizeBudget,
) -> Vec<Node> {
    let options = granit_parser::options! {
        block_scalar_eof_without_line_feed: true,
        emit_unresolved_aliases: true,
    };
    let mut composer = TreeBuilder {
        file,
        findings,
        budget,
        open: Vec::new(),
        anchors: HashMap::new(),
        documents: Vec::new(),
    };
    for next in Parser::new_from_str_with_options(text, options) {
        match next {
            Ok((event, span)) => {
                let location = composer.location(&span);
                if composer.event(event, location).is_none() {
                    return Vec::new();
                }
            }
            Err(error) => {
                let (line, column, text) = syntax::explain(text, &error);
                let location = Location { file, line, column };
                composer.findings.error(location, "", text);
                return Vec::new();
            }
        }
    }
    composer.documents
}

fn mark(tag: Option<&Tag>) -> MergeTag {
    match tag.map(Tag::suffix) {
        Some("reset") => MergeTag::Reset,
        Some("override") => MergeTag::Override,
        Some(_) | None => MergeTag::None,
    }
}

/// Returns whether a tag can give a scalar another value than it has without the tag.
fn is_conversion(tag: &Tag, is_plain: bool) -> bool {
    match tag.suffix() {
        "binary" | "float" => true,
        "bool" | "int" | "timestamp" => !is_plain,
        _ => false,
    }
}

/// Returns the value of a plain text. YAML has several ways to write nothing.
fn scalar(text: &str, is_plain: bool) -> Value {
    if is_plain && matches!(text, "" | "~" | "null" | "Null" | "NULL") {
        return Value::Null;
    }
    Value::Text(Scalar {
        text: text.to_owned(),
        is_plain,
        is_replaced: false,
    })
}

/// Returns the number of values and of bytes below and including a node.
#[must_use]
pub fn size(node: &Node) -> (usize, usize) {
    let sum = |total: (usize, usize), item: (usize, usize)| (total.0 + item.0, total.1 + item.1);
    match &node.value {
        Value::Null => (1, 0),
        Value::Text(text) => (1, text.text.len()),
        Value::List(list) => list.iter().map(size).fold((1, 0), sum),
        Value::Map(map) => map
            .iter()
            .map(|(key, node)| sum(size(node), (0, key.len())))
            .fold((1, 0), sum),
    }
}

impl TreeBuilder<'_> {
    fn location(&self, span: &Span) -> Location {
        let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Location {
            file: self.file,
            line: number(span.start.line()),
            column: number(span.start.col() + 1),
        }
    }

    /// Returns `None` if a limit is exceeded.
    fn event(&mut self, event: Event<'_>, at: Location) -> Option<()> {
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => {
                self.take(1, value.len(), at)?;
                if tag
                    .as_deref()
                    .is_some_and(|tag| is_conversion(tag, style.is_plain()))
                {
                    let text = "the value stays as written, but docker converts it to the type of its tag; write \
                                the result in quotes";
                    self.findings.warning(at, "", text);
                }
                let is_text = tag.as_deref().is_some_and(|tag| tag.suffix() == "str");
                let node = Node {
                    mark: mark(tag.as_deref()),
                    ..Node::new(at, scalar(&value, style.is_plain() && !is_text))
                };
                self.anchored(anchor_id, &node)?;
                self.put(node);
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                self.begin(
                    at,
                    mark(tag.as_deref()),
                    anchor_id,
                    CollectionItems::List(Vec::new()),
                )?;
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                let parts = CollectionItems::Map(OpenMap::default());
                self.begin(at, mark(tag.as_deref()), anchor_id, parts)?;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end()?,
            Event::Alias { anchor_id, .. } => self.alias(anchor_id, at)?,
            Event::UnresolvedAlias { .. } => {
                // The name may be a password that begins with an asterisk.
                let text = "the value begins with *, which stands for an anchor, but no anchor \
                            above has this name; define it, or put the value in quotes if it is a \
                            string";
                self.findings.error(at, "", text);
                self.put(Node::new(at, Value::Null));
            }
            _ => {}
        }
        Some(())
    }

    fn take(&mut self, nodes: usize, bytes: usize, at: Location) -> Option<()> {
        if self.budget.take(nodes, bytes) {
            return Some(());
        }
        let text = format!(
            "the files have more than {} values or {} MiB of text, with aliases expanded; split \
             the stack, or use fewer aliases",
            SizeBudget::NODES_MAX,
            SizeBudget::BYTES_MAX >> 20
        );
        self.findings.error(at, "", text);
        None
    }

    fn begin(
        &mut self,
        at: Location,
        mark: MergeTag,
        anchor: usize,
        parts: CollectionItems,
    ) -> Option<()> {
        self.take(1, 0, at)?;
        if self.open.len() >= DEPTH_MAX {
            let text = format!(
                "there are more than {DEPTH_MAX} levels of lists and mappings; check the brackets"
            );
            self.findings.error(at, "", text);
            return None;
        }
        self.open.push(OpenCollection {
            at,
            mark,
            anchor,
            parts,
        });
        Some(())
    }

    fn end(&mut self) -> Option<()> {
        let Some(open) = self.open.pop() else {
            return Some(());
        };
        let open_at = open.at;
        let value = match open.parts {
            CollectionItems::List(list) => Value::List(list),
            // An empty text causes no further findings.
            CollectionItems::Map(open) if open.is_broken => Node::text(open_at, "").value,
            CollectionItems::Map(OpenMap {
                mut map, merged, ..
            }) => {
                // Own keys win, then those of the first mapping.
                for (key, node) in merged.into_iter().flat_map(|node| match node.value {
                    Value::Map(map) => map,
                    Value::Null | Value::Text(_) | Value::List(_) => Map::new(),
                }) {
                    map.entry(key).or_insert(node);
                }
                Value::Map(map)
            }
        };
        let node = Node {
            mark: open.mark,
            ..Node::new(open.at, value)
        };
        self.anchored(open.anchor, &node)?;
        self.put(node);
        Some(())
    }

    /// Keeps a copy of a node that has an anchor. The copy counts, because anchors can be nested.
    fn anchored(&mut self, anchor: usize, node: &Node) -> Option<()> {
        if anchor != 0 {
            let (nodes, bytes) = size(node);
            self.take(nodes, bytes, node.at)?;
            self.anchors.insert(anchor, (node.clone(), nodes, bytes));
        }
        Some(())
    }

    fn alias(&mut self, anchor: usize, at: Location) -> Option<()> {
        let Some((node, nodes, bytes)) = self.anchors.get(&anchor) else {
            let text = "an anchor contains an alias of itself; take the alias out";
            self.findings.error(at, "", text);
            self.put(Node::new(at, Value::Null));
            return Some(());
        };
        let nodes = *nodes;
        let bytes = *bytes;
        if !self.budget.take(nodes, bytes) {
            return self.take(usize::MAX, 0, at);
        }
        let node = node.clone();
        self.put(node);
        Some(())
    }

    /// Puts a complete node where it belongs: into a list, as a key, or as the value of the last
    /// key.
    fn put(&mut self, node: Node) {
        let Some(open) = self.open.last_mut() else {
            self.documents.push(node);
            return;
        };
        let open = match &mut open.parts {
            CollectionItems::List(list) => return list.push(node),
            CollectionItems::Map(open) => open,
        };
        let Some((name, location)) = open.key.take() else {
            let name = match &node.value {
                Value::Text(text) => text.text.clone(),
                Value::Null => "null".to_owned(),
                Value::List(_) | Value::Map(_) => {
                    let text = "a bracket or brace begins a list or a mapping, which cannot be a \
                                name; put the value in quotes, like '{{.Task.Slot}}'";
                    self.findings.error(node.at, "", text);
                    open.is_broken = true;
                    String::new()
                }
            };
            open.key = Some((name, node.at));
            return;
        };
        if name == "<<" {
            if std::mem::replace(&mut open.has_merged, true) {
                let text = "a mapping has two keys <<; write one with a list, like <<: [*a, *b]";
                self.findings.error(location, "", text);
            }
            return merge_key(node, &mut open.merged, self.findings);
        }
        if let Some(first) = open.map.get(&name) {
            let text = format!(
                "the key {name} is there twice, first in line {}; join the two, or remove one",
                first.key.line
            );
            return self.findings.error(location, "", text);
        }
        open.map.insert(
            name,
            Node {
                key: location,
                ..node
            },
        );
    }
}

fn merge_key(node: Node, merged: &mut Vec<Node>, findings: &mut Findings) {
    match node.value {
        Value::Map(_) => merged.push(node),
        Value::List(list) => list
            .into_iter()
            .for_each(|node| merge_key(node, merged, findings)),
        Value::Null => {}
        Value::Text(_) => {
            let text = "<< takes an alias of a mapping; write it like <<: *defaults";
            findings.error(node.at, "", text);
        }
    }
}
