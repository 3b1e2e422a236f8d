//! Generates the inputs of the comparison, from pieces that people write and pieces that parsers disagree about.
//!
//! The names of a case's services and files begin with its id, so many cases fit into one project.

/// The caller's variables in every case.
pub(super) const VARIABLES: [(&str, &str); 5] = [
    ("X", "x"),
    ("E", ""),
    ("S", "a b"),
    ("D", "$X"),
    ("N", "010"),
];

/// The top-level secrets of every project with layers.
pub(super) const SECRETS: &str = "secrets: {key: {file: key}, token: {file: token}}\n";

/// A small project.
#[derive(Clone, Debug, Default)]
pub(super) struct Case {
    /// The prefix of its services, such as `c7-`.
    pub(super) id: String,
    /// The entries of `services` in each of the project's Compose files.
    pub(super) layers: Vec<String>,
    /// The entries of `include` in the first of them.
    pub(super) includes: String,
    /// The paths and contents of all other files.
    pub(super) files: Vec<(String, String)>,
    /// A case with a command line of its own has no layers, and shares its project with no other.
    pub(super) command_line: Option<CommandLine>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct CommandLine {
    /// The working directory, below the project's.
    pub(super) dir: String,
    pub(super) variables: Vec<(String, String)>,
    pub(super) files: Vec<String>,
    pub(super) env_files: Vec<String>,
    pub(super) profiles: Vec<String>,
    pub(super) name: Option<String>,
}

/// A linear congruential generator. Unlike a library's, its sequence for a seed never changes.
#[derive(Debug)]
pub(super) struct Random(pub(super) u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).expect("31 bits") % limit
    }

    fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Joins up to `max` pieces, of which about one in twenty is a rare one.
    fn text(&mut self, max: usize, usual: &[&str], rare: &[&str]) -> String {
        let mut text = String::new();
        for _ in 0..=self.below(max) {
            let pieces = if self.percent(5) { rare } else { usual };
            text.push_str(self.pick(pieces));
        }
        text
    }
}

/// Returns a YAML string in double quotes.
fn quoted(text: &str) -> String {
    let escaped = text
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
        .replace('\r', "\\r")
        .replace('\t', "\\t");
    format!("\"{escaped}\"")
}

/// Returns an entry of `services` with these lines.
fn service(name: &str, lines: &[String]) -> String {
    let mut text = format!("  {name}:\n    image: app:1\n");
    for line in lines {
        text.push_str(&format!("    {line}\n"));
    }
    text
}

fn one_service(id: &str, lines: &[String]) -> Case {
    Case {
        id: id.to_owned(),
        layers: vec![service(&format!("{id}app"), lines)],
        ..Case::default()
    }
}

fn env_file_text(random: &mut Random) -> String {
    let mut text = String::new();
    let line_end = random.pick(&["\n", "\n", "\n", "\r\n"]);
    for _ in 0..=random.below(3) {
        text.push_str(random.pick(&["", "", "", "", "export ", " ", "\t", "# ", "\n"]));
        text.push_str(&random.text(
            1,
            &["A", "B", "C", "X", "OWN", "a.b-c", "1"],
            &["A B", "é", "$A", ""],
        ));
        if random.percent(90) {
            text.push_str(random.pick(&["=", "=", "=", "=", " = ", ": ", "=\t", "=\u{a0}"]));
            let usual = [
                "v", "1", " ", "\t", "#", " #", "=", "é", "$A", "${B}", "${C:-d}", "$X", "$OWN",
                "${GONE}", "$$", "\\$", "\\n", "\\t", "\\\\", "\\a", "\\x", "\\0101", "\\012",
                "\\\"", "\\'",
            ];
            let value = random.text(4, &usual, &["\"", "'", "\\", line_end, "${", "${GONE:?}"]);
            let quote = random.pick(&["", "", "\"", "\"", "'"]);
            text.push_str(&format!("{quote}{value}{quote}"));
            text.push_str(&random.text(1, &["", "", "", " ", " # note", "#note"], &["x", " B=2"]));
        }
        text.push_str(line_end);
    }
    // The last line may lack its line ending.
    text.push_str(&random.text(1, &[""], &["X", "OWN", "A=last"]));
    text
}

