//! Secrets and configs of a service, in the forms of `docker service create --secret`.

use super::{ParseError, options::LongFormFields};
use crate::file::{FileKind, FileMount};

/// Parses `db`, or `source=db,target=/etc/db,uid=1000,gid=1000,mode=0400`.
pub fn secret(text: &str) -> Result<FileMount, ParseError> {
    mount(FileKind::Secret, "secret", text)
}

/// Parses the same forms as [`secret`].
pub fn config(text: &str) -> Result<FileMount, ParseError> {
    mount(FileKind::Config, "config", text)
}

fn mount(kind: FileKind, what: &'static str, text: &str) -> Result<FileMount, ParseError> {
    const ACCEPTED: &str =
        "write it like db or source=db,target=/etc/db,uid=1000,gid=1000,mode=0400";
    if !text.contains('=') {
        if text.is_empty() || text.contains([',', ' ']) {
            let wrong = format!("it is not the name of one {what}");
            return Err(ParseError::new(what, text, wrong, ACCEPTED));
        }
        return Ok(FileMount::new(kind, text));
    }
    let mut options = LongFormFields::read(what, text, ACCEPTED)?;
    let Some(source) = options.take(&["source", "src"])? else {
        return Err(options.reject(format!("source is missing: the name of the {what}")));
    };
    let mut mount = FileMount::new(kind, source);
    if let Some(target) = options.take(&["target", "dst", "destination"])? {
        mount.target = target;
    }
    for (name, owner) in [("uid", &mut mount.uid), ("gid", &mut mount.gid)] {
        if let Some(said) = options.take(&[name])? {
            let number = said
                .bytes()
                .all(|b| b.is_ascii_digit())
                .then(|| said.parse().ok());
            *owner = number
                .flatten()
                .ok_or_else(|| options.reject(format!("{name} is not a number like 1000")))?;
        }
    }
    if let Some(said) = options.take(&["mode"])? {
        mount.mode =
            mode(&said).ok_or_else(|| options.reject("mode is not an octal mode such as 0440"))?;
    }
    options.finish()?;
    Ok(mount)
}

/// Reads octal digits with or without a leading zero. Docker reads `440` as a decimal number, which
/// nobody means.
fn mode(text: &str) -> Option<u32> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    let is_octal = digits.bytes().all(|b| (b'0'..=b'7').contains(&b));
    let mode = u32::from_str_radix(digits, 8).ok().filter(|_| is_octal)?;
    (mode <= 0o777).then_some(mode)
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn accepted() {
        let short = FileMount::new(FileKind::Secret, "db");
        assert_eq!(secret("db"), Ok(short.clone()));
        assert_eq!(secret("source=db"), Ok(short.clone()));
        let long = FileMount {
            target: "/etc/db".into(),
            uid: 1000,
            gid: 50,
            mode: 0o400,
            ..short
        };
        for mode in ["0400", "400", "0o400"] {
            let text = format!("src=db,target=/etc/db,uid=1000,gid=50,mode={mode}");
            assert_eq!(secret(&text), Ok(long.clone()), "{text}");
        }
        let site = FileMount::new(FileKind::Config, "site.conf");
        assert_eq!(config("site.conf"), Ok(site));
    }

    #[test]
    fn rejected() {
        check::rejected(
            secret,
            &[
                "",
                "a,b",
                "target=/a",
                "source=",
                "source=a,mode=9",
                "source=a,mode=1777",
                "source=a,mode=",
                "source=a,uid=root",
                "source=a,gid=-1",
                "source=a,owner=1",
                "source=a,src=b",
            ],
        );
        check::says(
            config,
            "source=site,uid=nobody",
            "invalid config \"source=site,uid=nobody\": uid is not a number like 1000; write it like db or \
             source=db,target=/etc/db,uid=1000,gid=1000,mode=0400",
        );
    }
}
