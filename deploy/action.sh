#!/bin/bash
# The step of action.yml: downloads the client, verifies its checksum, and runs `muster up` or shows its plan.
#
# All inputs arrive as variables. A pull request controls what the client and the builder print, so that output is never
# interpreted: the runner's workflow commands are off meanwhile, and the job summary has it as a code block.
set -euo pipefail

# GitHub rejects a summary above 1 MiB. The indentation makes an empty line five times as long.
summary_bytes_max=200000
# An entry of the build cache that no build has written for this long belongs to an image that is gone.
cache_days_max=7

# The message must not contain an input that has not been validated. A misplaced token could be in any of them.
fail() {
    printf '::error::%s\n' "$*"
    exit 1
}

check_inputs() {
    [ -n "${MUSTER_TOKEN:-}" ] ||
        fail "the input token is empty; pass a secret, and skip this job for forks and Dependabot, which get no secrets"
    [[ ${MUSTER_HOST:-} == https://* ]] || fail "the input host is not an https:// address; write https://HOST:PORT"
    [[ ${INPUT_PROJECT:-} =~ ^[A-Za-z0-9][A-Za-z0-9_.-]*$ ]] ||
        fail "the input project is not the name of a stack; write the name that \`muster stack ls\` shows"
    [ -d "${INPUT_DIRECTORY:-.}" ] ||
        fail "the input directory names no directory; write a path in the repository, and run actions/checkout first"
    [[ ${INPUT_BUILD_CACHE:-true} =~ ^(true|false)$ ]] || fail "the input build-cache is invalid; write true or false"
}

# Sets `dry_run`. An event such as a comment can come from anybody, so only those of the repository's writers deploy.
choose_mode() {
    case ${INPUT_DRY_RUN:-auto} in
        true | false) dry_run=$INPUT_DRY_RUN ;;
        auto)
            case $GITHUB_EVENT_NAME in
                pull_request | pull_request_target | merge_group) dry_run=true ;;
                push | release | schedule | workflow_dispatch) dry_run=false ;;
                *) fail "the event $GITHUB_EVENT_NAME has no default; set the input dry-run to true or false" ;;
            esac ;;
        *) fail "the input dry-run is invalid; write true, false or auto" ;;
    esac
}

