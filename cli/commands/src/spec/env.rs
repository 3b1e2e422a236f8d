//! `--env` and `--env-file`: variables with their value, or by name from the caller's environment.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use muster_types::{
    parse::{self, EnvEntry, EnvFile, ValueWarning, VariableLine},
    validate,
};

use crate::{environment::CommandEnvironment, error::Error};

/// Maximum number of variables that one warning names. More would hide the message.
const NAMES_MAX: usize = 5;

/// Returns the containers' variables and warnings. A later entry replaces an earlier one with the
/// same key. Files come first, in order, so `--env` overrides them. As in docker, `--env KEY`
/// stays as `KEY` if the caller does not have the variable, which removes the image's own variable.
/// The same entry in a file has no effect.
pub fn collect(
    files: &[PathBuf],
    flags: &[EnvEntry],
    environment: &dyn CommandEnvironment,
) -> Result<(Vec<String>, Vec<String>), Error> {
    let mut variables = Vec::new();
    let mut warnings = Vec::new();
    for path in files {
        let file = read(path, environment)?;
        warnings.extend(oddity_warnings(path, &file.oddities));
        let mut left_out = Vec::new();
        for (entry, line) in file.entries.into_iter().zip(file.lines) {
            match complete(entry, environment) {
                Ok(variable) => set(&mut variables, variable),
                Err(_) => left_out.push(line),
            }
        }
        warnings.extend(without_value(path, &left_out));
    }
    for entry in flags.iter().cloned() {
        match complete(entry, environment) {
            Ok(variable) => set(&mut variables, variable),
            Err(key) => set(&mut variables, key),
        }
    }
    validate::new_variables(&variables).map_err(|invalid| Error::Usage(invalid.to_string()))?;
    Ok((variables, warnings))
}

/// Returns the warning for `--env KEY` if the caller has no such variable.
#[must_use]
pub fn taken_away(key: &str) -> String {
    format!(
        "{key} is not set in your environment, so the containers run without it, even if the \
         image sets it; write {key}=value to set it"
    )
}

/// Warns about lines without a value. The warning has the line numbers and not the content, because a
/// line may be the rest of a value, such as a password.
fn without_value(path: &Path, lines: &[usize]) -> Option<String> {
    let (last, others) = lines.split_last()?;
    let others: Vec<String> = others
        .iter()
        .take(NAMES_MAX)
        .map(ToString::to_string)
        .collect();
    let (which, verb, they) = match (others.len(), lines.len()) {
        (0, _) => (format!("line {last}"), "has no = and names", "it is"),
        (shown, all) if shown + 1 == all => (
            format!("lines {} and {last}", others.join(", ")),
            "have no = and name",
            "they are",
        ),
        (shown, all) => (
            format!("lines {} and {} more", others.join(", "), all - shown),
            "have no = and name",
            "they are",
        ),
    };
    Some(format!(
        "in the env file {}, {which} {verb} nothing that is set in your environment, so {they} \
         left out; write KEY=value",
        path.display()
    ))
}

/// Returns `KEY=value`, or the key as an error if the caller does not have the variable.
fn complete(entry: EnvEntry, environment: &dyn CommandEnvironment) -> Result<String, String> {
    match entry {
        EnvEntry::Given(variable) => Ok(variable),
        EnvEntry::FromCaller(key) => match environment.variable(&key) {
            Some(value) => Ok(format!("{key}={value}")),
            None => Err(key),
        },
    }
}

fn read(path: &Path, environment: &dyn CommandEnvironment) -> Result<EnvFile, Error> {
    let bytes = environment.read_bytes(path).map_err(|error| {
        Error::Failed(format!(
            "cannot read the env file {}: {error}; name a file that exists",
            path.display()
        ))
    })?;
    parse::env_file(&bytes).map_err(|error| {
        Error::Usage(format!(
            "in the env file {}, line {}: {error}",
            path.display(),
            error.line
        ))
    })
}

/// Returns a warning for each kind of oddity, with the names of its variables. Values are not
/// shown, because they may be passwords.
fn oddity_warnings(path: &Path, oddities: &[(ValueWarning, VariableLine)]) -> Vec<String> {
    let mut places: BTreeMap<ValueWarning, Vec<&VariableLine>> = BTreeMap::new();
    for (oddity, place) in oddities {
        places.entry(*oddity).or_default().push(place);
    }
    let warning = |(oddity, places): (ValueWarning, Vec<&VariableLine>)| {
        let (what, to_do) = match oddity {
            ValueWarning::Quotes => (
                "quotes around a value",
                "take them off unless the application expects them",
            ),
            ValueWarning::Comment => (
                "a # behind a value and the text after it",
                "put comments on lines of their own",
            ),
            ValueWarning::Spaces => (
                "spaces before and behind a value",
                "take them out unless the application expects them",
            ),
            ValueWarning::CarriageReturn => (
                "carriage returns in a value",
                "save the file with one kind of line ending",
            ),
        };
        let named = places
            .iter()
            .take(NAMES_MAX)
            .map(|place| format!("{} (line {})", place.name.escape_debug(), place.line));
        let mut list = named.collect::<Vec<_>>().join(", ");
        if places.len() > NAMES_MAX {
            list.push_str(&format!(" and {} more", places.len() - NAMES_MAX));
        }
        format!(
            "in the env file {}, {what} reach the application as part of it: {list}; {to_do}",
            path.display()
        )
    };
    places.into_iter().map(warning).collect()
}

