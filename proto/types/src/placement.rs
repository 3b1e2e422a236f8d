//! Placement of tasks on nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A property of a node that constraints and preferences can use.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeField {
    Id,
    Hostname,
    Ip,
    Role,
    PlatformOs,
    PlatformArch,
    /// `node.labels.KEY`, set by the operator.
    Label(String),
    /// `engine.labels.KEY`, set in the engine's own configuration.
    EngineLabel(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Comparison {
    Equal,
    NotEqual,
}

/// A constraint such as `node.labels.zone==a`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Constraint {
    pub field: NodeField,
    pub comparison: Comparison,
    pub value: String,
}

/// A preference such as `spread=node.labels.zone`. Tasks are spread as evenly as possible over the
/// values of the field. The first preference has priority.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SpreadOver(pub NodeField);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Placement {
    pub constraints: Vec<Constraint>,
    pub preferences: Vec<SpreadOver>,
    /// `None` means no limit.
    pub max_replicas_per_node: Option<u32>,
    /// Platforms of the image, one of which a node must have. Empty allows all. Managers fill them in
    /// unless the client does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<Platform>,
}

/// Go's names of an operating system and an architecture. An empty name matches all.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
}

impl Platform {
    /// Returns whether a node with these names of Go or of the kernel runs images of the platform.
    #[must_use]
    pub fn runs_on(&self, os: &str, architecture: &str) -> bool {
        let own = go_architecture(&self.architecture);
        let nodes = go_architecture(architecture);
        (self.os.is_empty() || self.os.eq_ignore_ascii_case(os))
            && (own.is_empty()
                || own == nodes
                || matches!((own, nodes), ("386", "amd64") | ("arm", "arm64")))
    }
}

#[must_use]
pub fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i686" | "x86" => "386",
        "armv6l" | "armv7l" | "armhf" => "arm",
        other => other,
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.os, self.architecture)
    }
}

impl fmt::Display for NodeField {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeField::Id => out.write_str("node.id"),
            NodeField::Hostname => out.write_str("node.hostname"),
            NodeField::Ip => out.write_str("node.ip"),
            NodeField::Role => out.write_str("node.role"),
            NodeField::PlatformOs => out.write_str("node.platform.os"),
            NodeField::PlatformArch => out.write_str("node.platform.arch"),
            NodeField::Label(key) => write!(out, "node.labels.{key}"),
            NodeField::EngineLabel(key) => write!(out, "engine.labels.{key}"),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.comparison {
            Comparison::Equal => "==",
            Comparison::NotEqual => "!=",
        };
        let value = if self.value.is_empty() {
            "''"
        } else {
            &self.value
        };
        write!(out, "{}{sign}{value}", self.field)
    }
}

impl fmt::Display for SpreadOver {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "spread={}", self.0)
    }
}
