//! Finds the programs that a command starts, behind shells and other wrappers. It reads no script file.

use crate::container::ContainerSpec;

/// They run the rest of the line.
const WRAPPERS: &str = "sh ash bash dash exec env nice ionice chrt taskset nohup numactl setsid stdbuf \
    time timeout tini dumb-init docker-init catatonit then else do {";
/// The same, after the name of a user, which is often that of the server.
const BEFORE_USER: &str = "gosu su-exec s6-setuidgid su runuser";
/// The same with flags that name the user.
const WITH_USER: &str = "su runuser sudo setpriv";
/// What follows them in a script may not run.
const CONDITIONS: &str = "if case test [ [[";

fn is_in(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|one| one == word)
}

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
    let runs_args = entrypoint.last().is_some_and(|last| !takes_value(last))
        && wrappers(entrypoint) < entrypoint.len();
    let whole = [&entrypoint[..], args].concat();
    let all = [Some(whole), runs_args.then(|| args.clone())];
    all.into_iter().flatten().flat_map(|words| {
        let (wrappers, line) = words.split_at(wrappers(&words));
        let is_script = wrappers.last().is_some_and(|flag| is_short(flag, &['c']));
        let lines = match line.first() {
            Some(script) if is_script => commands(script),
            Some(_) | None => vec![line.to_vec()],
        };
        let lines = lines.into_iter();
        lines.filter_map(|line| Some((line.first()?.clone(), CommandLine(line))))
    })
}

/// Returns whether the word has short flags, and the last is one of these.
fn is_short(word: &str, last: &[char]) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.ends_with(last)
}

/// Splits a shell script into its commands, each without its wrappers. Quotes only end words. After a condition, only
/// the last command counts, because an init job starts a server only if the files are missing.
fn commands(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", " ").replace("||", ";if;");
    let commands = script.split([';', '&', '|', '\n', '(', ')']);
    let unwrapped = commands.map(|command| {
        let words = command.split_whitespace();
        let mut words = Vec::from_iter(words.map(|word| word.replace(['"', '\''], "")));
        words.split_off(wrappers(&words))
    });
    let mut all = Vec::from_iter(unwrapped.filter(|words| !words.is_empty()));
    let is_condition = |words: &Vec<String>| words.first().is_some_and(|it| is_in(CONDITIONS, it));
    if let Some(at) = all.iter().position(is_condition) {
        all.drain(at..all.len().saturating_sub(1));
    }
    all
}

/// Returns the number of words before the program.
fn wrappers(words: &[String]) -> usize {
    let (mut awaits_user, mut has_user_flags, mut previous) = (false, false, "");
    let mut count = 0;
    for word in words {
        let (name, flag) = (file_name(word), std::mem::replace(&mut previous, word));
        let names_user = is_short(flag, &['u']) || is_in("--user --reuid", flag);
        let has_value = is_short(flag, &['g', 's']) || is_in("--group --regid --shell", flag);
        if is_in(BEFORE_USER, name) || is_in(WITH_USER, name) {
            (awaits_user, has_user_flags) = (is_in(BEFORE_USER, name), is_in(WITH_USER, name));
        } else if word.starts_with('-') || has_user_flags && has_value {
            // A flag, or its value.
        } else if has_user_flags && names_user || awaits_user && !is_short(flag, &['c']) {
            awaits_user = false;
        } else {
            let is_setting = word.contains('=')
                || word.starts_with(|first: char| first.is_ascii_digit())
                || is_short(flag, &['o']);
            let is_wrapper = is_setting || name.contains("entrypoint") || is_in(WRAPPERS, name);
            if word.contains(char::is_whitespace) || !is_wrapper && !word.is_empty() {
                break;
            }
        }
        count += 1;
    }
    count
}
