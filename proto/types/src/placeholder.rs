//! Swarm's placeholders in environment variables, in the host name and in mounts. For example,
//! `{{.Task.Slot}}` stands for the number of each task's slot.
//!
//! A spec keeps placeholders as they were written. Managers fill them in when they assign a task to
//! a node, so placeholders work on nodes of every version. [`crate::validate`] checks a spec
//! with example values.
//!
//! Swarm reads these strings as Go templates. In one with plain placeholders only, other braces are
//! literal, for applications with templates of their own. A string that uses a placeholder in
//! a condition or a function is a [`template`] as a whole.

pub mod content;
mod literal;
mod template;

use std::{borrow::Cow, collections::BTreeMap};

use self::template::{Dialect, Scope, SyntaxError, Template};
use crate::{
    container::ContainerSpec,
    id::{NodeId, ServiceId, TaskId},
    mount::{Mount, MountSource, VolumeOptions},
    service::{Mode, ServiceSpec},
    task::Slot,
};

/// Advice for users whose placeholder does not exist.
pub const ACCEPTED: &str = "use {{.Service.ID}}, {{.Service.Name}}, {{.Service.Labels}}, {{index \
                            .Service.Labels \"KEY\"}}, {{.Node.ID}}, {{.Node.Hostname}}, \
                            {{.Node.Platform.OS}}, {{.Node.Platform.Architecture}}, {{.Task.ID}}, \
                            {{.Task.Name}} or {{.Task.Slot}}, also with if … else … end, eq, ne, \
                            and, or, not, printf and join; write {{\"{{\"}} for literal braces";

/// Maximum size of a filled template. The kernel takes no longer environment variable.
const FILLED_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    ServiceId,
    ServiceName,
    ServiceLabels,
    NodeId,
    NodeHostname,
    NodeOs,
    NodeArchitecture,
    TaskId,
    TaskName,
    TaskSlot,
}

const NAMES: [(&str, Field); 10] = [
    (".Service.ID", Field::ServiceId),
    (".Service.Name", Field::ServiceName),
    (".Service.Labels", Field::ServiceLabels),
    (".Node.ID", Field::NodeId),
    (".Node.Hostname", Field::NodeHostname),
    (".Node.Platform.OS", Field::NodeOs),
    (".Node.Platform.Architecture", Field::NodeArchitecture),
    (".Task.ID", Field::TaskId),
    (".Task.Name", Field::TaskName),
    (".Task.Slot", Field::TaskSlot),
];

/// One part of a string. The pieces follow each other without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment<'a> {
    Text(&'a str),
    Named(Field),
    /// `{{index .Service.Labels "key"}}`
    ServiceLabel(String),
    /// `{{"{{"}}`: literal braces.
    Literal(String),
    /// A string that begins like a placeholder but is none.
    Misspelt(&'a str),
}

/// Values of the placeholders for one task.
#[derive(Clone, Copy, Debug)]
pub struct PlaceholderValues<'a> {
    pub service_id: ServiceId,
    pub service_name: &'a str,
    pub service_labels: &'a BTreeMap<String, String>,
    pub node_id: NodeId,
    pub node_hostname: &'a str,
    pub node_os: &'a str,
    pub node_architecture: &'a str,
    pub task_id: TaskId,
    pub slot: Slot,
}

impl<'a> PlaceholderValues<'a> {
    /// Returns example values for a spec that has no task yet. Unknown values are as short and
    /// plain as possible.
    pub(crate) fn example(spec: &'a ServiceSpec) -> Self {
        let node_id = NodeId::from_bits(0);
        Self {
            service_id: ServiceId::from_bits(0),
            service_name: &spec.name,
            service_labels: &spec.labels,
            node_id,
            node_hostname: "host",
            node_os: "linux",
            node_architecture: "amd64",
            task_id: TaskId::from_bits(0),
            slot: match spec.mode {
                Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => Slot::Number(1),
                Mode::Global | Mode::GlobalJob => Slot::Node(node_id),
            },
        }
    }

