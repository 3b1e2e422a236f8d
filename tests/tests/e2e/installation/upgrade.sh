# shellcheck shell=bash disable=SC2154
# Scenarios of `muster cluster upgrade`. laptop.sh runs first. `released` has the packages of version 0.3.0.

upgrade=(muster cluster upgrade --package dist --key-file backup.key)

# a, b and c are locked managers, and run the tasks. c was installed from the archive.
form_the_released_cluster() {
    local server token
    for server in a b d; do on $server 'apt-get install --yes ./released/*.deb' >/dev/null 2>&1; done
    on c 'tar -C /tmp -xf released/*.tar.gz; /tmp/muster-*/install.sh'
    on a "muster init --autolock --advertise-addr $(address a); muster cluster update --lease 60s" >/dev/null
    on a 'muster unlock-key --quiet' >unlock-key
    for server in b=manager c=manager d=worker; do
        token=$(on a "muster join-token --quiet ${server#*=}")
        on "${server%=*}" "muster join --advertise-addr $(address "${server%=*}") --token $token $(address a):7377"
    done
    for server in a b c; do on $server 'muster image load web.tar'; done
    on a 'muster service create --quiet --name web --replicas 3 --constraint node.role==manager -p 8000:8000 web:1.0.0'
    for server in a b c; do eventually curl --fail --silent --max-time 10 "http://$server:8000/"; done

    head -c 32 /dev/urandom >backup.key
    # The context names only a. The command finds the others at the addresses of their nodes.
    ssh-keyscan a "$(address a)" "$(address b)" "$(address c)" "$(address d)" >~/.ssh/known_hosts 2>/dev/null
    muster context add production ssh://root@a
    muster context use production
    eventually has_three_voters
    muster service ps --quiet web | sort >tasks
}

has_three_voters() { [ "$(nodes '{{.ManagerStatus}}')" = "Leader Reachable Reachable" ]; }
versions() { muster node ls | awk 'NR > 1 { print $NF }' | sort | xargs; }

change_nothing_without_consent() {
    local daemons
    daemons=$(daemon_ids a b c d)
    run "${upgrade[@]}" --dry-run
    shows "may concern this cluster"
    shows "nothing was changed"
    rejects --yes "${upgrade[@]}"
    equal "$daemons" "$(daemon_ids a b c d)"
    equal "" "$(find . -name '*.backup')"
}

reject_a_locked_manager() {
    on b 'systemctl restart muster'
    eventually on b 'muster info >/dev/null'
    rejects "the manager on b is locked" "${upgrade[@]}" --yes
    on b 'muster unlock <unlock-key'
    eventually has_three_voters
    equal "0.3.0 0.3.0 0.3.0 0.3.0" "$(versions)"
}

stop_at_a_host_that_does_not_return() {
    local daemons
    daemons=$(daemon_ids a b c)
    before_dpkg d "echo 'table inet fault { chain output { type filter hook output priority 0; tcp dport 7377 drop; }; }' |
        nft -f -"
    rejects "the upgrade stopped at d" "${upgrade[@]}" --yes --timeout 5s
    shows "did not return within"
    equal "$daemons" "$(daemon_ids a b c)"
    equal 1 "$(find . -name 'muster-before-*.backup' -size +0 | wc -l)"
    on d 'nft delete table inet fault'
}

continue_with_the_leader_last() {
    local leader began=$SECONDS
    leader=$(muster node ls --format '{{.ManagerStatus}} {{.Hostname}}' | sed -n 's/^Leader //p')
    run "${upgrade[@]}" --yes
    echo "FIGURE: the upgrade of three managers took $((SECONDS - began)) s"
    shows "all 4 nodes run $version"
    run muster node ls
    equal "$version $version $version $version" "$(versions)"
    has_three_voters
    equal "$(<tasks)" "$(muster service ps --quiet web | sort)"
    equal /usr/local/bin/muster "$(on c 'command -v muster')"

    # The servers share one clock.
    local server starts
    starts=$(for server in a b c d; do
        echo "$(on $server 'systemctl show --property ExecMainStartTimestampMonotonic --value muster') $server"
    done)
    equal "$leader" "$(sort -n <<<"$starts" | tail -n 1 | cut -d' ' -f2)"
}

repeat_and_reject_the_way_back() {
    local daemons
    daemons=$(daemon_ids a b c d)
    run "${upgrade[@]}"
    shows "all 4 nodes run $version"
    rejects "is older than" muster cluster upgrade --package released --key-file backup.key --yes
    equal "$daemons" "$(daemon_ids a b c d)"
}
