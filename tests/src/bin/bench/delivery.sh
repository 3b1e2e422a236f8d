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
    mkdir "$1"
    printf '%s\n' 'FROM base:1' 'COPY index.html /www/' \
        'CMD ["/bin/sh", "-c", "trap exit TERM; /bin/httpd -f -h /www & wait"]' >"$1/Dockerfile"
    printf '%s\n' 'version: "3.8"' services: "  api: {build: ., $check, $2}" "  web: {build: ., $check, $3}" >"$1/compose.yml"
}

base() {
    trap '[ $? = 0 ] || cat said >&2' EXIT
    export MUSTER_BUILDER=docker
    mkdir -p base .docker/cli-plugins && cp root.tar base
    ln -s "$(command -v docker-buildx)" .docker/cli-plugins
    head -c "${MEGABYTES}000000" /dev/urandom >base/large
    printf '%s\n' 'FROM scratch' 'ADD root.tar /' 'COPY large /' 'ENV PATH=/bin' >base/Dockerfile
    docker build -q -t base:1 base &>said
    rm base/large
}

# timed_edit DIRECTORY COMMAND URL...: sets `served` to the milliseconds until one of the URLs serves a new page.
# A poll has failed if no URL has responded.
timed_edit() {
    local page="$1 $round" failed=0 pages began deployment
    echo "$page" >"$1/index.html"
    sync
    began=$(now)
    (cd "$1" && $2) &>said &
    deployment=$!
    while pages=$(curl -fsm 20 "${@:3}" || true) && [[ $pages != *"$page"* ]]; do
        [ -n "$pages" ] || failed=$((failed + 1))
        [ $(($(now) - began)) -lt 1800000 ] || exit 1
        kill -0 $deployment 2>/dev/null || wait $deployment
        sleep 0.05
    done
    served=$(($(now) - began))
    wait $deployment
    if [ "$round" = 0 ]; then
        echo "$1: the first deployment is served after $served ms"
    else
        echo "$1: edit $round is served after $served ms, the command takes $(($(now) - began)) ms, $failed polls fail"
    fi
}

DEPENDS='depends_on: {api: {condition: service_healthy}}'

edit() {
    base
    project compose 'restart: always' "$DEPENDS, ports: ['8081:80']"
    project cluster 'restart: always' "$DEPENDS, ports: ['8080:80']"
    for round in 0 1 2 3 4 5; do
        timed_edit compose 'docker-compose up -d --build --wait' "http://$HOST0:8081"
        peer=$served
        timed_edit cluster 'muster up' "http://$HOST0:8080"
        echo "  $(ratio "$served" "$peer") of Compose's time"
    done
}

# Swarm's services use no virtual addresses, which need IPVS. For the pull, see above.
deploy_to_swarm() {
    export IMAGE=$LAPTOP:5000/site:$round
    docker build -q -t "$IMAGE" .
    docker push -q "$IMAGE"
    local pulls=()
    for host in 0 1 2; do
        on $host pull -q "$IMAGE" &
        pulls+=($!)
    done
    for pid in "${pulls[@]}"; do wait "$pid"; done
    on 0 stack deploy --resolve-image never -c compose.yml site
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
    project cluster 'restart: always' "$DEPENDS, ports: ['8080:80']"
    for round in 0 1 2 3 4 5; do
        timed_edit swarm deploy_to_swarm http://{"$HOST0","$HOST1","$HOST2"}:8081
        peer=$served
        await "on 0 service inspect -f '{{json .UpdateStatus}}' site_api site_web | grep -cE 'null|completed' | grep -x 2"
        timed_edit cluster 'muster up' http://{"$HOST0","$HOST1","$HOST2"}:8080
        echo "  $(ratio "$served" "$peer") of the time of a registry and Swarm"
    done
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
