# shellcheck shell=bash
# The parts of `bench delivery`. The environment comes from tests/src/laptop.rs.
export MUSTER_HOST=$SOCKET0 DOCKER_HOST=${DOCKER0:-}

now() { date +%s%3N; }
ratio() { awk "BEGIN { printf \"%.2f\", $1 / $2 }"; }
await() {
    local end=$((SECONDS + 300))
    until eval "$1" &>said; do
        [ $SECONDS -lt $end ] || { echo "waited in vain: $1: $(<said)"; exit 1; }
        sleep 0.2
    done
}
on() {
    local socket=DOCKER$1
    docker -H "${!socket}" "${@:2}"
}
swarm() {
    docker swarm init --advertise-addr "$HOST0" --dispatcher-heartbeat 20s
    for ((host = 1; host < NODES; host++)); do on $host swarm join --token "$(docker swarm join-token -q worker)" "$HOST0"; done
} >/dev/null

# build NAME: an image of 200 MB that no other host has.
build() {
    [ -n "${2:-}" ] || head -c 199000000 /dev/urandom >app/large
    head -c 1000000 /dev/urandom >app/small
    docker build -q -t "$1" app &>said
    sync
}

# pull NAME: on the hosts that did not build it, all at once. The engines of test hosts run with
# DOCKER_SERVICE_PREFER_OFFLINE_IMAGE, with which a task of Swarm never pulls, even if its image is missing.
pull() {
    local pulls=()
    for ((host = 1; host < NODES; host++)); do
        on $host pull -q "$1" >/dev/null &
        pulls+=($!)
    done
    for pid in "${pulls[@]}"; do wait "$pid"; done
}

images() {
    trap '[ $? = 0 ] || cat said >&2' EXIT
    swarm
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $HOME/registry}}, http: {addr: '$LAPTOP:5000'}}" >registry.yml
    docker-registry serve registry.yml &>registry.log &
    await "curl -fsm 5 http://$LAPTOP:5000/v2/"
    mkdir app && cp root.tar app
    printf '%s\n' 'FROM scratch' 'ADD root.tar /' 'COPY large /' 'COPY small /' 'CMD ["/bin/serve"]' >app/Dockerfile
    for round in 1 2 3; do
        build "$LAPTOP:5000/app:$round"
        began=$(now)
        docker push -q "$LAPTOP:5000/app:$round" >said
        pushed=$(now)
        pull "$LAPTOP:5000/app:$round"
        pulled=$(now)
        docker service create -d --name app --mode global "$LAPTOP:5000/app:$round" &>said
        await 'docker service ls | grep 5/5'
        peer=$(($(now) - began))
        echo "registry and Swarm $peer ms (push $((pushed - began)), pull $((pulled - pushed)))"
        docker service rm app >said

        build "app:$round"
        began=$(now)
        MUSTER_BUILDER=docker muster image push "app:$round" &>said
        pushed=$(now)
        muster service create -d --name app --mode global "app:$round" >said
        await 'muster service ls | grep 5/5'
        own=$(($(now) - began))
        echo "muster             $own ms (push $((pushed - began)))  $(ratio $own $peer) of that"
        muster service rm app >said
    done
    build app:4 only-the-last-layer
    muster cluster update --access-port 7443 >said
    export MUSTER_TOKEN
    MUSTER_TOKEN=$(muster token create ci --role deployer)
    sent() { awk 'NR > 2 && $1 != "lo:" { sum += $10 } END { printf "%.0f", sum }' /proc/net/dev; }
    before=$(sent)
    MUSTER_BUILDER=docker muster -H "https://$HOST0:7443" image push app:4 &>said
    echo "a new last layer of 1 MB: $(($(sent) - before)) bytes leave the laptop"
}

# project DIRECTORY KEYS_OF_API KEYS_OF_WEB: two services with health checks, both built on the base.
project() {
    local check='healthcheck: {test: [CMD, /bin/wget, -qO-, "http://127.0.0.1/"], interval: 1s}'
    local command='CMD ["/bin/sh", "-c", "trap exit TERM; /bin/httpd -f -h /www & wait"]'
    mkdir -p "$1"
    printf '%s\n' 'FROM base:1' 'COPY index.html /www/' "$command" >"$1/Dockerfile"
    printf '%s\n' 'FROM base:1' 'COPY index.html api.Dockerfile /www/' "$command" >"$1/api.Dockerfile"
    printf '%s\n' 'version: "3.8"' services: "  api: {$check, $2}" "  web: {$check, $3}" >"$1/compose.yml"
}

