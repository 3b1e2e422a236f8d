#!/usr/bin/env bash
# Records a sample of three managers with released binaries. See README.md in this directory.
#
#     tests/released/record.sh MUSTER_0_2 MUSTER_0_3 three-of-0.3|upgraded-with-data|upgraded-without-data
#
# Needs root, busybox-static, iproute2, nftables, util-linux and xz-utils. The four hosts are namespaces on a bridge
# that has no route out. All of them are inside one PID namespace, so every process exits with the script.
set -euo pipefail
export LC_ALL=C

# Maximum time for a whole recording, and for one command or condition, in seconds.
RECORDING_TIMEOUT=540
STEP_TIMEOUT=90

fail() {
    echo "$*" >&2
    exit 1
}

# Hosts

address() { echo "192.0.2.1$1"; }

# Runs a command on a host. Its own files are in /srv, and the files that all hosts share are in /mnt.
on() { # HOST COMMAND...
    timeout --foreground -s KILL $STEP_TIMEOUT nsenter -t "$(<"$work/host$1.init")" -n -m -u -p --wdns=/mnt \
        env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/srv "${@:2}"
}

# Runs the command line of the version that host 1 has.
muster() {
    echo "muster ${*:1:12}" >&2
    on 1 /srv/muster "$@"
}

eventually() { # COMMAND...
    local deadline=$((SECONDS + STEP_TIMEOUT))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "timed out: $*"
        sleep 0.5
    done
}

# The first process of a host.
# shellcheck disable=SC2016
BOOT='
set -e
work=$1 name=$2
mount -t sysfs sysfs "$work/sys"
mount --rbind /sys/fs/cgroup "$work/sys/fs/cgroup"
mount --move "$work/sys" /sys
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$work/$name/etc,workdir=$work/$name/etc-work" /etc
rm -rf /etc/resolv.conf /etc/hosts /etc/docker /etc/machine-id
echo "nameserver 192.0.2.1" >/etc/resolv.conf
echo "127.0.0.1 localhost $name" >/etc/hosts
mount --bind "$work/$name" /srv
mount --bind "$work/shared" /mnt
mount --make-rshared /
echo "$name" >/proc/sys/kernel/hostname
touch /srv/booted
sleep infinity & wait'

boot() { # HOST
    mkdir -p "$work/host$1"/{etc,etc-work,site,uploads}
    unshare --net --uts --pid --kill-child --mount-proc bash -c "$BOOT" boot "$work" "host$1" &
    local parent=$!
    eventually test -e "$work/host$1/booted"
    pgrep -P $parent >"$work/host$1.init"
    ip link add "port$1" up master switch type veth peer name eth0 netns "$(<"$work/host$1.init")"
    on "$1" ip link set lo up
    on "$1" ip address add "$(address "$1")/24" dev eth0
    on "$1" ip link set eth0 up
    on "$1" ip route add default via 192.0.2.1
}

start_daemon() { # HOST VERSION
    ln -sf "/mnt/muster-$2" "$work/host$1/muster"
    # shellcheck disable=SC2016
    on "$1" setsid -f sh -c 'echo $$ >/srv/pid; exec "$@" >>/srv/log 2>&1' daemon \
        /srv/muster daemon --engine embedded --data-dir /srv/data
    eventually on "$1" /srv/muster info
}

stop_daemon() { # HOST
    local pid
    pid=$(<"$work/host$1/pid")
    on "$1" kill "$pid"
    eventually on "$1" test ! -e "/proc/$pid/exe"
}

join() { # HOST ROLE
    on "$1" /srv/muster join --advertise-addr "$(address "$1")" --token "$(muster join-token -q "$2")" \
        "$(address 1):7377"
}

has_nodes() { # COUNT PATTERN
    [ "$(muster node ls --format '{{.Status}} {{.ManagerStatus}}' | grep -cE "$2")" = "$1" ]
}

wait_for_cluster() {
    eventually has_nodes 4 '^Ready'
    eventually has_nodes 3 'Leader|Reachable'
}

# Makes an image of busybox, whose default command serves HTTP.
make_image() {
    local dir=$work/image architecture=amd64
    [ "$(uname -m)" != aarch64 ] || architecture=arm64
    mkdir -p "$dir"/root/{bin,etc,tmp}
    cp "$(command -v busybox)" "$dir/root/bin"
    for tool in sh sleep true false echo cat date httpd; do ln -s busybox "$dir/root/bin/$tool"; done
    tar -C "$dir/root" -cf "$dir/layer.tar" .
    cat >"$dir/config.json" <<END
{"architecture": "$architecture", "os": "linux",
 "config": {"Env": ["PATH=/bin"], "Cmd": ["httpd", "-f"], "StopSignal": "SIGKILL"},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$dir/layer.tar" | cut -d' ' -f1)"]}}
