#!/bin/bash
# Tests the package on two Debian hosts in virtual machines. See README.md.
# shellcheck disable=SC2016 # The hosts expand the variables in their commands.
set -euo pipefail

all_steps=(install upgrade limits memory reload ufw doctor apparmor reboot power routes project volumes package swarm)

usage() {
    cat <<TEXT
usage: run.sh [options] [STEP...]

  --package FILE    the package under test (default: the newest target/dist/muster_*_amd64.deb)
  --released FILE   the binary of version 0.3.0, plain or .xz; the steps upgrade and package need it
  --docker HOST     run Docker Engine on host 1 or 2 (default: the embedded engine); can be repeated
  --keep            leave the hosts running at the end
  --continue        use the hosts that --keep has left; not for the steps install and upgrade

Steps, in their order (default: all, but swarm only with Docker Engine on both hosts): ${all_steps[*]}
VM_DIR and the other variables of vm.sh apply. VM_WAIT limits each wait (seconds, 600).
TEXT
}

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
repository=${here%/tests/hosts}
package='' released='' keep=no fresh=yes steps=() docker_hosts=()

# shellcheck source=tests/hosts/common.sh
. "$here/common.sh"

misused() { printf 'run.sh: %s\n' "$*" >&2; usage >&2; exit 2; }
is_chosen() { [[ " ${steps[*]} " == *" $1 "* ]]; }
has_docker() { [[ " ${docker_hosts[*]} " == *" $1 "* ]]; }

while [ $# -gt 0 ]; do
    case $1 in
        --package | --released)
            [ -f "${2:-}" ] || misused "$1 needs a file"
            if [ "$1" = --package ]; then package=$2; else released=$2; fi
            shift ;;
        --docker)
            [[ ${2:-} == [12] ]] || misused "--docker needs 1 or 2"
            docker_hosts+=("$2")
            shift ;;
        --keep) keep=yes ;;
        --continue) fresh=no ;;
        -h | --help) usage; exit 0 ;;
        *) [[ " ${all_steps[*]} " == *" $1 "* ]] || misused "unknown step or option $1"; steps+=("$1") ;;
    esac
    shift
