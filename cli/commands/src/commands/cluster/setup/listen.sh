# shellcheck shell=sh
# The arguments are a greeting and TCP ports. Sends the greeting to each client of these ports until standard input
# closes, which it also does when the connection breaks.
# Prints `listening` once all ports are open, or `unable` if this host cannot open them.
export LC_ALL=C
exec 2>/dev/null
# Limits the life of a listener whose connection is lost without notice.
seconds_max=600
greeting=$1
shift
listeners=
# shellcheck disable=SC2086
trap 'kill $listeners; wait' EXIT
trap 'exit 1' HUP PIPE TERM

is_open() {
    grep -Eq ":$(printf %04X "$1") 0+:0000 0A" /proc/net/tcp /proc/net/tcp6
}

result=listening
for port; do
    if is_open "$port"; then
        result=unable
        continue
    fi
    # The client closes first, so no connection of this port remains in TIME_WAIT.
    # shellcheck disable=SC2016
    timeout $seconds_max systemd-socket-activate --accept --inetd --listen "$port" \
        /bin/sh -c 'echo "$0"; read -r _' "$greeting" </dev/null >/dev/null &
    listeners="$listeners $!"
    while ! is_open "$port" && kill -0 $!; do sleep 0.1; done
    is_open "$port" || result=unable
done
echo $result
cat >/dev/null