END
    echo '[{"Config": "config.json", "RepoTags": ["tools:1"], "Layers": ["layer.tar"]}]' >"$dir/manifest.json"
    tar -C "$dir" -cf "$work/shared/tools.tar" manifest.json config.json layer.tar
}

# Starts three managers and the worker host4.
start_cluster() { # VERSION
    ip link add switch up type bridge
    ip address add 192.0.2.1/24 dev switch
    echo 0 >/proc/sys/net/ipv4/ip_forward
    for host in 1 2 3 4; do
        boot $host
        start_daemon $host "$1"
    done
    muster init --advertise-addr "$(address 1)" >/dev/null
    join 2 manager
    join 3 manager
    join 4 worker
    wait_for_cluster
    make_image
    muster image push --archive tools.tar tools:1
}

upgrade() { # HOST...
    for host; do
        stop_daemon "$host"
        start_daemon "$host" 0.3
        wait_for_cluster
    done
}

# Changes. ROUND tells apart the objects of several calls.

write_file() { echo "$2" >"$work/shared/$1"; }

change_services() { # ROUND
    write_file password "first-$1"
    muster secret create "password$1" password
    muster config create "settings$1" password
    muster network create "app$1"
    muster service create -q --name "api$1" --replicas 2 --network "app$1" --secret "password$1" \
        --config "settings$1" -p "800$1:80" --route "api$1.test:80" --update-monitor 1s --rollback-monitor 1s \
        --before-update true tools:1
    write_file password "second-$1"
    muster secret update -q "password$1" password
    muster service update -q --env-add A=1 "api$1"
    muster service rollback -q "api$1"
    if muster service update -q --before-update false --env-add A=2 "api$1"; then fail "the hook did not fail"; fi
    muster service scale -q "api$1=1"
    muster service create -q --name "once$1" --mode replicated-job --replicas 2 tools:1 true
    muster service create -q --name "report$1" --schedule '30 2 * * *' tools:1 echo finished
    muster job start "report$1"
    muster service create -q --name "failing$1" --schedule @daily --restart-condition none tools:1 false
    if muster job start "failing$1"; then fail "the job did not fail"; fi
    muster job pause "failing$1"
    muster service rm "once$1"
}

# Deploys two revisions of a stack and returns to the first. Further lines of the Compose file are on standard input.
change_stack() { # NAME
    local more
    more=$(cat)
    for release in 1 2; do
        write_file password "release-$release"
        write_file compose.yml "
secrets: {password: {file: ./password}}
services:
  web:
    image: tools:1
    environment: {RELEASE: '$release'}
    secrets: [password]
    deploy: {update_config: {monitor: 1s}}
    x-muster: {routes: ['$1.test:80'], before_update: {command: ['true']}}
$more"
        muster stack deploy -q -c compose.yml "$1"
    done
    muster stack rollback -q "$1"
}

change_settings() { # ROUND
    muster cluster update --heartbeat "$(($1 + 1))s" --lease "$(($1 * 5 + 15))s" --task-history-limit "$(($1 + 1))"
    muster token create "ci$1" --role deployer --stack shop >/dev/null
    muster token create "support$1" --role viewer >/dev/null
    muster token rm "support$1"
    muster stack allow shop --port "900$1"
}

# Drains and removes host4, which then joins again, and is promoted and demoted.
change_nodes() { # ROUND
    muster node update --label-add "round=$1" host2
    muster node update --availability drain --wait host4
    muster node rm --force host4
    on 4 /srv/muster leave --force
    join 4 worker
    wait_for_cluster
    muster node promote host4
    eventually has_nodes 4 'Leader|Reachable'
    muster node demote host4
    wait_for_cluster
}

add_store() {
    write_file store-password throw-away-password
    muster backup-store add offsite /mnt/store --password-file store-password
}

WRITER='date >>/data/rows; exec sleep 100000'

change_volumes() { # ROUND
    muster volume create --node host2 "db$1"
    muster service create -q --name "db$1" --mount "source=db$1,target=/data" --stop-grace-period 1s \
        --label "muster.backup.db$1.store=offsite" --label "muster.backup.db$1.schedule=@daily" tools:1 sh -c "$WRITER"
    muster service create -q --name "files$1" --constraint node.hostname==host3 \
        --mount type=bind,source=/srv/uploads,target=/data --mount type=bind,source=/srv/site,target=/site,readonly \
        tools:1 sh -c "$WRITER"
    muster service create -q --name "members$1" --replicas 2 --constraint node.role==manager \
        --mount "source=member$1-{{.Task.Slot}},target=/data" tools:1 sh -c "$WRITER"
    muster volume backup -q --check "db$1"
    muster volume move -q --to host3 "db$1"
    muster service update -q --label-add "muster.backup.db$1.keep=daily=7" "db$1"
    muster volume backup -q --method stop "db$1"
    muster volume restore -q --node host1 "db$1"
    muster volume restore -q --as "copy$1" "db$1"
    muster volume rm "copy$1"
    muster backup-store backup offsite
    # The drain in change_nodes moves this volume again.
    muster volume move -q --to host4 "db$1"
    change_stack "shop$1" <<END
  db:
    image: tools:1
    command: [sh, -c, '$WRITER']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==manager]}}
