# shellcheck shell=bash disable=SC2154
# Scenarios of `muster cluster upgrade`. laptop.sh runs first. `released` has the packages of version 0.3.0.

upgrade=(muster cluster upgrade --package dist --key-file backup.key)

install_the_release() { # SERVER...
    local server
    for server; do on "$server" 'apt-get install --yes ./released/*.deb' >/dev/null 2>&1; done
}

join_a() { # SERVER ROLE
    local token
    token=$(on a "muster join-token --quiet $2")
    on "$1" "muster join --advertise-addr $(address "$1") --token $token $(address a):7377"
}

# The context names only a. The command finds the others at the addresses of their nodes.
prepare_the_laptop() { # SERVER...
    local server
    head -c 32 /dev/urandom >backup.key
    for server; do ssh-keyscan "$server" "$(address "$server")" 2>/dev/null; done >~/.ssh/known_hosts
    muster context add production ssh://root@a
    muster context use production
}

serve_port_8000() {
    local server
    for server in a b c; do on $server 'muster image load web.tar'; done
    on a 'muster service create --quiet --name web --replicas 3 --constraint node.role==manager -p 8000:8000 web:1.0.0'
    for server in a b c; do eventually curl --fail --silent --max-time 10 "http://$server:8000/"; done
}

running_tasks() { # SERVICE...
    muster service ps --quiet --filter desired-state=running "$@" | sort
}

route_responds() { # SERVER
    curl --fail --silent --show-error --max-time 10 --cacert root.pem --resolve "shop.test:443:$(address "$1")" \
        https://shop.test/ >/dev/null
}

# Three managers with the default settings, and the README's project.
serve_a_project_with_the_release() {
    local server
    install_the_release a b c
    on a "muster init --advertise-addr $(address a)" >/dev/null
    join_a b manager
    join_a c manager
    prepare_the_laptop a b c
    eventually has_three_voters
    serve_port_8000
    for server in a b c; do on $server 'muster image load nginx.tar; muster image load postgres.tar'; done
    echo DB_PASSWORD=password >shop/.env
    on a 'cd shop; muster up; muster cert root >../root.pem'
    on a 'muster exec shop_db sh -c "echo order >/var/lib/postgresql/data/orders"'
    for server in a b c; do eventually route_responds $server; done
}

request_the_route_until_stopped() {
    local server
    until [ -e stop ]; do
        for server in a b c; do
            if route_responds $server; then echo served; else echo failed; fi
        done
        sleep 0.1
    done
}

upgrade_the_project() {
    local tasks requests began
    tasks=$(running_tasks web shop_web shop_db)
    request_the_route_until_stopped >responses &
    requests=$!
    trap 'touch /mnt/stop' EXIT
    began=$SECONDS
    run "${upgrade[@]}" --yes
    echo "FIGURE: the upgrade of three hosts took $((SECONDS - began)) s"
    touch stop
    wait $requests
    echo "FIGURE: $(grep -c served responses) requests to the route were served"
    equal served "$(sort --unique responses)"

    shows "volume shop_db"
    shows "all 3 nodes run $version"
    run muster node ls
    equal "$version $version $version" "$(versions)"
    equal "$tasks" "$(running_tasks web shop_web shop_db)"
    equal order "$(muster exec shop_db cat /var/lib/postgresql/data/orders)"
}

# a, b and c are locked managers, and run web. c was installed from the archive. The worker d runs a task that is not
# restarted.
form_a_locked_cluster() {
    install_the_release a b d
    on c 'tar -C /tmp -xf released/*.tar.gz; /tmp/muster-*/install.sh'
    on a "muster init --autolock --advertise-addr $(address a); muster cluster update --lease 5m" >/dev/null
    on a 'muster unlock-key --quiet' >unlock-key
    join_a b manager
    join_a c manager
    join_a d worker
    prepare_the_laptop a b c d
    eventually has_three_voters
    serve_port_8000
    on d 'muster image load web.tar'
    on a 'muster service create --quiet --name once --restart-condition none --constraint node.role==worker \
        --publish mode=host,published=8001,target=8000 web:1.0.0'
    running_tasks web >tasks
}

has_three_voters() { [ "$(nodes '{{.ManagerStatus}}')" = "Leader Reachable Reachable" ]; }
versions() { muster node ls | awk 'NR > 1 { print $NF }' | sort | xargs; }