base() {
    trap '[ $? = 0 ] || cat said >&2' EXIT
    # Muster's builds have no attestations, so the peers' get none.
    export MUSTER_BUILDER=docker BUILDX_NO_DEFAULT_ATTESTATIONS=1
    mkdir -p base figures .docker/cli-plugins && cp root.tar base
    ln -s "$(command -v docker-buildx)" .docker/cli-plugins
    head -c "${MEGABYTES}000000" /dev/urandom >base/large
    printf '%s\n' 'FROM scratch' 'ADD root.tar /' 'COPY large /' 'ENV PATH=/bin' >base/Dockerfile
    docker build -q -t base:1 base &>said
    rm base/large
    docker builder prune -f &>said
}

# record NAME FIGURE NUMBER: round 0 deploys the base or a changed project, and does not count.
record() { [ "$round" = 0 ] || echo "$3" >>"figures/$1.$2"; }
median() { sort -n "figures/$1" | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }
spread() { echo "$(median "$1") ($(sort -n "figures/$1" | sed -n 1p) to $(sort -n "figures/$1" | tail -n 1))"; }
total() { awk '{ sum += $1 } END { print sum }' "figures/$1"; }

# timed_edit DIRECTORY COMMAND HOST:PORT...: sets `served` to the milliseconds until a new page is served.
timed_edit() {
    local page="$1 $SECONDS $round" ended arrived failed requests
    echo "$page" >"$1/index.html"
    sync
    {
        # The visitor starts meanwhile.
        sleep 0.5
        now >began
        (cd "$1" && "$2") &>said
        now >ended
    } | /usr/bin/python3 "$ROOT/tests/src/bin/bench/visitor.py" "$page" "${@:3}" >visits
    read -r arrived failed requests <visits
    began=$(<began) ended=$(<ended)
    served=$((arrived - began))
    echo "$1, round $round: served after $served ms, done after $((ended - began)) ms," \
        "$failed of $requests requests fail"
    record "$1" ended $((ended - began))
    record "$1" failed "$failed"
    record "$1" requests "$requests"
}

# compare TITLE PEER: takes turns with the function `edit_with_PEER`, and prints the medians with their ranges.
compare() {
    local name peer
    for round in 0 1 2 3 4 5; do
        "edit_with_$2"
        peer=$served
        timed_edit cluster deploy_to_cluster "$HOST0:8080"
        record "$2" served "$peer"
        record cluster served "$served"
        record cluster ratio "$(ratio "$served" "$peer")"
    done
    echo "$1, on a base of $MEGABYTES MB:"
    for name in "$2" cluster; do
        echo "  ${name/cluster/muster}: served after $(spread "$name.served") ms," \
            "done after $(spread "$name.ended") ms," \
            "$(total "$name.failed") of $(total "$name.requests") requests fail"
    done
    [ ! -e figures/swarm.healthy ] || echo "  swarm: healthy after $(spread swarm.healthy) ms"
    echo "  muster takes $(spread cluster.ratio) of the time of $2"
    rm figures/*
}

DEPENDS='depends_on: {api: {condition: service_healthy}}'

deploy_to_cluster() { muster up; }
deploy_to_compose() { docker-compose up -d --build --wait; }
edit_with_compose() { timed_edit compose deploy_to_compose "$HOST0:8081"; }

# beside_compose TITLE BUILD_OF_API
beside_compose() {
    project compose "build: $2, restart: always" "build: ., restart: always, $DEPENDS, ports: ['8081:80']"
    project cluster "build: $2, restart: always" "build: ., restart: always, $DEPENDS, ports: ['8080:80']"
    compare "$1" compose
}

edit() {
    base
    beside_compose 'one Dockerfile' .
    beside_compose 'two Dockerfiles' '{context: ., dockerfile: api.Dockerfile}'
}

deploy_to_swarm() {
    local pushed
    export IMAGE=$LAPTOP:5000/site:$SECONDS
    docker build -q -t "$IMAGE" .
    docker push -q "$IMAGE"
    pushed=$(now)
    on 0 pull -q "$IMAGE"
    pull "$IMAGE"
    echo $(($(now) - pushed)) >../pulls
    on 0 stack deploy --detach=false --resolve-image never -c compose.yml site
}

# A task of Swarm would pull while its predecessor stops, so the pulls do not count. A port in host mode serves before
# the task is healthy. Swarm's routing mesh waits for that, but it needs IPVS, as virtual addresses do.
edit_with_swarm() {
    local pulls task healthy
    timed_edit swarm deploy_to_swarm {"$HOST0","$HOST1","$HOST2"}:8081
    pulls=$(<pulls)
    served=$((served - pulls))
    task=$(on 0 service ps -q -f desired-state=running site_web)
    healthy=$(on 0 inspect -f '{{json .Status.Timestamp}}' "$task" | xargs date +%s%3N -d)
    record swarm healthy $((healthy - began - pulls))
}

edit-cluster() {
    export DOCKER_HOST=$DOCKER0
    NODES=3
    swarm
    muster -H "$SOCKET3" leave >said
    muster cluster update --access-port 7443 >said
    MUSTER_TOKEN=$(muster token create laptop --role admin)
    export MUSTER_TOKEN MUSTER_HOST=https://$HOST0:7443 DOCKER_HOST=$DOCKER3
    await 'muster node ls'
    await "curl -fsm 5 http://$LAPTOP:5000/v2/"
    base
    local keys="image: '\${IMAGE}', deploy: {endpoint_mode: dnsrr}"
    project swarm "$keys" "$keys, ports: [{target: 80, published: 8081, mode: host}]"
    project cluster 'build: ., restart: always' "build: ., restart: always, $DEPENDS, ports: ['8080:80']"
    compare 'web waits for api, which Swarm cannot do' swarm
    project cluster 'build: ., restart: always' "build: ., restart: always, ports: ['8080:80']"
    compare 'web does not wait' swarm
}

schedules() {
    cpu() { cat /proc/"$PID0"/task/*/schedstat | awk '{ sum += $1 } END { printf "%.0f", sum / 1e6 }'; }
    idle() {
        { echo services:; seq 1000 | sed "s/.*/  s&: {image: 'app:1', network_mode: host, $1}/"; } >compose.yml
        muster stack deploy --quiet -c compose.yml many &>said
        sleep 15
        before=$(cpu)
        sleep 30
        echo $(($(cpu) - before))
    }
    without=$(idle 'deploy: {mode: replicated-job, replicas: 0}')
    with=$(idle "x-muster: {schedule: '@yearly'}")
    echo "CPU time of the leader in 30 s: $without ms with 1,000 idle jobs, $with ms with their schedules  $(ratio "$with" "$without")"
    muster service create --name minutely --schedule '* * * * *' --schedule-overlap replace app:1 &>said
    await 'muster events --since 3m --until 0s | grep -c "task start minutely" | grep -x 2'
    muster events --since 3m --until 0s | sed -n 's/.*:\([0-9.]*\)Z task start minutely.*/a task runs \1 s after its time/p'
}

