#!/bin/sh
# A stand-in for `muster`. Keeps one file for each service, with one line for each update.
#
# FAULT=forget empties the files when the daemon starts again. FAULT=panic logs a panic and continues.
# FAULT=exit exits when the daemon starts again. FAULT=signal sends SIGTERM to the run when a client writes,
# and lets that command hang.
set -eu
if [ "$1" = daemon ]; then
    while [ $# -gt 0 ]; do
        case $1 in --socket) socket=$2 ;; --data-dir) data=$2 ;; esac
        shift
    done
    if [ -d "$data" ] && [ "${FAULT:-}" = forget ]; then
        for service in "$data"/w*; do [ ! -e "$service" ] || : >"$service"; done
    fi
    if [ "${FAULT:-}" = panic ]; then
        echo "thread 'leader' panicked at manager/src/leader.rs:1:1:" >&2
    fi
    if [ -d "$data" ] && [ "${FAULT:-}" = exit ]; then
        echo "the log is damaged" >&2
        exit 3
    fi
    mkdir -p "$data"
    echo $$ >"$socket.pid"
    exec sleep 600
fi
socket=${2#unix://}
data=${socket%/*}/data
if ! kill -0 "$(cat "$socket.pid" 2>/dev/null)" 2>/dev/null; then
    echo "cannot reach the muster daemon" >&2
    exit 1
fi
shift 2
for name in "$@"; do :; done
case "$1 ${2:-}" in
    'init ') ;;
    'service create')
        if [ "${FAULT:-}" = signal ]; then
            kill -TERM $PPID
            exec sleep 600
        fi
        name=$(echo "$*" | sed 's/.*--name \([^ ]*\).*/\1/')
        (set -C; : >"$data/$name") 2>/dev/null || { echo "a service named $name exists already" >&2; exit 1; } ;;
    'service update')
        [ -e "$data/$name" ] || { echo "no service $name" >&2; exit 1; }
        echo "$5" >>"$data/$name" ;;
    'service rm')
        rm "$data/$name" 2>/dev/null || { echo "no service $name" >&2; exit 1; } ;;
    'service ls')
        for service in "$data"/w*; do
            [ ! -e "$service" ] || echo "{\"Name\":\"${service##*/}\",\"Replicas\":\"1/1\"}"
        done ;;
    'service inspect')
        shift 4
        for name in "$@"; do
            env=$(sed 's/.*/"&"/' "$data/$name" | paste -sd, -)
            echo "[{\"Spec\":{\"Name\":\"$name\",\"TaskTemplate\":{\"ContainerSpec\":{\"Env\":[$env]}}}}]"
        done ;;
    *)
        echo "unknown command $*" >&2
        exit 2 ;;
esac
