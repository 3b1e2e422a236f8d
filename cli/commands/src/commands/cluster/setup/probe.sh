# shellcheck shell=sh
# The arguments are triples of HOST PORT GREETING. Connects to each, and expects the greeting unless it is empty. Prints
# `HOST PORT refused` or `HOST PORT unreachable` for each that fails. Without bash, the join finds a closed path.
export LC_ALL=C
command -v bash >/dev/null && command -v timeout >/dev/null || exit 0

# shellcheck disable=SC2016
connect='exec 3<>"/dev/tcp/$0/$1" && { [ -z "$2" ] || { read -r line <&3 && [ "$line" = "$2" ]; }; }'

probe() {
    reason=$(timeout 15 bash -c "$connect" "$1" "$2" "$3" 2>&1) && return 0
    case $reason in
        *"Connection refused"*) echo "$1 $2 refused" ;;
        *) echo "$1 $2 unreachable" ;;
    esac
}

while [ $# -ge 3 ]; do
    probe "$1" "$2" "$3" &
    shift 3
done
wait