volumes:
  data: {x-muster: {backup: {store: offsite, schedule: '0 3 * * *', keep: {daily: 7}}}}
END
}

has_snapshots() {
    for host in 1 2 3; do compgen -G "$work/host$host/data/manager/snapshots/*.snapshot" || return 1; done
}

# A manager takes a snapshot after 16 MiB of log. Large specs that compress well get there quickly.
provoke_snapshot() {
    local padding
    padding=$(head -c 120000 /dev/zero | tr '\0' x)
    write_file padding.env "A=$padding"$'\n'"B=$padding"
    muster service create -d --name padding --replicas 0 --env-file padding.env tools:1
    for count in $(seq 80); do
        ! has_snapshots >/dev/null || break
        muster service update -d --label-add "count=$count" padding >/dev/null 2>&1
    done
    eventually has_snapshots
    muster service rm padding
}

# Results

# Succeeds, and adds a line to the file of digests, if all managers report the same index and digest.
note_digest() {
    local reports
    reports=$(for host in 1 2 3; do
        on $host /srv/muster info --state-digest --format '{{.State.AppliedIndex}} {{.State.Digest}}' || echo "$host"
    done | sort -u)
    [[ $reports =~ ^[0-9]+\ [0-9a-f]{64}$ ]] && echo "$reports" >>"$work/digests.txt"
}

record() {
    case $sample in
    three-of-0.3)
        start_cluster 0.3
        add_store
        change_services 1
        change_volumes 1
        change_settings 1
        eventually note_digest
        provoke_snapshot
        change_nodes 1
        change_services 2
        change_volumes 2
        muster volume update --backup-schedule @daily --backup-keep daily=3 member2-1
        muster volume verify -q --command 'cat /data/rows' db2
        muster stack rm shop1
        ;;
    upgraded-with-data)
        start_cluster 0.2
        add_store
        change_services 1
        change_volumes 1
        provoke_snapshot
        change_settings 1
        change_nodes 1
        change_services 2
        change_volumes 2
        upgrade 3
        eventually note_digest
        upgrade 2 4 1
        change_settings 2
        change_services 3
        change_volumes 3
        change_nodes 2
        muster volume backup -q db1
        muster volume restore -q --node host2 db1
        muster job start report1
        muster stack rollback -q shop1
        ;;
    upgraded-without-data)
        start_cluster 0.2
        change_services 1
        change_stack shop </dev/null
        change_settings 1
        change_nodes 1
        upgrade 3
        eventually note_digest
        upgrade 2 4 1
        # A change of a stack, or of a service with a schedule or `before_update`, would adopt format 16.
        muster service create -q --name plain --replicas 3 --network app1 --secret password1 tools:1
        muster job start report1
        muster node update --label-add round=2 host3
        ;;
    *) fail "there is no sample $sample" ;;
    esac
    sleep 5
    eventually note_digest
}

clean_up() {
    # Cgroups outlive the namespaces.
    for container in "$work"/host?/data/engine/containers/*; do
        find /sys/fs/cgroup/{,*/}muster/"${container##*/}" -depth -type d -delete 2>/dev/null || true
    done
    rm -rf --one-file-system "$work"
}

if [ "${1:-}" = --inside ]; then
    work=$2
    sample=$3
    record
    exit
fi

[ $# = 3 ] || fail "usage: $0 MUSTER_0_2 MUSTER_0_3 three-of-0.3|upgraded-with-data|upgraded-without-data"
target=$(dirname "$0")/$3
work=$(mktemp -d)
trap clean_up EXIT
mkdir -p "$work"/{shared/store,sys}
install "$1" "$work/shared/muster-0.2"
install "$2" "$work/shared/muster-0.3"
if ! timeout -s KILL $RECORDING_TIMEOUT \
    unshare --net --pid --kill-child --mount-proc bash "$0" --inside "$work" "$3"; then
    tail -n 10 "$work"/host?/log >&2
    fail "the recording failed"
fi
mkdir -p "$target"
cp "$work/digests.txt" "$target"
(cd "$work" && tar --owner=0 --group=0 --numeric-owner -c host[123]/data/manager/{STORE,watermark,log,snapshots}) |
    xz --lzma2=dict=32MiB >"$target/stores.tar.xz"