pub(super) fn env_files(random: &mut Random, id: &str) -> Case {
    let first = format!("{id}1.env");
    let second = format!("{id}2.env");
    let entries = random.pick(&[
        "env_file: ID1.env",
        "env_file: [ID1.env, ID2.env]",
        "env_file: [ID1.env, ID2.env]",
        "env_file: [ID1.env, ID2.env, ID1.env]",
        "env_file: [{path: ID3.env, required: false}, ID2.env]",
        "env_file: [{path: IDraw.env, format: raw}, ID1.env]",
        "label_file: [ID1.env, ID2.env]",
    ]);
    let environment = random.pick(&["[]", "[OWN=own]", "{OWN: own, A: a}", "[A, X]", "{X: own}"]);
    let lines = [
        entries.replace("ID", id),
        format!("environment: {environment}"),
    ];
    let raw = "A=\"a\" # b\nB=$X\nX\n".to_owned();
    Case {
        files: vec![
            (first, env_file_text(random)),
            (second, env_file_text(random)),
            (format!("{id}raw.env"), raw),
        ],
        ..one_service(id, &lines)
    }
}

fn template(random: &mut Random, depth: usize) -> String {
    let mut text = String::new();
    for _ in 0..=random.below(3) {
        let name = random.pick(&["X", "E", "S", "D", "GONE", "GONE"]);
        let piece = match random.below(5) {
            0 => format!("${name}"),
            1 => format!("${{{name}}}"),
            2 if depth < 3 => {
                let operator = random.pick(&[":-", ":-", ":-", "-", "-", ":+", "+", ":?", "?"]);
                format!("${{{name}{operator}{}}}", template(random, depth + 1))
            }
            _ => {
                let usual = [
                    "a", " ", "-", ":", "?", "+", "é", "$$", "$1", "$(b)", "{", "}", "{}",
                    "{{.c}}", "\\", "",
                ];
                random.text(
                    2,
                    &usual,
                    &["$", "${", "${}", "${1}", "${X/a/b}", "${X:}", "\n"],
                )
            }
        };
        text.push_str(&piece);
    }
    text
}

pub(super) fn interpolation(random: &mut Random, id: &str) -> Case {
    let text = quoted(&template(random, 0));
    one_service(id, &[format!("environment: {{A: {text}}}")])
}

pub(super) fn commands(random: &mut Random, id: &str) -> Case {
    let usual = [
        "run",
        "2",
        " ",
        " ",
        " ",
        "\t",
        "\n",
        "#",
        "é",
        "-c",
        "$S",
        "$$A",
        "''",
        "\"\"",
        "'a b'",
        "\"a b\"",
        "'\\n;('",
        "\"\\n\\d\\\"|\"",
        "\\ ",
        "\\t",
        "\\\\",
        "\\\n",
        "`a 'b'`",
        "$$(a \"b\")",
    ];
    let rare = [
        "'", "\"", "\\", "`", "(", ")", "$$(", ";", " && ", "|", ">", " 2>", "<", "\r",
    ];
    let key = random.pick(&["command", "entrypoint"]);
    let line = quoted(&random.text(8, &usual, &rare));
    one_service(id, &[format!("{key}: {line}")])
}

fn number(random: &mut Random) -> String {
    let sign = random.text(1, &[""], &["+", "-"]);
    let start = random.pick(&[
        "0", "1", "2", "7", "8", "10", "12", "010", "0x1", "0o1", "0b1", ".5", "1_0",
    ]);
    let end = random.pick(&[
        "", "", "", "", "0", "9", ".", ".0", ".10", ".25", "e1", "E-1",
    ]);
    format!("{sign}{start}{end}")
}

pub(super) fn scalars(random: &mut Random, id: &str) -> Case {
    let words = [
        "true", "True", "TRUE", "false", "False", "yes", "No", "on", "OFF", "y", "n", "1", "0",
        "t", "null", "~",
    ];
    let (keys, mut value): (&[&str], String) = match random.below(7) {
        0 | 1 => {
            let others = [
                "2024-01-02",
                "2024-1-2 10:00:00",
                "22:22",
                "1.2.3",
                ".inf",
                "1e21",
                "1000000.0",
                "0.00001",
                "-0",
                "12345678901234567890",
                "123456789012345678901234",
                "$N",
                "!!str 010",
                "!!int '010'",
                "!!binary aGk=",
            ];
            let value = match random.below(4) {
                0 => random.pick(&words).to_owned(),
                1 => random.pick(&others).to_owned(),
                _ => number(random),
            };
            (
                &[
                    "environment:\n      A",
                    "labels:\n      a",
                    "logging:\n      options:\n        tag",
                ],
                value,
            )
        }
        2 => (
            &["tty", "init", "read_only", "stdin_open"],
            random.pick(&words).to_owned(),
        ),
        3 => (
            &[
                "scale",
                "cpus",
                "pids_limit",
                "oom_score_adj",
                "healthcheck:\n      retries",
            ],
            number(random),
        ),
        4 => {
            let unit = random.pick(&[
                "m", "M", "mb", "MiB", "g", "G", " g", "Gi", "000k", "0000000", "x",
            ]);
            (
                &["mem_limit", "mem_reservation", "shm_size"],
                number(random) + unit,
            )
        }
        5 => {
            let unit = random.pick(&[
                "s", "s", "m", "h", "ms", "d", "w", "m30s", "us", "S", " s", "",
            ]);
            (
                &["stop_grace_period", "healthcheck:\n      interval"],
                number(random) + unit,
            )
        }
        _ => (
            &["user", "hostname"],
            random.pick(&["app", "1000", "010", "$N"]).to_owned(),
        ),
    };
    if random.percent(25) && !value.starts_with('!') {
        value = quoted(&value);
    }
    one_service(id, &[format!("{}: {value}", random.pick(keys))])
}