    /// Fills in all placeholders of a string.
    #[must_use]
    pub fn fill<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if !text.contains("{{") {
            return Cow::Borrowed(text);
        }
        if let Some(Ok(template)) = template(text) {
            let scope = Scope {
                values: self,
                lookup: None,
                bytes_max: FILLED_BYTES_MAX,
            };
            return template
                .evaluate(scope)
                .map_or(Cow::Borrowed(text), Cow::Owned);
        }
        let filled = pieces(text).into_iter().map(|piece| match piece {
            Segment::Text(text) | Segment::Misspelt(text) => Cow::Borrowed(text),
            Segment::Named(name) => Cow::Owned(self.of(name)),
            Segment::ServiceLabel(key) => {
                Cow::Owned(self.service_labels.get(&key).cloned().unwrap_or_default())
            }
            Segment::Literal(text) => Cow::Owned(text),
        });
        Cow::Owned(filled.collect())
    }

    /// Fills in placeholders in the same places as Swarm: the values of variables, the host name,
    /// and the sources and targets of mounts. Returns `None` if there are no placeholders.
    #[must_use]
    pub fn fill_container(&self, spec: &ContainerSpec) -> Option<ContainerSpec> {
        strings(spec)
            .any(|text| text.contains("{{"))
            .then(|| ContainerSpec {
                env: spec
                    .env
                    .iter()
                    .map(|variable| self.fill_variable(variable))
                    .collect(),
                hostname: spec
                    .hostname
                    .as_deref()
                    .map(|name| self.fill(name).into_owned()),
                mounts: spec
                    .mounts
                    .iter()
                    .map(|mount| self.fill_mount(mount))
                    .collect(),
                ..spec.clone()
            })
    }

    fn fill_variable(&self, variable: &str) -> String {
        match variable.split_once('=') {
            Some((name, value)) => format!("{name}={}", self.fill(value)),
            None => variable.to_owned(),
        }
    }

    pub(crate) fn fill_mount(&self, mount: &Mount) -> Mount {
        let source = match &mount.source {
            MountSource::Volume { name, options } => MountSource::Volume {
                name: self.fill(name).into_owned(),
                options: VolumeOptions {
                    driver_options: self.fill_values(&options.driver_options),
                    labels: self.fill_values(&options.labels),
                    ..options.clone()
                },
            },
            MountSource::Bind { path, options } => MountSource::Bind {
                path: self.fill(path).into_owned(),
                options: options.clone(),
            },
            MountSource::Tmpfs { .. } => mount.source.clone(),
        };
        Mount {
            source,
            target: self.fill(&mount.target).into_owned(),
            read_only: mount.read_only,
        }
    }

    fn fill_values(&self, values: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let filled = values.iter();
        filled
            .map(|(key, value)| (key.clone(), self.fill(value).into_owned()))
            .collect()
    }

    fn of(&self, name: Field) -> String {
        match name {
            Field::ServiceId => self.service_id.to_string(),
            Field::ServiceName => self.service_name.to_owned(),
            Field::ServiceLabels => {
                // Go's format for maps.
                let labels = self
                    .service_labels
                    .iter()
                    .map(|(key, value)| format!("{key}:{value}"));
                format!("map[{}]", labels.collect::<Vec<_>>().join(" "))
            }
            Field::NodeId => self.node_id.to_string(),
            Field::NodeHostname => self.node_hostname.to_owned(),
            Field::NodeOs => self.node_os.to_owned(),
            Field::NodeArchitecture => self.node_architecture.to_owned(),
            Field::TaskId => self.task_id.to_string(),
            Field::TaskName => format!("{}.{}.{}", self.service_name, self.slot, self.task_id),
            Field::TaskSlot => self.slot.to_string(),
        }
    }
}

/// Returns all strings in which placeholders are filled in.
fn strings(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    spec.env.iter().map(String::as_str).chain(names(spec))
}

fn names(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.mounts.iter().flat_map(|mount| {
        let (source, options) = match &mount.source {
            MountSource::Volume { name, options } => (Some(name), Some(options)),
            MountSource::Bind { path, .. } => (Some(path), None),
            MountSource::Tmpfs { .. } => (None, None),
        };
        let values = options.into_iter().flat_map(|options| {
            options
                .driver_options
                .values()
                .chain(options.labels.values())
        });
        source.into_iter().chain([&mount.target]).chain(values)
    });
    spec.hostname.iter().chain(mounts).map(String::as_str)
}

/// Returns the first part of the string that looks like a placeholder but is none.
#[must_use]
pub fn misspelt(text: &str) -> Option<&str> {
    match template(text)?.err()? {
        SyntaxError::Unbalanced(action) | SyntaxError::TooDeep(action) => Some(action),
        SyntaxError::Unknown(action) if is_meant(action[2..action.len() - 2].trim()) => {
            Some(action)
        }
        SyntaxError::Unknown(_) | SyntaxError::Unclosed(_) | SyntaxError::Escape(_) => {
            first_unknown(text)
        }
    }
}