#[must_use]
pub fn key(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(key, _)| key)
}

/// Replaces the variable with the same key, or appends a new one.
pub fn set(variables: &mut Vec<String>, variable: String) {
    match variables
        .iter_mut()
        .find(|known| key(known) == key(&variable))
    {
        Some(known) => *known = variable,
        None => variables.push(variable),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::FakeEnvironment;

    fn check(files: &[&str], flags: &[&str]) -> Result<(Vec<String>, Vec<String>), Error> {
        let utf16: Vec<u8> = "A=1\r\nB=2\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let environment = FakeEnvironment::default()
            .variable("HOME", "/home/me")
            .file("a.env", "# made by hand\n\n A=1\nB=two words\nHOME\nGONE\n")
            .file("quoted.env", "A=\"1\"\nB='2' # two\nC=3 \n")
            .bytes("utf16.env", &[&[0xff, 0xfe], utf16.as_slice()].concat())
            .bytes("latin1.env", b"A=1\nB=J\xf6rg\n")
            .file(
                "key.env",
                "A=1\nKEY=\"-----BEGIN-----\nab+/=\n-----END-----\"\n",
            )
            .file("bad.env", "A=1\nB C=2\n");
        let files: Vec<PathBuf> = files.iter().map(PathBuf::from).collect();
        let flags: Vec<EnvEntry> = flags.iter().map(|flag| parse::env(flag).unwrap()).collect();
        collect(&files, &flags, &environment)
    }

    #[test]
    fn flags_override_files_and_names_take_the_callers_value() {
        let (variables, warnings) = check(&["a.env"], &["A=3", "EMPTY=", "HOME", "B"]).unwrap();
        assert_eq!(variables, ["A=3", "B", "HOME=/home/me", "EMPTY="]);
        expect![[r#"
            in the env file a.env, line 6 has no = and names nothing that is set in your environment, so it is left out; write KEY=value"#]]
        .assert_eq(&warnings.join("\n"));
        let said = |lines: &[usize]| without_value(Path::new("a.env"), lines).unwrap_or_default();
        assert!(
            said(&[2, 3, 4]).contains("lines 2, 3 and 4 have no ="),
            "{}",
            said(&[2, 3, 4])
        );
        assert!(
            said(&[2, 3, 4, 5, 6, 7, 8]).contains("lines 2, 3, 4, 5, 6 and 2 more have"),
            "{}",
            said(&[2; 7])
        );
    }

    #[test]
    fn values_of_a_file_stay_as_they_are_and_are_warned_of() {
        let (variables, warnings) = check(&["quoted.env"], &["D=“4”"]).unwrap();
        assert_eq!(variables, ["A=\"1\"", "B='2' # two", "C=3 ", "D=“4”"]);
        expect![[r#"
            in the env file quoted.env, quotes around a value reach the application as part of it: A (line 1), B (line 2); take them off unless the application expects them
            in the env file quoted.env, a # behind a value and the text after it reach the application as part of it: B (line 2); put comments on lines of their own
            in the env file quoted.env, spaces before and behind a value reach the application as part of it: C (line 3); take them out unless the application expects them"#]].assert_eq(&warnings.join("\n"));
        let many: Vec<(ValueWarning, VariableLine)> = (1..=9)
            .map(|line| {
                (
                    ValueWarning::Quotes,
                    VariableLine {
                        line,
                        name: format!("V{line}"),
                    },
                )
            })
            .collect();
        expect![
            "in the env file many.env, quotes around a value reach the application as part of it: \
             V1 (line 1), V2 (line 2), V3 (line 3), V4 (line 4), V5 (line 5) and 4 more; take \
             them off unless the application expects them"
        ]
        .assert_eq(&oddity_warnings(Path::new("many.env"), &many).join("\n"));
    }

    #[test]
    fn files_are_read_as_windows_saves_them() {
        assert_eq!(
            check(&["utf16.env"], &[]).unwrap(),
            (vec!["A=1".to_owned(), "B=2".to_owned()], Vec::new())
        );
    }

    #[test]
    fn mistakes_say_where() {
        let said = |file: &str| {
            let error = check(&[file], &[]).unwrap_err();
            format!("{}: {error}", error.exit_code())
        };
        expect![[r#"
            2: in the env file bad.env, line 2: the name "B C" has spaces; write it like KEY=value
            2: in the env file latin1.env, line 2: it is not UTF-8 text; save the file as UTF-8
            2: in the env file key.env, line 2: the quoted value of "KEY" continues for 2 more lines, but a variable must fit on one line; put the value into a file of its own and give --env NAME="$(cat FILE)"
            1: cannot read the env file missing.env: entity not found; name a file that exists"#]].assert_eq(&["bad.env", "latin1.env", "key.env", "missing.env"].map(said).join("\n"));
        let error = check(&[], &["A={{.Task.Foo}}"]).unwrap_err();
        assert!(
            error.to_string().starts_with(
                "muster cannot fill in the placeholder \"{{.Task.Foo}}\"; use {{.Service.ID}}"
            ),
            "{error}"
        );
    }
}