/// Keys of a service, and values that overlap in some way.
const MERGED_KEYS: &[(&str, &[&str])] = &[
    (
        "environment",
        &[
            "[A=1, B=2]",
            "{A: '3', C: c}",
            "{A: }",
            "[X, B]",
            "[]",
            "{A: !reset null}",
        ],
    ),
    ("labels", &["[a=1, b]", "{a: '2'}", "{a: , c: x}"]),
    ("env_file", &["IDa.env", "[IDb.env, IDa.env]", "[IDb.env]"]),
    ("command", &["a b", "[c]", "[]"]),
    ("entrypoint", &["a", "[b, c]"]),
    ("hostname", &["a", "b"]),
    ("dns", &["192.0.2.1", "[192.0.2.2, 192.0.2.1]"]),
    ("dns_opt", &["['ndots:1']", "['ndots:2', rotate]"]),
    (
        "cap_add",
        &["[NET_ADMIN]", "[SYS_TIME, NET_ADMIN]", "[CAP_NET_ADMIN]"],
    ),
    ("group_add", &["[audio]", "[video, audio]"]),
    ("tmpfs", &["/run", "[/tmp, /run]", "['/run:size=1m']"]),
    (
        "secrets",
        &[
            "[key]",
            "[{source: token, target: key}]",
            "[token, {source: key, target: /run/secrets/key}]",
        ],
    ),
    (
        "security_opt",
        &["['label:user:a']", "['label:role:b', 'label:user:a']"],
    ),
    (
        "extra_hosts",
        &[
            "['db=192.0.2.1']",
            "{db: 192.0.2.2}",
            "['db:192.0.2.3', 'web=192.0.2.4']",
        ],
    ),
    (
        "ports",
        &[
            "['80:80']",
            "['81:80', '80:80/udp']",
            "['0.0.0.0:80:80']",
            "['80-81:80-81']",
            "[{target: 80, published: '80'}]",
        ],
    ),
    (
        "volumes",
        &[
            "['./a:/data']",
            "['./b:/data:ro', './c:/c']",
            "[{type: bind, source: ./d, target: /data}]",
            "['./e:/c', './f:/c']",
        ],
    ),
    (
        "devices",
        &[
            "[{source: /dev/a, target: /dev/x, permissions: r}]",
            "[{source: /dev/b, target: /dev/x, permissions: rw}]",
        ],
    ),
    (
        "healthcheck",
        &[
            "{test: check, interval: 5s}",
            "{test: [CMD, b], retries: 2}",
            "{interval: 1m}",
        ],
    ),
    (
        "logging",
        &[
            "{driver: syslog, options: {tag: a}}",
            "{driver: local}",
            "{options: {labels: b}}",
        ],
    ),
    (
        "ulimits",
        &["{nofile: 5}", "{nofile: {soft: 1, hard: 2}}", "{nproc: 9}"],
    ),
    (
        "deploy",
        &[
            "{labels: [a=1]}",
            "{labels: {a: '2'}, placement: {constraints: [node.role==worker]}}",
        ],
    ),
    (
        "depends_on",
        &[
            "[IDdb]",
            "{IDdb: {condition: service_healthy, required: false}}",
            "{IDdb: {condition: service_healthy}}",
        ],
    ),
];

