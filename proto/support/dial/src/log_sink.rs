//! The URL of a log sink. The schemes are those of Docker's syslog driver and of logspout.

use std::str::FromStr;

use url::Url;

const URL_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkUrl {
    Http(Url),
    Syslog(SyslogServer),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyslogServer {
    pub transport: SyslogTransport,
    /// A name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyslogTransport {
    Udp,
    Tcp,
    Tls,
}

/// It does not repeat the URL, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the URL of the log sink is not valid; write http[s]://HOST/PATH or syslog+[tcp|tls|udp]://HOST[:PORT]"
)]
pub struct InvalidSinkUrl;

impl SinkUrl {
    #[must_use]
    pub fn has_credentials(&self) -> bool {
        matches!(self, Self::Http(url) if url.authority().contains('@'))
    }
}

impl FromStr for SinkUrl {
    type Err = InvalidSinkUrl;

    fn from_str(text: &str) -> Result<Self, InvalidSinkUrl> {
        let is_plain = text.len() <= URL_BYTES_MAX
            && !text.contains(|one: char| one.is_whitespace() || one.is_control());
        let url = is_plain.then(|| Url::parse(text).ok()).flatten();
        let url = url
            .filter(|url| url.port() != Some(0))
            .ok_or(InvalidSinkUrl)?;
        let (transport, port) = match url.scheme() {
            "http" | "https" => return Ok(Self::Http(url)),
            "syslog+udp" | "syslog" | "udp" => (SyslogTransport::Udp, 514),
            "syslog+tcp" | "tcp" => (SyslogTransport::Tcp, 514),
            "syslog+tls" | "tcp+tls" => (SyslogTransport::Tls, 6514),
            _ => return Err(InvalidSinkUrl),
        };
        let has_more = url.path().len() > 1 || text.contains(['@', '?', '#']);
        let host = url
            .host_str()
            .filter(|host| !host.is_empty() && !has_more)
            .ok_or(InvalidSinkUrl)?;
        Ok(Self::Syslog(SyslogServer {
            transport,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(port),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_used_whole_or_rejected() {
        for (text, transport, host, port) in [
            ("syslog://logs", SyslogTransport::Udp, "logs", 514),
            ("TCP://[::1]:601/", SyslogTransport::Tcp, "::1", 601),
            ("syslog+tls://logs", SyslogTransport::Tls, "logs", 6514),
        ] {
            assert_eq!(
                text.parse(),
                Ok(SinkUrl::Syslog(SyslogServer {
                    transport,
                    host: host.to_owned(),
                    port
                }))
            );
        }
        for text in [
            "",
            "logs:514",
            "tcp://",
            "tcp://logs/x",
            "udp://a@logs",
            "tcp://logs:0",
            "http://a\nb",
            "ftp://a",
        ] {
            assert_eq!(text.parse::<SinkUrl>(), Err(InvalidSinkUrl), "{text}");
        }
    }
}
