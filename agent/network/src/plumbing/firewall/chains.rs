//! Base chains that filter incoming or forwarded packets, in a listing of `nft`. Pure functions.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::plumbing) enum Hook {
    Input,
    Forward,
}

impl Hook {
    /// Returns the name of the hook's chain in `iptables`.
    pub(super) fn builtin(self) -> &'static str {
        match self {
            Self::Input => "INPUT",
            Self::Forward => "FORWARD",
        }
    }
}

/// A chain that the kernel calls for IPv4 packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chain<'a> {
    pub(super) family: &'a str,
    pub(super) table: &'a str,
    pub(super) name: &'a str,
    pub(super) hook: Hook,
    /// Packets that no rule accepts are lost.
    pub(super) drops: bool,
}

impl Chain<'_> {
    pub(super) fn is_of_iptables(&self) -> bool {
        (self.family, self.table, self.name) == ("ip", "filter", self.hook.builtin())
    }
}

/// Reads the output of `nft list chains` or `nft list table`.
pub(super) fn filtering(listing: &str) -> Vec<Chain<'_>> {
    let mut family = "";
    let mut table = "";
    let mut name = "";
    let mut found = Vec::new();
    for line in listing.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["table", kind, of, "{", ..] => (family, table) = (kind, of),
            ["chain", of, "{"] => name = of,
            ["type", "filter", "hook", hook @ ("input" | "forward"), ..]
                if ["ip", "inet"].contains(&family) =>
            {
                found.push(Chain {
                    family,
                    table,
                    name,
                    hook: match hook {
                        "input" => Hook::Input,
                        _ => Hook::Forward,
                    },
                    drops: line.ends_with("policy drop;"),
                });
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_for_incoming_and_forwarded_packets_are_found() {
        let chain = |table, name, hook, policy| {
            format!(
                "table {table} {{\n\tchain {name} {{\n\t\ttype filter hook {hook} priority filter; \
                 policy {policy};\n\t}}\n\tchain other {{\n\t}}\n}}\n"
            )
        };
        let listing = [
            chain("ip filter", "FORWARD", "forward", "drop"),
            chain("inet filter", "input", "input", "drop"),
            chain("inet filter", "output", "output", "drop"),
            chain("ip6 filter", "FORWARD", "forward", "drop"),
            chain("ip muster-1", "forward", "forward", "accept"),
        ]
        .concat();
        let found = filtering(&listing);
        let found: Vec<_> = found
            .iter()
            .map(|c| (c.table, c.hook, c.drops, c.is_of_iptables()))
            .collect();
        let expected = [
            ("filter", Hook::Forward, true, true),
            ("filter", Hook::Input, true, false),
            ("muster-1", Hook::Forward, false, false),
        ];
        assert_eq!(found, expected);
    }
}
