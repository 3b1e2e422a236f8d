//! The chains `INPUT` and `FORWARD` of `iptables`. They call a node's chains after all specific rules of
//! the host, so those stay in force, and before the rules that log and drop all other packets.

use std::{io, process::Stdio};

use tokio::{io::AsyncWriteExt, process::Command};

use super::chains::Hook;

/// Tables that the old variant has in the network namespace of this thread.
const OLD_TABLES: &str = "/proc/thread-self/net/ip_tables_names";
/// Start of the rule with which ufw logs all remaining packets as blocked.
const UFW_LOGGING: &str = "-j ufw-after-logging-";
/// Maximum depth of the chains that are searched for a rule that drops everything.
const DEPTH_MAX: usize = 4;

/// Both variants can have rules on the same host, and the kernel evaluates all of them.
#[derive(Clone, Copy, Debug)]
pub(super) enum Variant {
    Nft,
    Old,
}

pub(super) async fn has_old_rules() -> bool {
    let tables = tokio::fs::read_to_string(OLD_TABLES).await;
    tables.is_ok_and(|tables| tables.lines().any(|table| table == "filter"))
}

impl Variant {
    /// Returns the rules of the table `filter`.
    pub(super) async fn list(self) -> io::Result<String> {
        self.run("", &["-w", "-S"], "").await
    }

    /// Applies a script for `iptables-restore` in one transaction.
    pub(super) async fn change(self, text: &str) -> io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        let arguments = ["-w", "--noflush"];
        self.run("-restore", &arguments, text).await.map(|_| ())
    }

    /// Runs the executable of this variant. Hosts with one variant may have it under the common name
    /// only.
    async fn run(self, suffix: &str, arguments: &[&str], input: &str) -> io::Result<String> {
        let own = match self {
            Self::Nft => "iptables-nft",
            Self::Old => "iptables-legacy",
        };
        match run(&format!("{own}{suffix}"), arguments, input).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                run(&format!("iptables{suffix}"), arguments, input).await
            }
            other => other,
        }
    }
}

async fn run(executable: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    let started = Command::new(executable)
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = started.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(
            error.kind(),
            "this host has no executable \"iptables\"; install the package iptables",
        ),
        kind => io::Error::new(kind, format!("cannot start {executable:?}: {error}")),
    })?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the command exits early, its message says more than the error of the pipe.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let message = message.lines().next().unwrap_or_default();
    Err(io::Error::other(format!("{executable}: {message}")))
}

/// Returns the rules for forwarded packets of containers.
///
/// Bridges of cluster networks are included. Muster's nftables rules keep networks apart.
pub(super) fn forwarding(bridge: &str) -> Vec<String> {
    let rules = [bridge, "mu-+"].map(|bridge| {
        [
            format!("-i {bridge} -j ACCEPT"),
            format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT"),
        ]
    });
    rules.concat()
}

/// Returns the rules for DNS queries of containers in cluster networks.
pub(super) fn queries() -> [String; 2] {
    ["udp", "tcp"].map(|protocol| format!("-i mu-+ -p {protocol} --dport 53 -j ACCEPT"))
}

fn rules_of<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");
    let lines = listing.lines();
    lines
        .filter_map(|line| line.strip_prefix(&prefix))
        .collect()
}

/// Returns whether the rule drops all packets that no earlier rule has accepted, like a policy.
fn drops_the_rest(listing: &str, rule: &str, depth: usize) -> bool {
    match rule.split(' ').collect::<Vec<_>>()[..] {
        ["-j", "DROP" | "REJECT", ..] => true,
        ["-j", chain] if depth < DEPTH_MAX => rules_of(listing, chain)
            .into_iter()
            .take_while(|rule| !rule.ends_with("-j RETURN"))
            .any(|rule| drops_the_rest(listing, rule, depth + 1)),
        _ => false,
    }
}

/// Returns the input of `iptables-restore` that makes the hook call a chain with these rules. It is empty if
/// the listing shows no need.
pub(super) fn accept(listing: &str, hook: Hook, chain: &str, rules: &[String]) -> String {
    let builtin = hook.builtin();
    let others = rules_of(listing, builtin);
    let last = others
        .iter()
        .position(|rule| drops_the_rest(listing, rule, 0));
    let call = format!("-j {chain}");
    let called = others.iter().position(|rule| *rule == call);
    let policy = format!("-P {builtin} DROP");
    let drops = last.is_some() || listing.lines().any(|line| line == policy);
    if !drops && called.is_none() {
        return String::new();
    }
    // The call comes before the rules that log the packets which are about to be dropped.
    let before = &others[..last.unwrap_or(others.len())];
    let is_log = |rule: &&&str| rule.contains("-j LOG") || **rule == call;
    let logs = before.iter().rev().take_while(is_log).count();
    let ufw = before.iter().position(|rule| rule.starts_with(UFW_LOGGING));
    let place = ufw.unwrap_or(before.len() - logs);
    let is_reached = called.is_some_and(|called| called <= place);
    if is_reached && rules_of(listing, chain).len() == rules.len() {
        return String::new();
    }
    let mut text = format!("*filter\n:{chain} - [0:0]\n");
    text.extend(rules.iter().map(|rule| format!("-A {chain} {rule}\n")));
    if !is_reached {
        if called.is_some() {
            text += &format!("-D {builtin} {call}\n");
        }
        text += &if place < others.len() {
            // Positions count from 1.
            format!("-I {builtin} {} {call}\n", place + 1)
        } else {
            format!("-A {builtin} {call}\n")
        };
    }
    text + "COMMIT\n"
}