change_nothing_without_consent() {
    local daemons
    daemons=$(daemon_ids a b c d)
    run "${upgrade[@]}" --dry-run
    shows "may concern this cluster"
    shows "nothing was changed"
    shows "a backup of the cluster's state"
    rejects "cannot write the backup" "${upgrade[@]}" --dry-run --backup-dir missing
    rejects --yes muster cluster upgrade --package dist
    shows --key-file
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

# Lets the next installation on a server end with a daemon that does not start.
break_the_next_daemon() { # SERVER
    before_dpkg "$1" 'mkdir -p /etc/systemd/system/muster.service.d
        printf "[Service]\nExecStart=\nExecStart=/bin/false\n" >/etc/systemd/system/muster.service.d/fault.conf'
}

# Starts no daemon.
repair_the_unit() { # SERVER
    on "$1" 'systemctl stop muster; rm /etc/systemd/system/muster.service.d/fault.conf'
}

stop_at_a_failed_installation() {
    local daemons
    daemons=$(daemon_ids a b c)
    break_the_next_daemon d
    rejects "the upgrade stopped at d" "${upgrade[@]}" --yes
    shows "the installation failed"
    equal "$daemons" "$(daemon_ids a b c)"
    equal 1 "$(find . -name 'muster-before-*.backup' -size +0 | wc -l)"
    repair_the_unit d
}

stop_at_a_host_that_does_not_return() {
    local daemons
    daemons=$(daemon_ids a b c)
    on d "echo 'table inet fault { chain output { type filter hook output priority 0; tcp dport 7377 drop; }; }' |
        nft -f -"
    rejects "the upgrade stopped at d" "${upgrade[@]}" --yes --timeout 5s
    shows "did not return within"
    equal "$daemons" "$(daemon_ids a b c)"
    equal "install ok installed" "$(on d "dpkg-query -Wf '\${Status}' muster")"
    on d 'nft delete table inet fault'
}

once_has_failed() { muster service ps once | grep -q Failed; }

# The host remembers the task from before the first run.
stop_at_a_task_that_does_not_return() {
    local daemons
    daemons=$(daemon_ids a b c)
    curl --silent --max-time 10 'http://d:8001/exit?code=3' || true
    eventually once_has_failed
    rejects "the upgrade stopped at d" "${upgrade[@]}" --yes --timeout 5s
    shows "once.1 no longer serves"
    equal "$daemons" "$(daemon_ids a b c)"
    muster service update --quiet --force once
}

leader() { muster node ls --format '{{.ManagerStatus}} {{.Hostname}}' | sed -n 's/^Leader //p'; }

# The installation completes by itself, and leaves a locked manager.
stop_at_a_broken_connection() {
    local follower=a
    [ "$(leader)" != a ] || follower=b
    # The script ends the sshd from which it descends.
    # shellcheck disable=SC2016
    before_dpkg $follower 'id=$$
        until grep -q ^sshd /proc/$id/comm; do id=$(ps -o ppid= $id | tr -d " "); done; kill $id'
    rejects "the upgrade stopped at $follower" "${upgrade[@]}" --yes
    shows "d: back with $version"
    shows "broke"
    eventually on $follower 'test ! -e /var/cache/muster-install/pending'
}

continue_with_the_leader_last() {
    local leader
    leader=$(leader)
    run "${upgrade[@]}" --yes
    shows "all 4 nodes run $version"
    run muster node ls
    equal "$version $version $version $version" "$(versions)"
    has_three_voters
    equal "$(<tasks)" "$(running_tasks web)"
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
    daemons=$(daemon_ids a b c)
    run "${upgrade[@]}"
    shows "all 3 nodes run $version"
    rejects "is older than" muster cluster upgrade --package released --key-file backup.key --yes
    equal "$daemons" "$(daemon_ids a b c)"
}

revive_the_only_manager() {
    install_the_release a
    on a "muster init --advertise-addr $(address a); muster image load web.tar" >/dev/null
    on a 'muster service create --quiet --name web -p 8000:8000 web:1.0.0'
    prepare_the_laptop a
    running_tasks web >tasks
    break_the_next_daemon a
    rejects "the installation failed" "${upgrade[@]}" --yes
    repair_the_unit a

    rejects "without --dry-run" "${upgrade[@]}" --dry-run
    equal 0 "$(daemon_ids a)"
    run "${upgrade[@]}" --yes
    shows "the node runs $version"
    equal "$(<tasks)" "$(running_tasks web)"
    curl --fail --silent --max-time 10 http://a:8000/
    on a 'test ! -e /var/cache/muster-install/baseline'
}
