# shellcheck shell=bash
# The user's laptop, and the checks that the scenarios share. The servers are a, b, c and d. The working directory is
# /mnt, which all of them see. `dist` there has the packages of the binary under test.
set -Eeuo pipefail
shopt -s inherit_errexit
trap 'echo "FAILED at ${BASH_SOURCE[0]:-}:$LINENO: $BASH_COMMAND" >&2' ERR
install -m 600 id_ed25519 ~/.ssh

version=$(muster --version | cut -d' ' -f2)
architecture=$(dpkg --print-architecture)
# shellcheck disable=SC2034
archive=dist/muster-$version-linux-$architecture.tar.gz

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Prints a command with its output, and keeps the output for `shows`.
run() {
    printf '\n$ %s\n' "$*"
    "$@" 2>&1 | tee ~/output
}

shows() { # TEXT
    grep -qF -- "$1" ~/output || fail "the output lacks \"$1\""
}

rejects() { # REASON COMMAND...
    if run "${@:2}"; then fail "the command has succeeded"; fi
    shows "$1"
}

equal() { # EXPECTED ACTUAL
    [ "$1" = "$2" ] || fail "line ${BASH_LINENO[0]} expects \"$1\", and got \"$2\""
}

eventually() { # COMMAND...
    local deadline=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || fail "waited in vain for: $*"
        sleep 0.25
    done
}

# Runs a script as root on a server. It has its own list of known hosts, so it does not prepare the product's logins.
on() { # SERVER SCRIPT
    ssh -oBatchMode=yes -oStrictHostKeyChecking=accept-new -oUserKnownHostsFile=~/known_hosts -oLogLevel=error \
        "root@$1" "set -e; cd /mnt; $2"
}

address() { getent hosts "$1" | cut -d' ' -f1; }

# Prints a line of sorted words, one for each node.
nodes() { # TEMPLATE [FLAG...]
    muster node ls --format "$@" | sort | xargs
}

daemon_ids() { # SERVER...
    local server
    for server; do on "$server" 'systemctl show --property MainPID --value muster'; done
}

are_empty() { # SERVER...
    local server
    for server; do
        equal "" "$(on "$server" 'find /etc /usr/bin /usr/local /var/cache /var/lib -name "muster*"' 2>&1)"
    done
}

# Runs a script on a server once, when apt next starts dpkg there.
before_dpkg() { # SERVER SCRIPT
    printf '%s\n' 'rm /etc/apt/apt.conf.d/fault' "$2" >"fault-$1"
    on "$1" "echo 'DPkg::Pre-Invoke { \"[ ! -e /etc/apt/apt.conf.d/fault ] || sh /mnt/fault-$1\"; };' \
        >/etc/apt/apt.conf.d/fault"
}

# Adds a firewall to a server. `nft delete table inet fault` removes it.
filter() { # SERVER POLICY RULE
    on "$1" "echo 'table inet fault { chain input { type filter hook input priority 0; policy $2; $3; }; }' | nft -f -"
}