/// Parses the string as a template. Returns `None` if it has nothing but plain placeholders.
fn template(text: &str) -> Option<Result<Template<'_>, SyntaxError<'_>>> {
    first_unknown(text).map(|_| Template::parse(text, Dialect::Spec))
}

/// Returns the first action that names a value of Muster's, but is no plain placeholder.
fn first_unknown(text: &str) -> Option<&str> {
    pieces(text).into_iter().find_map(|piece| match piece {
        Segment::Misspelt(text) => Some(text),
        Segment::Text(_) | Segment::Named(_) | Segment::ServiceLabel(_) | Segment::Literal(_) => {
            None
        }
    })
}

fn pieces(text: &str) -> Vec<Segment<'_>> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        // The last two braces in a row open a placeholder. Earlier ones are text.
        let row = rest[start..].bytes().take_while(|b| *b == b'{').count();
        let (before, braces) = rest.split_at(start + row - 2);
        if !before.is_empty() {
            pieces.push(Segment::Text(before));
        }
        let (piece, after) = match length(&braces[2..]) {
            Some(length) => {
                let (whole, after) = braces.split_at(length + 4);
                (piece(whole, &braces[2..length + 2]), after)
            }
            None if begins_with_ours(&braces[2..]) => (Segment::Misspelt(braces), ""),
            None => (Segment::Text(&braces[..2]), &braces[2..]),
        };
        pieces.push(piece);
        rest = after;
    }
    if !rest.is_empty() {
        pieces.push(Segment::Text(rest));
    }
    pieces
}

/// Returns the length of the part between the braces. Returns `None` if the braces are not closed,
/// or if other braces open first.
fn length(inside: &str) -> Option<usize> {
    let mut rest = inside;
    loop {
        let next = rest.find(['"', '`', '{', '}'])?;
        let at = inside.len() - rest.len() + next;
        rest = &rest[next..];
        if rest.starts_with("}}") {
            return Some(at);
        }
        if rest.starts_with("{{") {
            return None;
        }
        let past = if rest.starts_with(['"', '`']) {
            literal::split(rest)?.1
        } else {
            &rest[1..]
        };
        rest = past;
    }
}

fn piece<'a>(whole: &'a str, inside: &str) -> Segment<'a> {
    let inside = inside.trim();
    if let Some((_, name)) = NAMES.iter().find(|(known, _)| *known == inside) {
        return Segment::Named(*name);
    }
    if let Some(key) = service_label(inside) {
        return Segment::ServiceLabel(key);
    }
    let mut is_misspelt = is_meant(inside);
    if let Some((literal, "")) = literal::split(inside) {
        match literal.text() {
            Some(text) if text.contains("{{") => return Segment::Literal(text),
            Some(_) => {}
            None => is_misspelt |= inside.contains("{{"),
        }
    }
    if is_misspelt {
        Segment::Misspelt(whole)
    } else {
        Segment::Text(whole)
    }
}

/// `index .Service.Labels "key"`
fn service_label(inside: &str) -> Option<String> {
    let rest = inside
        .strip_prefix("index")?
        .trim_start()
        .strip_prefix(".Service.Labels")?
        .trim_start();
    match literal::split(rest)? {
        (key, "") => key.text(),
        (_, _) => None,
    }
}

/// Returns whether the string contains a field of Muster's, or one of its names in another case or
/// without the leading dot.
fn is_meant(inside: &str) -> bool {
    let is_name = NAMES
        .iter()
        .any(|(known, _)| known.eq_ignore_ascii_case(inside) || known[1..] == *inside);
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | ')');
    is_name
        || inside
            .match_indices('.')
            .any(|(at, _)| !inside[..at].ends_with(is_word) && begins_with_ours(&inside[at..]))
}

