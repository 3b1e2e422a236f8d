# shellcheck shell=bash disable=SC2154,SC2034
# What run.sh and cluster.sh share: commands on the hosts, waits, a load of requests, and the image and packages.
# Both set `here`, `repository`, `released` and the directory `scratch`.

say() { printf '%3d:%02d  %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }
fail() { say "FAILED: $*" >&2; exit 1; }

# Commands on the hosts

vm() { "$here/vm.sh" "$@"; }
on() { vm ssh "$1" "${@:2}" </dev/null; }
# send HOST FILE NAME: copies a file to /root, which outlives a reboot.
send() { vm ssh "$1" "cat >/root/$3" <"$2"; }

# try HOST COMMAND: shows the command and its output, which stays in $output.
try() {
    local status=0
    say "host$1# ${*:2}"
    output=$(on "$@" 2>&1) || status=$?
    [ -z "$output" ] || printf '        %s\n' "${output//$'\n'/$'\n        '}"
    return "$status"
}
run() { try "$@" || fail "the command exited with $?"; }

# rejected HOST PATTERN COMMAND
rejected() {
    ! try "$1" "${@:3}" || fail "the command succeeded"
    grep -q -- "$2" <<<"$output" || fail "the output lacks \"$2\""
}

# await WHAT COMMAND...
await() {
    local deadline=$((SECONDS + ${VM_WAIT:-600}))
    until "${@:2}" >"$scratch/last" 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting until $1: $(cat "$scratch/last")"
        sleep 3
    done
    say "ok: $1"
}

# expect WHAT EXPECTED ACTUAL
expect() {
    [ "$2" = "$3" ] || fail "$1: expected"$'\n'"$2"$'\n'"but got"$'\n'"$3"
    say "ok: $1"
}

# Requests

published_url=http://web.test:8000/
url=$published_url
responds() {
    local options=(-sS --noproxy '*' --max-time 60 --connect-to "::10.0.0.$1:")
    [[ $url == http:* ]] || options+=(--cacert "$scratch/root.pem")
    [ "$(vm client curl "${options[@]}" "$url" 2>&1 | tee "$scratch/response$1")" = hello ]
}

# start_load HOST...: requests to `url` at these hosts in turn, one after another, until stop_load.
start_load() {
    local hosts=("$@") host
    : >"$scratch/requests"
    touch "$scratch/loading"
    (
        for ((request = 0; request < 20000; request++)); do
            [ -e "$scratch/loading" ] || break
            host=${hosts[request % $#]}
            if responds "$host"; then echo ok; else say "request failed: $(cat "$scratch/response$host")"; fi >>"$scratch/requests"
            sleep 0.5
        done
    ) &
    load=$!
    await "requests to host$1 succeed" grep -q '^ok' "$scratch/requests"
}

# stop_load WHAT: sets `failed`.
stop_load() {
    rm "$scratch/loading"
    wait "$load"
    failed=$(grep -vc '^ok' "$scratch/requests" || true)
    grep -v -m 10 '^ok' "$scratch/requests" || true
    say "$1: $(wc -l <"$scratch/requests") requests, $failed failed"
}
stop_lossless_load() {
    stop_load "$1"
    [ "$failed" -eq 0 ] || fail "requests were lost"
}

# Files for the hosts

# make_image HOST FILE: an image of the host's busybox with the scripts in image/, in the format of `docker save`.
make_image() {
    local tree=$scratch/image/tree digest tool architecture
    architecture=$(on "$1" dpkg --print-architecture)
    rm -rf "$tree"
    mkdir -p "$tree"/{bin,etc,tmp,data}
    on "$1" cat /bin/busybox >"$tree/bin/busybox"
    for tool in sh cat httpd sleep sync tail timeout wget; do ln -s busybox "$tree/bin/$tool"; done
    cp "$here"/image/* "$tree/bin"
    chmod 0755 "$tree"/bin/{busybox,serve,signals}
    tar -C "$tree" --sort=name --mtime=@0 -cf "$scratch/image/layer.tar" .
    digest=$(sha256sum <"$scratch/image/layer.tar")
    printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":["/bin/serve"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$architecture" "${digest%% *}" >"$scratch/image/config.json"
    echo '[{"Config":"config.json","RepoTags":["box:1"],"Layers":["layer.tar"]}]' >"$scratch/image/manifest.json"
    tar -C "$scratch/image" -cf "$scratch/$2" manifest.json config.json layer.tar
}

# Sets `released_version`.
unpack_released() {
    [ -e "$scratch/released" ] || xz -dcf -- "$released" >"$scratch/released"
    chmod 0755 "$scratch/released"
    released_version=$("$scratch/released" --version | cut -d' ' -f2)
    [ "$released_version" = 0.3.0 ] || fail "$released is not version 0.3.0; name the binary of that release"
}

# Packages the released version into `scratch`, with the units and scripts of its own commit. Sets `released_version`.
package_released() {
    unpack_released
    git -C "$repository" archive --prefix=source/ e84df643 deploy docs LICENSE README.md | tar -x -C "$scratch"
    DPKG_DEB_COMPRESSOR_LEVEL=1 "$scratch/source/deploy/package.sh" --binary "$scratch/released" --out "$scratch"
}
