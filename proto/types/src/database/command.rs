//! Finds the programs that a command starts, behind shells and other wrappers. It reads no script file.

use crate::container::ContainerSpec;

/// They run the rest of the line.
const WRAPPERS: [&str; 21] = [
    "sh",
    "ash",
    "bash",
    "dash",
    "exec",
    "env",
    "nice",
    "nohup",
    "numactl",
    "setpriv",
    "setsid",
    "tini",
    "dumb-init",
    "docker-init",
    "catatonit",
    "sudo",
    "runuser",
    "then",
    "else",
    "do",
    "{",
];

/// The same, after the name of a user, which is often that of the server.
const BEFORE_USER: [&str; 7] = [
    "gosu",
    "su-exec",
    "su",
    "s6-setuidgid",
    "-u",
    "--user",
    "-g",
];

/// The words from a program on.
#[derive(Debug)]
pub(super) struct CommandLine(Vec<String>);

impl CommandLine {
    pub(super) fn of(words: &[String]) -> Self {
        Self(words.to_vec())
    }

    pub(super) fn has_any(&self, wanted: &[&str]) -> bool {
        self.0.iter().any(|word| wanted.contains(&word.as_str()))
    }

    pub(super) fn value(&self, flag: &str) -> Option<&str> {
        let mut words = self.0.iter();
        match words.find_map(|word| word.strip_prefix(flag))? {
            "" => words.next().map(String::as_str),
            rest => Some(rest.strip_prefix('=').unwrap_or(rest)),
        }
    }
}

pub(super) fn file_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

/// Returns each program with its line. An entrypoint that is not known is taken to run the arguments.
pub(super) fn programs(container: &ContainerSpec) -> impl Iterator<Item = (String, CommandLine)> {
    let (entrypoint, args) = (&container.entrypoint, &container.args);
    let takes_value = |last: &String| last.starts_with('-') && last != "--";
    let runs_args = entrypoint.last().is_some_and(|last| !takes_value(last));
    let whole = [&entrypoint[..], args].concat();
    let all = [Some(whole), runs_args.then(|| args.clone())];
    all.into_iter().flatten().flat_map(|words| {
        let (wrappers, line) = words.split_at(wrappers(&words));
        let is_script = wrappers.last().is_some_and(|flag| {
            flag.starts_with('-') && !flag.starts_with("--") && flag.ends_with('c')
        });
        let lines = match line.first() {
            Some(script) if is_script => commands(script),
            Some(_) | None => vec![line.to_vec()],
        };
        let lines = lines.into_iter();
        lines.filter_map(|line| Some((line.first()?.clone(), CommandLine(line))))
    })
}

/// Splits a shell script into its commands, each without its wrappers. Quotes only end words.
fn commands(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", " ");
    let commands = script.split([';', '&', '|', '\n', '(', ')']);
    let unwrapped = commands.map(|command| {
        let words = command.split_whitespace();
        let mut words = Vec::from_iter(words.map(|word| word.replace(['"', '\''], "")));
        words.split_off(wrappers(&words))
    });
    unwrapped.collect()
}

/// Returns the number of words before the program.
fn wrappers(words: &[String]) -> usize {
    let mut awaits_user = false;
    let is_wrapper = |word: &&String| {
        let name = file_name(word);
        if BEFORE_USER.contains(&name) {
            awaits_user = true;
            return true;
        }
        let is_word = !word.contains(char::is_whitespace);
        word.starts_with('-')
            || std::mem::take(&mut awaits_user)
            || word.chars().all(|letter| letter.is_ascii_digit())
            || is_word && (word.contains('=') || name.contains("entrypoint"))
            || WRAPPERS.contains(&name)
    };
    words.iter().take_while(is_wrapper).count()
}