fn begins_with_ours(text: &str) -> bool {
    let text = text.trim_start();
    [".Service.", ".Node.", ".Task."]
        .iter()
        .any(|ours| text.starts_with(ours))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn labels() -> BTreeMap<String, String> {
        [
            ("tier", "front"),
            ("a}}b", "odd"),
            ("team", "{{.Task.Slot}}"),
        ]
        .map(|(k, v)| (k.into(), v.into()))
        .into()
    }

    fn values(labels: &BTreeMap<String, String>) -> PlaceholderValues<'_> {
        PlaceholderValues {
            service_id: ServiceId::from_bits(1),
            service_name: "web",
            service_labels: labels,
            node_id: NodeId::from_bits(2),
            node_hostname: "host1",
            node_os: "linux",
            node_architecture: "x86_64",
            task_id: TaskId::from_bits(3),
            slot: Slot::Number(4),
        }
    }

    #[test]
    fn filled_in() {
        let labels = labels();
        let task = "0000000000000000000000003";
        for (text, expected) in [
            ("{{.Service.ID}}", "0000000000000000000000001".to_owned()),
            ("{{.Service.Name}}-{{.Task.Slot}}", "web-4".to_owned()),
            ("{{ .Node.Hostname }}!", "host1!".to_owned()),
            ("{{.Node.ID}}", "0000000000000000000000002".to_owned()),
            (
                "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
                "linux/x86_64".to_owned(),
            ),
            ("{{.Task.ID}}", task.to_owned()),
            ("{{.Task.Name}}", format!("web.4.{task}")),
            (
                "{{.Service.Labels}}",
                "map[a}}b:odd team:{{.Task.Slot}} tier:front]".to_owned(),
            ),
            (r#"{{index .Service.Labels "tier"}}"#, "front".to_owned()),
            (r#"{{ index  .Service.Labels "a}}b" }}"#, "odd".to_owned()),
            (
                "{{index .Service.Labels `team`}}",
                "{{.Task.Slot}}".to_owned(),
            ),
            (r#"<{{index .Service.Labels "none"}}>"#, "<>".to_owned()),
            (r#"{"slot":{{.Task.Slot}}}"#, r#"{"slot":4}"#.to_owned()),
            ("{{{.Task.Slot}}}", "{4}".to_owned()),
            (r#"{{"{{"}}.Task.Slot}}"#, "{{.Task.Slot}}".to_owned()),
            (r#"{{"{{.Task.Slot}}"}}"#, "{{.Task.Slot}}".to_owned()),
            (r#"{{"{{\n"}}"#, "{{\n".to_owned()),
            ("{{ x {{.Task.Slot}}", "{{ x 4".to_owned()),
        ] {
            assert_eq!(values(&labels).fill(text), expected, "{text}");
            assert_eq!(misspelt(text), None, "{text}");
        }
        let global = PlaceholderValues {
            slot: Slot::Node(NodeId::from_bits(2)),
            ..values(&labels)
        };
        assert_eq!(global.fill("{{.Task.Slot}}"), "0000000000000000000000002");
    }

    #[test]
    fn other_braces_are_text() {
        for text in [
            "{{ .Values.image }}",
            "{{range .Nodes}}{{.Name}}{{end}}",
            "{{ $labels.instance }}",
            "{{ task.slot }}",
            "{{.Service}}",
            "{{.Values.Node.Port}}",
            "{{.NodeName}}",
            r#"{{"x" | quote}}"#,
            "{{",
            "}}",
            "{{}}",
            "{{ \"open }}",
            "{.Task.Slot}",
            r#"{"a":{"b":1}}"#,
        ] {
            assert_eq!(values(&labels()).fill(text), text);
            assert_eq!(misspelt(text), None, "{text}");
        }
    }

    #[test]
    fn misspelt_placeholders_are_found() {
        for (text, wrong) in [
            ("a-{{.Node.Hostnam}}-b", "{{.Node.Hostnam}}"),
            ("{{.Task.Foo}}", "{{.Task.Foo}}"),
            ("{{.task.slot}}", "{{.task.slot}}"),
            ("{{Task.Slot}}", "{{Task.Slot}}"),
            (
                "{{index .Service.Labels tier}}",
                "{{index .Service.Labels tier}}",
            ),
            ("{{range .Task.Slot}}a{{end}}", "{{range .Task.Slot}}"),
            (r#"{{"{{\d"}}"#, r#"{{"{{\d"}}"#),
            ("{{.Task.Slot", "{{.Task.Slot"),
            ("{{.Task.Slot}", "{{.Task.Slot}"),
        ] {
            assert_eq!(misspelt(text), Some(wrong), "{text}");
            assert_eq!(
                values(&labels()).fill(text),
                text,
                "it is left as it stands"
            );
        }
    }

    #[test]
    fn a_container_has_placeholders_where_swarm_allows_them() {
        let labels = labels();
        let text = || "{{.Task.Slot}}".to_owned();
        let nfs = |device: String| VolumeOptions {
            driver_options: [("device".to_owned(), device)].into(),
            ..VolumeOptions::default()
        };
        let mount = |source| Mount {
            source,
            target: "/data/{{.Task.Slot}}".into(),
            read_only: false,
        };
        let spec = ContainerSpec {
            env: vec![format!("SLOT={}", text()), text()],
            args: vec![text()],
            hostname: Some(text()),
            mounts: vec![
                mount(MountSource::Volume {
                    name: text(),
                    options: nfs(text()),
                }),
                mount(MountSource::bind(text())),
            ],
            ..ContainerSpec::new("app:1")
        };
        let filled = values(&labels)
            .fill_container(&spec)
            .expect("there is something to fill in");
        assert_eq!(filled.env, ["SLOT=4", "{{.Task.Slot}}"]);
        assert_eq!(filled.args, ["{{.Task.Slot}}"]);
        assert_eq!(filled.hostname.as_deref(), Some("4"));
        let sources: Vec<_> = filled
            .mounts
            .iter()
            .map(|mount| (mount.source.clone(), mount.target.as_str()))
            .collect();
        let volume = MountSource::Volume {
            name: "4".into(),
            options: nfs("4".into()),
        };
        let bind = MountSource::bind("4");
        assert_eq!(sources, [(volume, "/data/4"), (bind, "/data/4")]);
        assert_eq!(
            values(&labels).fill_container(&ContainerSpec::new("app:1")),
            None
        );
    }

    /// Braces, quotes and the names of placeholders in any order.
    fn text() -> impl Strategy<Value = String> {
        let part = prop_oneof![
            Just("{{".to_owned()),
            Just("}}".to_owned()),
            prop::sample::select(NAMES.to_vec()).prop_map(|(name, _)| name.to_owned()),
            "[{}\"`\\\\ .a-zé]{0,4}",
        ];
        prop::collection::vec(part, 0..8).prop_map(|parts| parts.concat())
    }

    proptest! {
        /// The pieces contain the whole text and nothing else.
        #[test]
        fn any_text_is_survived(text in text()) {
            let mut rest = text.as_str();
            for piece in pieces(&text) {
                let length = match piece {
                    Segment::Text(text) | Segment::Misspelt(text) => {
                        prop_assert!(rest.starts_with(text));
                        text.len()
                    }
                    Segment::Named(_) | Segment::ServiceLabel(_) | Segment::Literal(_) => {
                        prop_assert!(rest.starts_with("{{"));
                        4 + length(&rest[2..]).expect("it is closed")
                    }
                };
                rest = &rest[length..];
            }
            prop_assert_eq!(rest, "");
        }

        #[test]
        fn a_text_without_our_names_is_left_alone(text in "[{}\"`\\\\ .a-z]{0,24}") {
            prop_assume!(!text.contains("\"") && !text.contains('`'));
            let labels = labels();
            let filled = values(&labels).fill(&text).into_owned();
            prop_assert_eq!(filled, text);
        }
    }

    #[test]
    fn conditions_and_functions_are_evaluated() {
        let slot = values(&labels()).fill("{{.Task.Slot}}").into_owned();
        for (template, expected) in [
            (
                format!(
                    r#"{{{{if eq .Task.Slot "{slot}"}}}}primary{{{{else}}}}replica{{{{end}}}}"#
                ),
                "primary",
            ),
            (
                r#"{{if eq .Task.Slot "0"}}a{{else if ne .Task.Slot "0"}}b{{end}}"#.to_owned(),
                "b",
            ),
            (
                r#"{{if and (not (eq .Task.Slot "0")) (or "" "x")}}yes{{end}}"#.to_owned(),
                "yes",
            ),
            (
                r#"{{or (index .Service.Labels "missing") "default"}}"#.to_owned(),
                "default",
            ),
            (
                r#"{{if .Task.ID}}{{printf "%s-%02d" "db" 7}}{{end}} {{join "." "a" "b"}}"#
                    .to_owned(),
                "db-07 a.b",
            ),
            (
                r#"a {{- and .Task.ID "b" | printf "%q" -}} c"#.to_owned(),
                "a\"b\"c",
            ),
        ] {
            assert_eq!(misspelt(&template), None, "{template}");
            assert_eq!(values(&labels()).fill(&template), expected, "{template}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_template_panics_or_grows_without_bound(parts in proptest::collection::vec(proptest::sample::select(&[
            "{{",
            "}}",
            "if ",
            "else",
            "end",
            "(",
            ")",
            " | ",
            "printf ",
            "join ",
            "eq ",
            "not ",
            "index ",
            "\"%999999999d\"",
            "\"é\"",
            "\"",
            " 1", "-", " ", ".Task.Slot ", ".Service.Labels ", "`",
        ][..]), 0..24)) {
            let template = parts.concat();
            let labels = labels();
            let _ = misspelt(&template);
            proptest::prop_assert!(values(&labels).fill(&template).len() < 1 << 20);
        }
    }
}
