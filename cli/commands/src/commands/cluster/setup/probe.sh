# shellcheck shell=sh
# Connects to each pair of HOST PORT in the arguments. Prints `HOST PORT refused` or `HOST PORT unreachable` for each
# that fails. Without bash, the join finds a closed path.
export LC_ALL=C
command -v bash >/dev/null && command -v timeout >/dev/null || exit 0

probe() {
    # shellcheck disable=SC2016
    reason=$(timeout 10 bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) && return 0
    case $reason in
        *"Connection refused"*) echo "$1 $2 refused" ;;
        *) echo "$1 $2 unreachable" ;;
    esac
}

while [ $# -ge 2 ]; do
    probe "$1" "$2" &
    shift 2
done
wait
