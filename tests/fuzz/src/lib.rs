//! Runs parsers on seeded mutations of valid samples.
//!
//! Random bytes rarely pass a parser's first check, so each input is a sample with a few mutations. A
//! target parses the input, asserts its properties, and returns whether the parser accepted it. Every
//! sample must be accepted, so a change of the format cannot silently weaken a target.
//!
//! `cargo test --workspace fuzz` runs all targets. `PROPTEST_CASES` sets the number of inputs for each
//! parser, and `PROPTEST_RNG_SEED` selects other inputs.
//!
//! Deliberately absent: coverage feedback, which needs an instrumented build.

use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::{TestError, TestRunner, contextualize_config},
};

/// Approximate input of one run in bytes. An unoptimized parser reads it in a few seconds.
const RUN_BYTES: usize = 1 << 20;
/// Maximum default number of inputs. For short samples, generating them takes most of the time.
const CASES_MAX: usize = 2_048;
/// More mutations leave few inputs that get past the first checks.
const MUTATIONS_MAX: usize = 3;
/// Maximum length of a removed or copied range in bytes, which is about one field.
const RANGE_BYTES_MAX: usize = 16;

/// Delimiters, control characters, and multi-byte characters. Some change their length with their case.
const CHARACTERS: &str =
    "\0\t\r\n\x1b \"'`\\/:;,.=-+*&!#$%@{}[]()é€İ\u{212a}٣\u{a0}\u{feff}\u{1f980}";

/// Numbers at and beyond the limits of the numeric types.
const NUMBERS: &[&str] = &[
    "0",
    "-1",
    "256",
    "65535",
    "65536",
    "2147483648",
    "4294967295",
    "4294967296",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
    "340282366920938463463374607431768211455",
    "0.00000000000000000001",
    "1e308",
    "NaN",
];

#[derive(Clone, Debug)]
enum Mutation {
    Truncate,
    Remove(usize),
    Insert(char),
    /// Overwrites this many bytes with one value. Binary fields keep their offsets.
    Fill(usize, u8),
    /// Replaces the next run of decimal digits.
    Number(&'static str),
    /// Inserts a range of the concatenated samples, by its start and length.
    Splice(Index, usize),
}

impl Mutation {
    fn strategy() -> impl Strategy<Value = Self> {
        prop_oneof![
            1 => Just(Self::Truncate),
            2 => (1..=RANGE_BYTES_MAX).prop_map(Self::Remove),
            3 => select(CHARACTERS.chars().collect::<Vec<_>>()).prop_map(Self::Insert),
            2 => any::<u8>().prop_map(|byte| Self::Fill(1, byte)),
            1 => (1..=8_usize, select(vec![0, u8::MAX])).prop_map(|(length, byte)| Self::Fill(length, byte)),
            3 => select(NUMBERS).prop_map(Self::Number),
            2 => (any::<Index>(), 1..=RANGE_BYTES_MAX).prop_map(|(start, length)| Self::Splice(start, length)),
        ]
    }

    fn apply(&self, input: &[u8], at: usize, corpus: &[u8]) -> Vec<u8> {
        let replace = |start: usize, length: usize, with: &[u8]| {
            let end = input.len().min(start + length);
            [&input[..start], with, &input[end..]].concat()
        };
        match self {
            Self::Truncate => input[..at].to_vec(),
            Self::Remove(length) => replace(at, *length, &[]),
            Self::Insert(character) => replace(at, 0, character.to_string().as_bytes()),
            Self::Fill(length, byte) => replace(at, *length, &vec![*byte; *length]),
            Self::Number(number) => {
                let start = at + input[at..].iter().position(u8::is_ascii_digit).unwrap_or(0);
                let digits = input[start..]
                    .iter()
                    .take_while(|byte| byte.is_ascii_digit());
                replace(start, digits.count(), number.as_bytes())
            }
            Self::Splice(start, length) => {
                let rest = &corpus[start.index(corpus.len())..];
                replace(at, 0, &rest[..rest.len().min(*length)])
            }
        }
    }
}

/// Runs `target` on the samples and on mutations of them.
///
/// # Panics
///
/// Panics with the input if the target rejects a sample or panics.
#[track_caller]
pub fn bytes(samples: &[impl AsRef<[u8]>], target: impl Fn(&[u8]) -> bool) {
    let samples: Vec<&[u8]> = samples.iter().map(AsRef::as_ref).collect();
    run(&samples, &target);
}

/// Like [`bytes()`], for parsers of strings. Invalid UTF-8 becomes U+FFFD.
#[track_caller]
pub fn text(samples: &[&str], target: impl Fn(&str) -> bool) {
    bytes(samples, |input| target(&String::from_utf8_lossy(input)));
}

/// This function is not generic, so the runner is compiled once for all targets.
#[track_caller]
fn run(samples: &[&[u8]], target: &dyn Fn(&[u8]) -> bool) {
    for &sample in samples {
        assert!(
            target(sample),
            "the sample \"{}\" is rejected",
            sample.escape_ascii()
        );
    }
    let corpus: Vec<u8> = samples.concat();
    let cases = (RUN_BYTES * samples.len() / corpus.len()).clamp(1, CASES_MAX);
    let config = contextualize_config(ProptestConfig {
        cases: u32::try_from(cases).expect("at most CASES_MAX"),
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    let mutations = vec((any::<Index>(), Mutation::strategy()), 1..=MUTATIONS_MAX);
    let inputs = (0..samples.len(), mutations).prop_map(|(sample, mutations)| {
        let mut input = samples[sample].to_vec();
        for (at, mutation) in mutations {
            input = mutation.apply(&input, at.index(input.len() + 1), &corpus);
        }
        input
    });
    let result = TestRunner::new(config).run(&inputs, |input| {
        target(&input);
        Ok(())
    });
    match result {
        Ok(()) => {}
        Err(TestError::Fail(reason, input)) => {
            panic!("{reason}\nfailing input: \"{}\"", input.escape_ascii())
        }
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}