/// Returns the input of `iptables-restore` that removes the chain. It is empty without the chain.
pub(super) fn remove(listing: &str, hook: Hook, chain: &str) -> String {
    let has = |text: String| listing.lines().any(|line| line == text);
    if !has(format!("-N {chain}")) {
        return String::new();
    }
    let call = format!("{} -j {chain}", hook.builtin());
    let call = if has(format!("-A {call}")) {
        format!("-D {call}\n")
    } else {
        String::new()
    };
    format!("*filter\n{call}-F {chain}\n-X {chain}\nCOMMIT\n")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::plumbing::firewall::listings::UFW;

    const DOCKER: &str = "-P INPUT ACCEPT\n-P FORWARD DROP\n-N DOCKER-USER\n\
                          -A FORWARD -j DOCKER-USER\n-A FORWARD -i docker0 -o docker0 -j ACCEPT\n";
    const CHAIN: &str = "muster-1";

    fn change(listing: &str) -> String {
        accept(listing, Hook::Forward, CHAIN, &forwarding("muster-1"))
    }

    #[test]
    fn a_policy_is_overcome_by_a_last_rule() {
        expect![[r"
            *filter
            :muster-1 - [0:0]
            -A muster-1 -i muster-1 -j ACCEPT
            -A muster-1 -o muster-1 -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT
            -A muster-1 -i mu-+ -j ACCEPT
            -A muster-1 -o mu-+ -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT
            -A FORWARD -j muster-1
            COMMIT
        "]]
        .assert_eq(&change(DOCKER));
        let open = "-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.1 -j DROP\n";
        assert_eq!(change(open), "", "nothing drops by default");
    }

    #[test]
    fn a_rule_for_all_packets_comes_after_the_chain() {
        let reject = "-P FORWARD ACCEPT\n-A FORWARD -i eth1 -j DROP\n\
                      -A FORWARD -j REJECT --reject-with icmp-host-prohibited\n";
        assert!(change(reject).contains("-I FORWARD 2 -j muster-1\n"));
        let late = format!("{reject}-A FORWARD -j muster-1\n");
        assert!(change(&late).contains("-D FORWARD -j muster-1\n-I FORWARD 2 -j muster-1\n"));
    }

    #[test]
    fn the_call_comes_before_ufw_logs_and_rejects() {
        let insert = "-I FORWARD 4 -j muster-1\n";
        assert!(change(UFW).contains(insert));
        let reject = UFW.replace("-P FORWARD DROP", "-P FORWARD ACCEPT")
            + "-A ufw-reject-forward -j REJECT --reject-with icmp-port-unreachable\n";
        assert!(change(&reject).contains(insert));
        let of_release = format!("{UFW}-A FORWARD -j muster-1\n");
        assert!(change(&of_release).contains(&format!("-D FORWARD -j muster-1\n{insert}")));
        let logging = "-A FORWARD -j ufw-after-logging-forward\n";
        let done = UFW.replace(logging, &format!("-A FORWARD -j muster-1\n{logging}"))
            + &"-A muster-1 -j ACCEPT\n".repeat(4);
        assert_eq!(change(&done), "");
    }

    #[test]
    fn the_call_comes_before_other_rules_that_log_and_drop() {
        let listing = "-P FORWARD ACCEPT\n-A FORWARD -i eth1 -j DROP\n\
                       -A FORWARD -m limit --limit 1/sec -j LOG\n-A FORWARD -j last\n-A last -j DROP\n";
        assert!(change(listing).contains("-I FORWARD 2 -j muster-1\n"));
    }

    #[test]
    fn queries_of_containers_pass_ufw() {
        expect![[r"
            *filter
            :dns - [0:0]
            -A dns -i mu-+ -p udp --dport 53 -j ACCEPT
            -A dns -i mu-+ -p tcp --dport 53 -j ACCEPT
            -I INPUT 4 -j dns
            COMMIT
        "]]
        .assert_eq(&accept(UFW, Hook::Input, "dns", &queries()));
        assert_eq!(accept(DOCKER, Hook::Input, "dns", &queries()), "");
    }

    #[test]
    fn rules_that_are_there_stay() {
        let rules = format!("-A {CHAIN} -j ACCEPT\n").repeat(4);
        let done = format!("{DOCKER}-N {CHAIN}\n-A FORWARD -j {CHAIN}\n{rules}");
        assert_eq!(change(&done), "");
        let flushed = format!("{DOCKER}-N {CHAIN}\n-A FORWARD -j {CHAIN}\n");
        assert!(!change(&flushed).contains("FORWARD"));
        let removal = "*filter\n-D FORWARD -j muster-1\n-F muster-1\n-X muster-1\nCOMMIT\n";
        assert_eq!(remove(&done, Hook::Forward, CHAIN), removal);
        assert_eq!(remove(DOCKER, Hook::Forward, CHAIN), "");
    }
}
