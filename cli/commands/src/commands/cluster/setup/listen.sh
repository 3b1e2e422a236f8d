# shellcheck shell=sh
# Listens at the TCP ports in the arguments until standard input closes, which it also does when the connection breaks.
# Prints `listening` once all ports are open, or `unable` if this host cannot open them.
export LC_ALL=C
exec 2>/dev/null
# Limits the life of a listener whose connection is lost without notice.
seconds_max=600
listeners=
# shellcheck disable=SC2086
trap 'kill $listeners; wait' EXIT
trap 'exit 1' HUP PIPE TERM

is_open() {
    grep -Eq ":$(printf %04X "$1") 0+:0000 0A" /proc/net/tcp /proc/net/tcp6
}

result=listening
for port; do
    # `sleep` inherits the socket. The kernel completes connections although nothing accepts them.
    timeout $seconds_max systemd-socket-activate --listen "$port" sleep $seconds_max </dev/null >/dev/null &
    listeners="$listeners $!"
    while ! is_open "$port" && kill -0 $!; do sleep 0.1; done
    is_open "$port" || result=unable
done
echo $result
cat >/dev/null