done
if [ ${#steps[@]} -eq 0 ]; then
    steps=("${all_steps[@]}")
    [ ${#docker_hosts[@]} -ge 2 ] || unset 'steps[-1]'
fi
if [ -z "$package" ]; then
    for file in "$repository"/target/dist/muster_*_amd64.deb; do [ ! "$file" -nt "$package" ] || package=$file; done
    [ -n "$package" ] || misused "there is no package in target/dist; run deploy/package.sh"
fi
if is_chosen upgrade || is_chosen package; then
    [ -n "$released" ] || misused "the steps upgrade and package need --released"
fi
if is_chosen swarm && [ ${#docker_hosts[@]} -lt 2 ]; then misused "the step swarm needs --docker 1 --docker 2"; fi
if is_chosen install || is_chosen upgrade; then
    [ "$fresh" = yes ] || misused "the steps install and upgrade need new hosts; leave --continue out, or name other steps"
fi
if is_chosen volumes; then
    PATH=$PATH:$repository/target/tools/conda/bin
    command -v minio >/dev/null || misused "the step volumes needs minio"
fi
if is_chosen apparmor || is_chosen volumes; then
    [ -e "$repository/target/shop/postgres.tar" ] ||
        misused "the steps apparmor and volumes need \`deploy/examples/shop/images.sh target/shop\`"
fi
[ "$(id -u)" -eq 0 ] || fail "this needs root"
for tool in qemu-system-x86_64 qemu-img mmdebstrap ssh curl xz; do
    command -v "$tool" >/dev/null || fail "there is no $tool; see $here/README.md"
done

# both FUNCTION: runs it for the two hosts at once.
both() {
    local first status=0
    "$1" 1 &
    first=$!
    "$1" 2 &
    wait $! || status=1
    wait "$first" || status=1
    return "$status"
}

containers() { on "$1" "pgrep -f '^/bin/sh /bin/s'"; }
# log_of HOST SERVICE: what image/signals has logged.
log_of() { on "$1" "find /var/lib/{muster/engine,docker}/volumes -path '*/$2/*' -name log -exec cat {} + 2>/dev/null; true"; }
has_started() { [ "$(log_of "$1" "$2" | tail -n 1)" = start ]; }

# The cluster: host1 is the manager, and host2 a worker

boot() {
    vm up "$1"
    ! has_docker "$1" || run "$1" systemctl enable --now --quiet containerd docker
}
send_files() { send "$1" "$package" muster.deb; send "$1" "$scratch/box.tar" box.tar; }
install_package() { run "$1" dpkg -i muster.deb; }
ensure_package() { on "$1" test -e /usr/bin/muster || install_package "$1"; }

init_cluster() {
    run "$1" muster init --advertise-addr "10.0.0.$1"
    # With the default lease, an emulated node is down whenever it is busy.
    run "$1" muster cluster update --lease 60s
}

create_services_of() {
    local flags="-d --constraint node.hostname==host$1 --network app --stop-grace-period 60s"
    run 1 "muster service create --name app$1 $flags --restart-condition on-failure --stop-signal SIGINT" \
        "--mount type=volume,source=app$1,target=/data box:1 /bin/signals"
    run 1 "muster service create --name job$1 $flags --mode replicated-job --mount type=volume,source=job$1,target=/data box:1 /bin/signals"
}

create_host1() {
    run 1 muster image load box.tar
    init_cluster 1
    run 1 muster network create app
    run 1 "muster service create --name web -d --replicas 2 --replicas-max-per-node 1 --network app -p 8000:80" \
        "--health-http 80/ --health-interval 10s --health-timeout 60s --health-start-period 5m box:1"
    create_services_of 1
}

is_complete() {
    local replicas
    replicas=$(on 1 "muster service ls --format '{{.Name}} {{.Replicas}}'" | grep -E '^(app|job|web)') || return
    echo "$replicas"
    [ "$(grep -cE '^(app. 1/1|job. 1/1 \(0/1 completed\)|web 2/2)' <<<"$replicas")" -eq 5 ] && responds 1 && responds 2
}
await_services() { await "all services run, and no job counts as completed" is_complete; }

has_cluster=no
ensure_cluster() {
    [ "$has_cluster" = no ] || return 0
    both ensure_package
    on 1 test -e /var/lib/muster/member/node.json || create_host1
    if ! on 2 test -e /var/lib/muster/member/node.json; then
        run 2 muster image load box.tar
        run 2 muster join --token "$(on 1 muster join-token --quiet worker)" --advertise-addr 10.0.0.2 10.0.0.1
        create_services_of 2
    fi
    await_services
    has_cluster=yes
}

install_released() {
    package_released
    send 1 "$scratch/muster_${released_version}_amd64.deb" released.deb
    run 1 dpkg -i released.deb
}

# Steps

step_install() {
    run 2 apt-get install -y -qq -o Dpkg::Use-Pty=0 ./muster.deb
    # The hosts reach no registry.
    run 2 muster image load box.tar
    init_cluster 2
    run 2 muster service create -q --name hello -p 8000:80 box:1
    await "the service responds" responds 2
    run 2 muster version
    run 2 muster leave --force
}

step_upgrade() {
    local before
    install_released
    create_host1
    await "the released version serves" responds 1
    await "app1 runs" has_started 1 app1
    await "job1 runs" has_started 1 job1
    # With Ubuntu's AppArmor setting, a container of version 0.3.0 cannot signal its child until the upgrade.
    run 1 "muster service create -q --name signaller --constraint node.hostname==host1 --stop-grace-period 1s box:1" \
        "sh -c 'sleep 9999 & until kill \$!; do sleep 5; done; echo signalled; exec sleep 9999'"
    before=$(containers 1)
    start_load 1
    install_package 1
    await "the new version serves" responds 1
    stop_lossless_load "upgrade from $released_version"
    expect "the containers kept running" "$before" "$(containers 1)"
    await "a container of the released version signals its child" on 1 'muster service logs signaller | grep signalled'
    check_signals signaller
    run 1 muster service rm signaller
    run 1 muster version
    expect "the daemon is the package's" /usr/bin/muster "$(on 1 'readlink /proc/$(systemctl show -P MainPID muster)/exe')"
    expect "the unit is enabled" enabled "$(on 1 systemctl is-enabled muster)"
}

# Prints the limits of the service `limited`, whose only process sleeps.
limits() {
    on 2 'pid=$(pgrep -xf "sleep 4711") && cd /sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup) &&' \
        'echo $(cat memory.max memory.swap.max cpu.max pids.max)'
}
expected_limits="$((64 << 20)) 0 50000 100000 50"

ensure_limited() {
    on 1 muster service inspect limited >/dev/null 2>&1 ||
        run 1 "muster service create --name limited -d --constraint node.hostname==host2 --stop-grace-period 1s" \
            "--limit-memory 64m --limit-cpu 0.5 --limit-pids 50 box:1 sleep 4711"
    await "the limited service runs" limits
}

step_limits() {
    expect "the host has cgroup v2" cgroup2fs "$(on 2 stat -f -c %T /sys/fs/cgroup)"
    ensure_limited
    expect "memory.max, memory.swap.max, cpu.max and pids.max" "$expected_limits" "$(limits)"
    run 1 "muster service create --name greedy -d --constraint node.hostname==host2 --limit-memory 16m --restart-condition none" \
        "box:1 tail /dev/zero"
    await "the task is reported as out of memory" on 1 "muster service ps --no-trunc greedy | grep 'out of memory'"
    run 1 muster service rm greedy
}

# has_memory HOST MIB: the task has its reservations, and all tasks together have this limit.
has_memory() {
    [ "$(on "$1" 'pid=$(pgrep -xf "sleep 4712") && cd /sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup) &&' \
        'echo $(cat memory.low cpu.weight ../memory.low ../memory.max)')" = "$((32 << 20)) 125 $((32 << 20)) $((($2 << 20) - 65536))" ]
}

step_memory() {
    local host total
    run 1 "muster service create --name reserving -d --mode global --stop-grace-period 1s" \
        "--reserve-memory 32m --reserve-cpu 0.25 box:1 sleep 4712"
    for host in 1 2; do
        total=$(($(on $host "awk '/MemTotal/ {print \$2}' /proc/meminfo") >> 10))
        run 1 "muster node update --system-memory $((total - 150))m host$host"
        await "host $host has memory.low, cpu.weight and a joint memory.max" has_memory $host 150
        run $host systemctl daemon-reload
        await "they hold after a reload of systemd" has_memory $host 150
        run 1 "muster service create --name greedy$host -d --constraint node.hostname==host$host --restart-condition none box:1 tail /dev/zero"
        await "the node's limit kills a task below its own" on 1 "muster service ps --no-trunc greedy$host | grep 'together have reached'"
        run 1 "muster service rm greedy$host && muster node update --system-memory auto host$host"
    done
    run 1 muster service rm reserving
}

step_reload() {
    local before after
    ensure_limited
    before=$(containers 2)
    start_load 2
    run 2 systemctl daemon-reload
    run 2 systemctl restart muster muster-shutdown
    await "the daemon responds" on 2 muster info
    await_services
    stop_lossless_load "daemon-reload and restart"
    expect "the containers kept running" "$before" "$(containers 2)"
    after=$(limits)
    # runc does not pass a swap limit of 0 to systemd, which resets it. The same happens with `docker run`.
    ! on 2 systemctl is-active --quiet docker || after=${after/ max / 0 }
    expect "the limits stayed" "$expected_limits" "$after"
}

# Enough requests to reach the replicas of both hosts.
reaches_web_by_name() { on 1 "muster exec app2 sh -c 'for n in 1 2 3 4; do timeout 30 wget -qO- http://web/ || exit; done'"; }

is_not_blocked() {
    on 2 "dmesg --clear; iptables -Z FORWARD" && reaches_web_by_name && responds 2 || return
    # ufw limits the rate of its log, so the packets that reach its chain are counted too.
    ! on 2 "dmesg | grep 'UFW BLOCK.*=mu-'" &&
        on 2 "iptables -nvxL FORWARD | grep -E '^ *0 +0 ufw-after-logging-forward'"
}

step_ufw() {
    run 2 "ufw allow 22,7377,8000/tcp && ufw --force enable"
    await "names in networks resolve" reaches_web_by_name
    await "ufw logs no packets of containers as blocked" is_not_blocked
}

step_doctor() {
    run 1 muster doctor
    run 2 muster doctor
    rejected 2 nftables 'mv /usr/sbin/nft /root; muster doctor; status=$?; mv /root/nft /usr/sbin; exit $status'
}

# check_signals SERVICE: a command signals and inspects its own child, and the task's first process.
check_signals() {
    run 1 "muster exec $1 sh -c 'sleep 30 & busybox readlink /proc/\$!/exe && kill \$! && kill -0 1'"
}

labels_of() { on 1 "muster exec $1 sh -c 'cat /proc/[0-9]*/attr/current 2>/dev/null; true'" | sort -u; }
capabilities_of() { on 1 "muster exec $1 sh -c 'cat /proc/[0-9]*/status 2>/dev/null; true'" | grep '^Cap' | cut -f2 | sort -u; }
# prints TEXT COMMAND...
prints() { diff <(echo "$1") <("${@:2}"); }

# check_profile HOST
check_profile() {
    local create="muster service create -q --constraint node.hostname==host$1 --init --stop-grace-period 1s"
    local label=muster-default service
    # Debian's runc enters a profile without CAP_MAC_OVERRIDE, so host1 stacks it.
    local -A labels_with_docker=([1]='muster-default//&unconfined' [2]=docker-default)
    ! has_docker "$1" || label=${labels_with_docker[$1]}
    run 1 "$create --name confined --cap-add SYS_ADMIN box:1 sleep 9999"
    run 1 "$create --name free --cap-add SYS_ADMIN --security-opt apparmor=unconfined box:1 sleep 9999"
    run 1 "$create --name unprivileged --user 65534 --cap-drop ALL --security-opt no-new-privileges --health-timeout 60s" \
        "--health-interval 10s --health-cmd 'busybox grep -x \"$label (enforce)\" /proc/self/attr/current' box:1 sleep 9999"
    # A health check is visible for a moment before it is confined, and before its program runs.
    for service in confined unprivileged; do
        await "every process of $service has the label $label" prints "$label (enforce)" labels_of $service
        check_signals $service
    done
    # The reapers make no execve, which would take a leftover capability away.
    await "no process keeps a capability" prints 0000000000000000 capabilities_of unprivileged
    run 1 "muster exec confined sh -c 'echo hello >/dev/stderr'"
    rejected 1 'ermission denied' 'muster exec confined busybox mount -t tmpfs none /data'
    run 1 muster exec free busybox mount -t tmpfs none /data
    # The host has a profile for a path that also exists in the containers.
    run "$1" "echo 'profile /tmp/cat { }' | apparmor_parser --replace"
    local copied="sh -c 'busybox cp /bin/busybox /tmp/cat && /tmp/cat /etc/hosts'"
    [[ $label == *unconfined ]] || run 1 "muster exec confined $copied"
    ! try 1 "muster exec free $copied" || fail "the host's profile has no effect"
    run 1 muster service rm confined free unprivileged
}

# The image's entry point calls gosu, and a checkpoint needs a signal from one process of the server to another.
check_postgres() {
    load_postgres 1
    run 1 "muster service create -q --name db --constraint node.hostname==host1 -e POSTGRES_USER=shop -e POSTGRES_DB=shop" \
        "-e POSTGRES_PASSWORD=shop shop/postgres:1.0.0"
    await "PostgreSQL makes a checkpoint" sql checkpoint
    run 1 muster service rm db
}

restart_daemon() {
    run "$1" 'systemctl daemon-reload && systemctl restart muster'
    await "the daemon responds" on "$1" muster service ls
}

# A daemon without CAP_MAC_OVERRIDE gets a stacked label. Its containers work, and doctor says so.
check_stacked_label() {
    local drop_in=/etc/systemd/system/muster.service.d/zz-stacked.conf
    run 1 "mkdir -p ${drop_in%/*} && printf '[Service]\nCapabilityBoundingSet=~CAP_MAC_OVERRIDE\n' >$drop_in"
    restart_daemon 1
    run 1 "muster service create -q --name stacked --constraint node.hostname==host1 --stop-grace-period 1s box:1 sleep 9999"
    expect "the label is stacked" 'muster-default//&unconfined' "$(labels_of stacked | cut -d' ' -f1)"
    check_signals stacked
    run 1 "muster doctor | grep 'AppArmor label muster-default//&unconfined'"
    run 1 "muster service rm stacked && rm $drop_in"
    restart_daemon 1
}

step_apparmor() {
    expect "host1 has the AppArmor setting of Ubuntu" 1 "$(on 1 sysctl -n kernel.apparmor_restrict_unprivileged_unconfined)"
    run 1 muster cluster update --allow-privileges security-opt
    check_profile 1
    check_profile 2
    run 1 muster cluster update --allow-privileges none
    check_postgres
    run 1 "muster doctor | grep 'get the AppArmor profile muster-default'"
    has_docker 1 || check_stacked_label
}

# since HOST SERVICE LINES: the log after its first LINES lines, up to the next start.
since() { log_of "$1" "$2" | tail -n "+$(($3 + 1))" | sed '/^start$/,$d'; }

step_reboot() {
    local host app_lines job_lines
    for host in 2 1; do
        await "app$host runs" has_started "$host" "app$host"
        await "job$host runs" has_started "$host" "job$host"
        app_lines=$(log_of "$host" "app$host" | wc -l)
        job_lines=$(log_of "$host" "job$host" | wc -l)
        start_load $((3 - host))
        say "host$host# systemctl reboot"
        vm reboot "$host"
        await "app$host runs again" has_started "$host" "app$host"
        await "job$host runs again" has_started "$host" "job$host"
        await_services
        stop_lossless_load "reboot of host$host"
        expect "app$host got its stop signal once, while names worked" $'main got INT\nweb: hello\nclean exit' \
            "$(since "$host" "app$host" "$app_lines")"
        expect "job$host got its stop signal once, while names worked" $'main got TERM\nweb: hello\nclean exit' \
            "$(since "$host" "job$host" "$job_lines")"
    done
}

has_log() { [ "$(log_of "$1" "$2")" = "$3" ]; }

step_power() {
    local log
    await "app1 runs" has_started 1 app1
    log=$(log_of 1 app1)
    run 1 "echo last | muster config create before-the-cut-$$ -"
    say "cutting the power of host1"
    vm cut 1
    vm up 1
    await "app1 runs again, with its data" has_log 1 app1 "$log"$'\nstart'
    await_services
    run 1 muster config rm "before-the-cut-$$"
}

step_routes() {
    local before
    before=$(containers 1; containers 2)
    run 1 muster cluster update --access-log true
    run 1 muster service update -q --route-add web.test:80 web
    on 2 ufw allow 80,443/tcp >/dev/null
    on 1 muster cert root >"$scratch/root.pem"
    url=https://web.test/
    await_services
    start_load 2
    run 1 systemctl restart muster
    install_package 2
    await_services
    stop_lossless_load "HTTPS through a restart and an upgrade"
    expect "the containers kept running" "$before" "$(containers 1; containers 2)"
    run 2 grep -m 1 web.test /var/lib/muster/agent/access.log
    start_load 1
    say "host2# systemctl reboot"
    vm reboot 2
    await_services
    stop_lossless_load "HTTPS through a reboot of host2"
    url=$published_url
    run 1 muster service update -q --route-rm web.test web
}

# With Docker Engine, the unit hides /tmp from the daemon and makes the project's directory read-only for it.
step_project() {
    local host directory shell files='/data/a /app.ini /unnamed/a'
    for host in 1 2; do
        # Only a path of the manager can be data in place. Nothing stays in /run, so host2 gets its file in a volume.
        directory=/root/site1
        [ $host = 1 ] || directory=/run/site2
        printf '%s\n' 'services:' '  web:' '    image: box:1' '    restart: always' "    ports: ['127.0.0.1:820$host:80']" \
            "    deploy: {placement: {constraints: [node.hostname==host$host]}, update_config: {monitor: 1s}}" \
            "    volumes: ['./conf:/conf:ro', './app.ini:/app.ini', /unnamed, '$([ $host = 2 ] || echo ./data:)/data']" \
            '    tmpfs: [/memory]' '    mem_limit: 32m' \
            '  side: {image: "box:1", init: true, command: sleep 9999, network_mode: "service:web"}' >"$scratch/compose.yml"
        on 1 "mkdir -p $directory/conf; echo 1 | tee $directory/{conf/a,app.ini}" >/dev/null
        vm ssh 1 "cat >$directory/compose.yml" <"$scratch/compose.yml"
        shell="muster exec site${host}_web sh -c"
        run 1 "cd $directory && muster up"
        run 1 "echo kept >kept && for file in $files; do muster cp kept site${host}_web:\$file || exit; done"
        run 1 "cd $directory && muster down && echo 2 >conf/a && muster up"
        expect "host$host has the new files and the old data" '2 kept kept kept' "$(on 1 "$shell 'cat /conf/a $files'" | xargs)"
        expect "cp reads a file" kept "$(on 1 "muster cp site${host}_web:/data/a copy$host >&2 && cat copy$host")"
        run 1 "truncate -s 16M half && muster cp half site${host}_web:/memory/a"
        rejected 1 'count as memory' muster cp half "site${host}_web:/memory/b"
        expect "port-forward reaches the task" hello "$(on 1 "muster port-forward site${host}_web 9000:80 &>/dev/null &" \
            'curl -s --retry 30 --retry-delay 1 --retry-connrefused http://127.0.0.1:9000/; kill $!')"
        await "the port is open on the loopback" on 2 curl -fs "http://127.0.0.1:820$host/"
        rejected 2 'connect' curl -sS "http://10.0.0.1:820$host/"
        run 1 "cd $directory && muster down"
    done
    expect "the data stayed in the project's directory" 'kept kept' "$(on 1 cat site1/data/a site1/app.ini | xargs)"
}

# sql STATEMENT
sql() { on 1 "muster exec db psql -h127.0.0.1 -Ushop -qAtc '$1'"; }
# check_rows WHAT: the database has every acknowledged row.
check_rows() {
    local acknowledged
    acknowledged=$(sort "$scratch/rows")
    expect "$1: all $(wc -l <<<"$acknowledged") acknowledged rows" '' "$(comm -23 - <(sql 'select * from orders' | sort) <<<"$acknowledged")"
}
# check_writer HOST: from inside its unit, the daemon sees a sandboxed service of another user that writes to the volume.
check_writer() {
    run "$1" 'for data in /var/lib/{docker/volumes/db/_data,muster/engine/volumes/db/files}; do [ ! -d $data ] ||' \
        'systemd-run --unit writer -p Type=exec -p DynamicUser=yes -p StandardOutput=append:$data/foreign.log sleep 1h; done'
    rejected 1 '(sleep), which this node does not manage' muster volume backup -q db
    run "$1" systemctl stop writer
}
load_postgres() { vm ssh "$1" muster image load - <"$repository/target/shop/postgres.tar"; }

step_volumes() {
    local host client
    both load_postgres
    mkdir -p "$scratch/s3/bucket"
    MINIO_ROOT_USER=muster MINIO_ROOT_PASSWORD=not-a-secret MINIO_UPDATE=off MINIO_CI_CD=on HOME=$scratch \
        ip netns exec "${VM_NET:-muster-vm}" timeout 1h minio server --quiet --address 10.0.0.254:9000 "$scratch/s3" >/dev/null 2>&1 &
    minio=$!
    run 1 "muster service create -q --name db -e POSTGRES_USER=shop -e POSTGRES_DB=shop -e POSTGRES_PASSWORD=shop --stop-grace-period 2m" \
        "--health-cmd 'pg_isready -h127.0.0.1' --health-start-period 9m --mount source=db,target=/var/lib/postgresql/data shop/postgres:1.0.0"
    run 1 "printf 'AWS_ACCESS_KEY_ID=muster\nAWS_SECRET_ACCESS_KEY=not-a-secret' | muster secret create s3 -"
    run 1 "muster backup-store add offsite s3+http://10.0.0.254:9000/bucket --credentials s3 >password"
    sql 'create table orders (id int)'
    touch "$scratch/writing"
    for ((row = 1; row < 2000; row++)); do
        [ -e "$scratch/writing" ] || break
        ! sql "insert into orders values ($row)" 2>/dev/null || echo "$row" >>"$scratch/rows"
        sleep 2
    done &
    client=$!
    for _ in 1 2; do
        run 1 muster volume backup -q db
        run 1 muster volume move -q db
        check_rows "a backup and a move"
    done
    rm "$scratch/writing"
    wait "$client"
    run 1 muster volume backup -q db
    for host in 1 2; do
        sql 'delete from orders'
        run 1 muster volume restore -q --node "host$host" db
        check_rows "a restore on host$host"
        check_writer "$host"
    done
    run 1 'muster service rm db && muster volume rm db'
    # The volumes of the other services get default backups in the store.
    run 1 'muster backup-store rm --accept fewer-backups offsite && muster secret rm s3'
}

# variant NAME SED_SCRIPT [BINARY]: the package with another control file, and with another binary or no files.
variant() {
    local tree=$scratch/$1
    dpkg-deb --raw-extract "$package" "$tree"
    sed -i "$2" "$tree/DEBIAN/control"
    if [ $# -gt 2 ]; then cp "$3" "$tree/usr/bin/muster"; else rm -r "${tree:?}/usr"; fi
    dpkg-deb -Zgzip -z1 --build "$tree" "$tree.deb" >/dev/null
    send 1 "$tree.deb" "$1.deb"
}

step_package() {
    local before1 before2
    before1=$(containers 1) before2=$(containers 2)
    unpack_released
    variant foreign 's/^Architecture: .*/Architecture: arm64/'
    variant older "s/^Version: .*/Version: $released_version/" "$scratch/released"

    start_load 2
    # dpkg treats the same version as an upgrade, and replaces every file.
    install_package 1
    install_package 2
    rejected 1 'does not match' dpkg -i foreign.deb
    rejected 2 'make room' 'fallocate -l $(($(df --output=avail /usr | tail -1) - 10240))K full; dpkg -i muster.deb; status=$?; rm full; exit $status'
    run 2 dpkg --purge muster
    run 2 test -e /var/lib/muster/member/node.json -a ! -e /usr/bin/muster
    install_package 2
    # The cluster has pinned volumes and only new nodes, so it has begun a log format that the released version lacks.
    rejected 1 'format.*install version' dpkg -i older.deb
    install_package 1
    await_services
    stop_lossless_load "upgrades, removal and rejected packages"
    expect "the containers kept running" "$before1 $before2" "$(containers 1) $(containers 2)"
}

# Swarm's ingress ports and virtual addresses need IPVS, and its rules must not outlast its services.
step_swarm() {
    local url=http://web.test:8100/ flags host
    # The default subnet of Swarm's ingress is that of the hosts.
    run 1 docker swarm init --advertise-addr 10.0.0.1 --dispatcher-heartbeat 60s --default-addr-pool 10.200.0.0/16
    run 2 docker swarm join --token "$(on 1 docker swarm join-token -q worker)" 10.0.0.1
    printf '%s\n' 'version: "3.8"' 'services: {site: {image: "box:1", ports: ["8100:80"]}}' >"$scratch/old.yml"
    send 1 "$scratch/old.yml" old.yml
    run 1 docker stack deploy --resolve-image never -c old.yml old
    for host in 1 2; do await "Swarm serves at host$host" responds $host; done
    run 1 muster import swarm
    for flags in '' --undo ''; do
        run 1 muster import switch --timeout 5m $flags old
        for host in 1 2; do await "the port is open at host$host" responds $host; done
    done
    run 1 muster stack deploy -c old.yml old
    grep -q 'old_site, which is unchanged' <<<"$output" || fail "the file that Swarm ran is a change"
    for host in 2 1; do run $host docker swarm leave --force; done
    for host in 1 2; do await "the port stays open at host$host" responds $host; done
    run 1 muster stack rm old
}

finish() {
    local status=$? host
    [ -z "${minio:-}" ] || kill "$minio" || true
    rm -rf -- "$scratch"
    if [ "$status" -ne 0 ]; then
        for host in 1 2; do
            echo "--- host$host"
            timeout 60 "$here/vm.sh" ssh "$host" journalctl -u muster -u muster-shutdown -n 30 --no-pager </dev/null || true
        done
    fi
    if [ "$keep" = yes ]; then say "the hosts still run; \`$here/vm.sh clean\` removes them"; else vm clean; fi
}

scratch=$(mktemp -d)
trap finish EXIT
trap 'exit 1' HUP INT TERM

if [ ! -e "${VM_DIR:-/var/tmp/muster-vm}/debian12/base.img" ]; then
    say "building the hosts' image"
    vm build
fi
if [ "$fresh" = yes ]; then
    vm clean
    vm client true
    say "booting two hosts"
    both boot
fi
make_image 1 box.tar
both send_files
for step in "${all_steps[@]}"; do
    is_chosen "$step" || continue
    say "== $step"
    [[ $step == install || $step == upgrade ]] || ensure_cluster
    "step_$step"
done
say "passed: ${steps[*]}"