/// Chooses the keys of a case. They are few, so its files have the same ones.
fn merged_keys(random: &mut Random) -> Vec<(&'static str, &'static [&'static str])> {
    let mut keys: Vec<_> = (0..3).map(|_| random.pick(MERGED_KEYS)).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns lines for some of the keys. With `may_be_empty`, a few have no value.
fn merged_lines(
    random: &mut Random,
    id: &str,
    keys: &[(&str, &[&str])],
    may_be_empty: bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, values) in keys {
        let value = random.pick(values).replace("ID", id);
        match random.below(20) {
            0..=3 => {}
            4 => lines.push(format!("{key}: !reset null")),
            5 if !value.contains('!') => lines.push(format!("{key}: !override {value}")),
            6 if may_be_empty => lines.push(format!("{key}:")),
            _ => lines.push(format!("{key}: {value}")),
        }
    }
    lines
}

/// Returns the env files that [`MERGED_KEYS`] names, in a directory.
fn merged_env_files(id: &str, dir: &str) -> [(String, String); 2] {
    [
        (format!("{dir}{id}a.env"), format!("F=a in {dir}\nA=file\n")),
        (format!("{dir}{id}b.env"), "F=b\nG=$F\n".to_owned()),
    ]
}

pub(super) fn merges(random: &mut Random, id: &str) -> Case {
    let keys = merged_keys(random);
    let app = format!("{id}app");
    let base = format!("{id}base");
    let mut case = Case {
        id: id.to_owned(),
        files: merged_env_files(id, "").into(),
        ..Case::default()
    };
    let mut first = service(&format!("{id}db"), &[]);
    first.push_str(&service(&base, &merged_lines(random, id, &keys, false)));
    let mut lines = merged_lines(random, id, &keys, false);
    match random.below(5) {
        0 => lines.push(format!("extends: {base}")),
        1 => {
            lines.push(format!(
                "extends: {{file: {id}lib/base.yml, service: base}}"
            ));
            let text = service("base", &merged_lines(random, id, &keys, false));
            case.files
                .push((format!("{id}lib/base.yml"), format!("services:\n{text}")));
            case.files
                .extend(merged_env_files(id, &format!("{id}lib/")));
        }
        2 => {
            let middle = format!("{id}middle");
            let mut middle_lines = merged_lines(random, id, &keys, false);
            middle_lines.push(format!("extends: {base}"));
            first.push_str(&service(&middle, &middle_lines));
            lines.push(format!("extends: {middle}"));
        }
        _ => {}
    }
    first.push_str(&service(&app, &lines));
    case.layers.push(first);
    for _ in 0..=random.below(2) {
        let mut layer = service(&app, &merged_lines(random, id, &keys, true));
        if random.percent(30) {
            layer.push_str(&service(&base, &merged_lines(random, id, &keys, false)));
        }
        if random.percent(3) {
            layer.push_str(&service(
                &format!("{id}late"),
                &[format!("extends: {base}")],
            ));
        }
        case.layers.push(layer);
    }
    case
}

/// Returns a Compose file for `include`, whose services show its variables and its directory.
fn included_file(random: &mut Random, id: &str, name: &str, app_lines: &[String]) -> String {
    let inherited = random.pick(&[
        "environment: [V, X]",
        "environment: {V: }",
        "env_file: IDv.env",
        "user: app",
    ]);
    let lines = [
        "hostname: h${V:-none}${X}".to_owned(),
        "volumes: ['./data:/data']".to_owned(),
        inherited.replace("ID", id),
    ];
    let mut text = format!("services:\n{}", service(&format!("{id}{name}"), &lines));
    if !app_lines.is_empty() {
        text.push_str(&service(&format!("{id}app"), app_lines));
    }
    text
}

pub(super) fn includes(random: &mut Random, id: &str) -> Case {
    let keys = merged_keys(random);
    let mut case = Case {
        id: id.to_owned(),
        ..Case::default()
    };
    for dir in ["", "IDa/", "IDa/nested/", "IDb/"] {
        let dir = dir.replace("ID", id);
        case.files.extend(merged_env_files(id, &dir));
        case.files
            .push((format!("{dir}{id}v.env"), "W=${V:-none}$X\n".to_owned()));
        if !dir.is_empty() && random.percent(60) {
            case.files
                .push((format!("{dir}.env"), format!("V={}\nX=hidden\n", dir.len())));
        }
    }
    case.files
        .push((format!("{id}vars.env"), "V=vars\n".to_owned()));
    let usual = [
        "IDa/compose.yml",
        "{path: IDa/compose.yml}",
        "{path: [IDa/compose.yml, IDa/more.yml]}",
        "{path: IDa/compose.yml, env_file: IDvars.env}",
        "{path: IDa/more.yml, project_directory: IDb}",
        "IDa/compose.yml\n  - IDa/compose.yml",
    ];
    let rare = [
        "IDa/missing.yml",
        "{path: IDa/compose.yml, env_file: IDmissing.env}",
    ];
    let entry = random.text(1, &usual, &rare).replace("ID", id);
    case.includes = format!("  - {entry}\n");

    let nested = random.text(
        1,
        &["", "", "include: [nested/compose.yml]\n", "name: other\n"],
        &["include: [compose.yml]\n"],
    );
    for (path, name, start) in [
        ("a/compose.yml", "first", nested.as_str()),
        ("a/more.yml", "more", ""),
    ] {
        let lines = merged_lines(random, id, &keys, false);
        let text = included_file(random, id, name, &lines);
        case.files
            .push((format!("{id}{path}"), format!("{start}{text}")));
    }
    let text = included_file(random, id, "nested", &[]);
    case.files.push((format!("{id}a/nested/compose.yml"), text));

    // The service `app` is also in the including file, in another included one, or in the next file.
    let lines = merged_lines(random, id, &keys, false);
    case.layers.push(service(&format!("{id}db"), &[]));
    match random.below(3) {
        0 => case.layers[0].push_str(&service(&format!("{id}app"), &lines)),
        1 => case.layers.push(service(&format!("{id}app"), &lines)),
        _ => {
            case.includes.push_str(&format!("  - {id}b/compose.yml\n"));
            let text = included_file(random, id, "second", &lines);
            case.files.push((format!("{id}b/compose.yml"), text));
        }
    }
    case
}

/// Compose's own variables, each with its usual and its rare values.
const SETTINGS: &[(&str, &[&str], &[&str])] = &[
    (
        "COMPOSE_FILE",
        &[
            "other.yml",
            "compose.yml:other.yml",
            "sub/compose.yml",
            "other.yml,compose.yml",
        ],
        &["", "missing.yml"],
    ),
    ("COMPOSE_PATH_SEPARATOR", &[",", ":"], &[""]),
    (
        "COMPOSE_PROFILES",
        &["one", "one, two", "*", ""],
        &["three"],
    ),
    ("COMPOSE_PROJECT_NAME", &["first", "second", ""], &["Upper"]),
    (
        "COMPOSE_ENV_FILES",
        &["a.env", "a.env,b.env", ""],
        &["missing.env"],
    ),
    (
        "COMPOSE_DISABLE_ENV_FILE",
        &["1", "true", "false", "0"],
        &["yes", ""],
    ),
    ("V", &["one", "two", "three"], &[""]),
];

fn settings(random: &mut Random) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for (name, usual, rare) in SETTINGS {
        if random.percent(15) {
            variables.push(((*name).to_owned(), random.text(1, usual, rare)));
        }
    }
    variables
}