switch() {
    swarm
    cp -r "$ROOT/deploy/examples/shop/config" .
    mkdir secrets && openssl rand -hex 16 >secrets/db_password
    for ((host = 0; host < NODES; host++)); do
        for image in postgres redis nginx worker api-1.0.0; do on $host load -qi "$ROOT/target/shop/$image.tar" >said; done
    done
    # Swarm has no conditions, and its virtual addresses need IPVS, which not every kernel has.
    /usr/bin/python3 - "$ROOT/deploy/examples/shop/compose.yml" >compose.yml <<'END'
import json, sys, yaml
file = yaml.safe_load(open(sys.argv[1]))
for name, service in file["services"].items():
    for key in ["depends_on", "ports", "x-muster", "shm_size", "restart"]:
        service.pop(key, None)
    service.setdefault("deploy", {})["endpoint_mode"] = "dnsrr"
file["services"]["migrate"]["deploy"]["restart_policy"] = {"condition": "on-failure"}
file["services"]["web"].update(ports=[{"target": 80, "published": 8080, "mode": "host"}], deploy={"mode": "global", "endpoint_mode": "dnsrr"})
print(json.dumps({"version": "3.8", **file}))
END
    docker stack deploy --resolve-image never -c compose.yml shop &>said
    await 'docker service ps shop_migrate | grep Complete'
    order() { for _ in {1..20}; do await "curl -fsm 5 -XPOST -HHost:shop.test $HOST0:8080/late/orders"; done; }
    checksums() {
        for ((host = 0; host < NODES; host++)); do
            for id in $(on $host ps -qf name=shop_db); do
                on $host exec "$id" sh -ec "md5sum </run/secrets/db_password
                    psql -U shop -Atc 'select count(*), md5(string_agg(o::text, chr(10) order by o::text)) from orders o'"
            done
        done | xargs
    }
    order
    # The API's image declares a volume for uploads.
    muster import swarm --discard-anonymous-volumes --docker-socket "$DOCKER0"
    for flags in '' --undo ''; do
        before=$(checksums)
        began=$(date +%s)
        muster import switch $flags --discard-anonymous-volumes --docker-socket "$DOCKER0" shop 2>&1 |
            while read -r line; do echo "$(now) $line"; done >timeline
        for ((host = 0; host < NODES; host++)); do
            on $host events --since "$began" --until "$(date +%s)" -f event=kill -f event=die -f event=start \
                --format '{{.TimeNano}} {{.Action}} {{.Actor.Attributes.name}}' | sed -E 's/.{6} /   /; s/\..*//'
        done >>timeline
        sort timeline | awk '/ stopping / { zero = $1 } zero { printf "%5.1f s%s\n", ($1 - zero) / 1000, substr($0, 14) }'
        [ -n "$flags" ] || muster stack deploy -c compose.yml shop 2>&1 | grep ' service shop_\|^ '
        [ -n "$before" ] && [ "$(checksums)" = "$before" ] || exit 1
        echo "the secret and the orders are the same: $before"
        order
    done
}