# Sets `archive` and `release_url`.
locate_client() {
    local version=${INPUT_VERSION:-}
    [ -n "$version" ] || version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$GITHUB_ACTION_PATH/../Cargo.toml")
    version=${version#v}
    [[ $version =~ ^[0-9]+\.[0-9]+\.[0-9][0-9A-Za-z.-]*$ ]] || fail "the input version is invalid; write one such as 0.4.0"

    local platform
    case $(uname -sm) in
        "Linux x86_64") platform=linux-amd64 ;;
        "Linux aarch64") platform=linux-arm64 ;;
        *) fail "the Action does not run on $(uname -sm); use a Linux runner for x86-64 or arm64" ;;
    esac
    archive=muster-client-$version-$platform.tar.gz

    release_url=${INPUT_RELEASE_URL:-}
    if [ -z "$release_url" ]; then
        [ -n "${ACTION_REPOSITORY:-}" ] || fail "a local copy of the Action has no release; set the input release-url"
        release_url=$GITHUB_SERVER_URL/$ACTION_REPOSITORY/releases/download/v$version
    fi
    [[ $release_url =~ ^(https|file)://[^[:space:]]+$ ]] ||
        fail "the input release-url is invalid; write an https:// or file:// address"
}

download() { # NAME
    curl --fail --silent --show-error --location --globoff --proto-redir =https --retry 3 --max-time 300 \
        --output "$work/$1" --url "${release_url%/}/$1" ||
        fail "cannot download $1; check that the release is published, and the inputs version and release-url"
}

install_client() {
    local expected=${INPUT_SHA256:-}
    if [ -z "$expected" ]; then
        download SHA256SUMS
        expected=$(awk -v name="$archive" '$2 == name { print $1 }' "$work/SHA256SUMS")
        [ -n "$expected" ] || fail "the release has no $archive; set the input version to 0.4.0 or newer"
    fi
    echo "downloading $archive"
    download "$archive"
    local actual
    actual=$(sha256sum <"$work/$archive")
    [ "${actual%% *}" = "${expected,,}" ] ||
        fail "nothing was changed: $archive has the wrong checksum; repeat the job, and check the inputs sha256 and release-url"
    tar -xzf "$work/$archive" -C "$work" muster
}

# Sets MUSTER_BUILD_CACHE to the directory that action.yml restores and saves. Only Docker's buildx can use it.
prepare_cache() {
    [ "${INPUT_BUILD_CACHE:-true}" = true ] || return 0
    local storage
    if [ "${MUSTER_BUILDER:-docker}" != docker ] || ! docker buildx version &>/dev/null ||
        ! storage=$(docker info --format '{{.DriverStatus}}' 2>/dev/null); then
        echo "this job does not build with Docker's buildx, so the Action keeps no build cache"
        return 0
    fi
    export MUSTER_BUILD_CACHE=$RUNNER_TEMP/muster-build-cache/$INPUT_PROJECT
    # Docker's default builder exports a cache only with the containerd image store.
    if [ -z "${BUILDX_BUILDER:-}" ] && [[ $storage != *io.containerd.snapshotter* ]]; then
        own_builder=$(docker buildx create --driver docker-container) ||
            fail "cannot create a builder; set the variable BUILDX_BUILDER, or set the input build-cache to false"
        export BUILDX_BUILDER=$own_builder
    fi
}

# Sets `status`. Standard output has the plan or the addresses, and standard error has the progress and the warnings.
run_client() {
    local arguments=(up "--project-name=$INPUT_PROJECT")
    [ "$dry_run" = false ] || arguments+=(--dry-run)
    local line
    while read -r line; do
        [ -z "$line" ] || arguments+=("$line")
    done <<<"${INPUT_ARGS:-}"

    local resume
    resume=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
    echo "::stop-commands::$resume"
    status=0
    # The runner reads its two streams in no fixed order, so all output goes to the one that has the commands.
    {
        (CDPATH='' cd -- "${INPUT_DIRECTORY:-.}" && exec "$work/muster" "${arguments[@]}" </dev/null) |
            tee "$work/output" || status=$?
    } 2>&1
    printf '\n::%s::\n' "$resume"
}

write_summary() {
    local title="Deployment of"
    [ "$dry_run" = false ] || title="Plan for"
    printf "### %s \`%s\`\n\n" "$title" "$INPUT_PROJECT"
    # No text can end an indented code block. Markdown also takes a carriage return for the end of a line.
    head -c "$summary_bytes_max" "$work/output" | tr '\r' '\n' | sed 's/^/    /'
    printf '\n\n'
    [ "$(wc -c <"$work/output")" -le "$summary_bytes_max" ] || printf 'The log of this step has the rest.\n\n'
    if [ "$status" -eq 0 ]; then
        echo "The command has succeeded. The log of this step has its warnings."
    else
        echo "**The command has failed.** The log of this step has the reason."
    fi
}

# The saved cache must be that of the deployed images, so neither a plan nor a failure replaces it.
offer_cache() {
    if [ "$dry_run" = false ] && [ -d "${MUSTER_BUILD_CACHE:-}" ]; then
        find "$MUSTER_BUILD_CACHE" -mindepth 1 -maxdepth 1 -mtime "+$cache_days_max" -exec rm -rf -- {} +
        echo save-cache=true >>"$GITHUB_OUTPUT"
    fi
}

clean_up() {
    [ -z "$own_builder" ] || docker buildx rm "$own_builder" >/dev/null || true
    rm -rf -- "$work"
}

check_inputs
choose_mode
locate_client
own_builder=
work=$(mktemp -d "$RUNNER_TEMP/muster.XXXXXX")
trap clean_up EXIT
install_client
prepare_cache
run_client
write_summary >>"$GITHUB_STEP_SUMMARY"
[ "$status" -eq 0 ] || fail "\`muster up\` has failed; its output above has the reason and the next step"
offer_cache