pub(super) fn own_variables(random: &mut Random, _id: &str) -> Case {
    let mut case = Case::default();
    for path in [
        "compose.yml",
        "other.yml",
        "sub/compose.yml",
        "compose.override.yml",
    ] {
        let usual = [
            "",
            "",
            "",
            "name: My.Name\n",
            "name: ${V:-named}\n",
            "name: ${COMPOSE_PROJECT_NAME:-named}\n",
        ];
        let name = random.pick(&usual);
        let lines = [
            format!(
                "environment: ['{path}=1', 'LAST={path}', 'V=$V', 'W=$W', 'NAME=$COMPOSE_PROJECT_NAME']"
            ),
            "volumes: ['./data:/data', '${PWD}:/pwd']".to_owned(),
        ];
        let app = service("app", &lines);
        let one = service("one", &["profiles: [one]".to_owned()]);
        let two = service("two", &["profiles: [two]".to_owned()]);
        if path != "compose.override.yml" || random.percent(30) {
            case.files
                .push((path.to_owned(), format!("{name}services:\n{app}{one}{two}")));
        }
    }
    for path in [".env", "sub/.env", "deep/.env", "a.env", "b.env"] {
        let mut text = String::new();
        for (name, value) in settings(random) {
            text.push_str(&format!("{name}={value}\n"));
        }
        text.push_str(&format!(
            "W=${{W}}{path}:${{V}}:${{COMPOSE_PROJECT_NAME}}\n"
        ));
        if !path.ends_with("/.env") || random.percent(70) {
            case.files.push((path.to_owned(), text));
        }
    }
    let mut command_line = CommandLine {
        dir: random.pick(&["", "", "", "", "deep"]).to_owned(),
        variables: settings(random),
        ..CommandLine::default()
    };
    if random.percent(20) {
        command_line
            .files
            .push(random.pick(&["other.yml", "sub/compose.yml"]).to_owned());
    }
    if random.percent(15) {
        command_line.env_files.push("b.env".to_owned());
    }
    if random.percent(20) {
        command_line.profiles.push("two".to_owned());
    }
    if random.percent(20) {
        command_line.name = Some("flag".to_owned());
    }
    case.command_line = Some(command_line);
    case
}
