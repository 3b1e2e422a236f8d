# shellcheck shell=bash disable=SC2154
# Scenarios of `muster cluster setup`. laptop.sh runs first.

serve_the_project() {
    local setup=(muster cluster setup --package dist --trust-new-hosts root@a root@b admin@c)
    run "${setup[@]}" --dry-run
    shows "nothing was changed"
    are_empty a b c
    equal default "$(muster context ls --quiet)"

    local began=$SECONDS
    run "${setup[@]}"
    local setup_seconds=$((SECONDS - began))
    shows "3 nodes, 3 managers"
    equal "a:Ready b:Ready c:Ready" "$(nodes '{{.Hostname}}:{{.Status}}' --filter role=manager)"

    # No registry is in reach.
    local server
    for server in a b c; do
        on $server 'muster image load nginx.tar; muster image load postgres.tar' >/dev/null 2>&1
        equal "install ok installed" "$(on $server "dpkg-query -Wf '\${Status}' muster")"
        equal enabled "$(on $server 'systemctl is-enabled muster')"
    done
    echo DB_PASSWORD=password >shop/.env
    began=$SECONDS
    (cd shop && run muster up)
    muster cert root >root.pem
    eventually shop_responds a
    echo "FIGURE: setup took $setup_seconds s, and up with the first response $((SECONDS - began)) s"
    eventually shop_responds b
    eventually shop_responds c

    local daemons
    daemons=$(daemon_ids a b c)
    run "${setup[@]}"
    shows "3 nodes, 3 managers"
    equal "$daemons" "$(daemon_ids a b c)"
}

shop_responds() { # SERVER
    curl --fail --silent --max-time 10 --cacert root.pem --resolve "shop.test:443:$(address "$1")" https://shop.test/
}

add_a_host_through_broken_connections() {
    local setup=(muster cluster setup --package dist --trust-new-hosts root@a admin@d)
    filter d accept 'tcp dport 22 ct original bytes > 1000000 reject with tcp reset'
    rejects "the connection to admin@d broke" "${setup[@]}"
    on d 'nft delete table inet fault; test ! -e /usr/bin/muster'

    # The script ends the sshd from which it descends.
    # shellcheck disable=SC2016
    before_dpkg d 'id=$$; until grep -q ^sshd /proc/$id/comm; do id=$(ps -o ppid= $id | tr -d " "); done; kill $id'
    rejects "the connection to admin@d broke" "${setup[@]}"
    eventually on d 'test ! -e /var/cache/muster-install/pending'
    on d 'muster info' >/dev/null

    run "${setup[@]}"
    shows "4 nodes, 3 managers"
    equal d:Ready "$(nodes '{{.Hostname}}:{{.Status}}' --filter role=worker)"
    eventually shop_responds d
}

outlive_the_first_hosts() {
    on a 'systemctl stop muster'
    eventually muster stack services shop
    on a 'systemctl start muster'
    eventually on a 'muster node ls'
    # Only the login with sudo is left.
    on a 'systemctl stop ssh'
    on b 'systemctl stop ssh'
    eventually muster stack services shop
}

reject_unfit_hosts() {
    local setup=(muster cluster setup --package dist --trust-new-hosts root@a)
    rejects --trust-new-hosts muster cluster setup --package dist root@a
    rejects "cannot reach root@b:2222" "${setup[@]}" root@b:2222
    rejects "asks for a password" "${setup[@]}" nobody@b
    rejects "cannot use sudo without a password" "${setup[@]}" guest@b
    rejects "are the same host" "${setup[@]}" "admin@$(address a)"

    on b 'mv /run/systemd/system /run/systemd/hidden'
    rejects "root@b does not run systemd" "${setup[@]}" root@b
    on b 'mv /run/systemd/hidden /run/systemd/system'

    on b 'ip address add 192.168.77.1/32 dev lo'
    rejects "root@a cannot reach root@b" "${setup[@]}" root@b --advertise-addr b=192.168.77.1
    rejects "leads every host to itself" "${setup[@]}" root@b --advertise-addr b=127.0.0.1
    rejects "root@a cannot reach root@b" "${setup[@]}" root@b --advertise-addr "a=$(address b)" \
        --advertise-addr "b=$(address a)"
    are_empty a b
}

reject_unfit_packages() {
    local setup=(muster cluster setup --trust-new-hosts root@a root@b)
    local deb=muster_${version}_$architecture.deb
    rejects "there is no package to install" "${setup[@]}"

    mkdir damaged
    cp dist/SHA256SUMS damaged
    head -c 1000000 "dist/$deb" >"damaged/$deb"
    rejects "is damaged" "${setup[@]}" --package damaged

    misname foreign "muster_${version}_riscv64.deb"
    rejects "needs $deb" "${setup[@]}" --package foreign
    are_empty a b
}

# Makes a directory with a file that only has the name and the checksum of a package.
misname() { # DIRECTORY FILE
    mkdir "$1"
    (cd "$1" && echo content >"$2" && sha256sum "$2" >SHA256SUMS)
}

open_a_firewall_as_printed() {
    local setup=(muster cluster setup --package "$archive" --trust-new-hosts root@a root@b)
    local verdict rules
    # The last of these looks like a port at which nothing listens.
    for verdict in drop 'reject with icmpx admin-prohibited' reject; do
        on b 'nft flush ruleset'
        filter b accept "iif lo accept; ct state established accept; tcp dport 22 accept; $verdict"
        rules=$(on b 'nft list ruleset')
        rejects "root@a cannot reach root@b" "${setup[@]}"
        equal "$rules" "$(on b 'nft list ruleset')"
        equal "" "$(on b 'ss -Hlnt sport 7377')"
        are_empty a b
    done

    on b "$(grep '^ *nft ' ~/output)"
    run "${setup[@]}"
    shows "2 nodes, 1 manager"
    equal /usr/local/bin/muster "$(on b 'command -v muster')"
}

reject_unfit_clusters() {
    local setup=(muster cluster setup --trust-new-hosts root@a root@c)
    misname older "muster_0.0.1_$architecture.deb"
    rejects "is older than" "${setup[@]}" --package older

    muster cluster update --autolock true >/dev/null
    muster unlock-key --quiet >unlock.key
    on a 'systemctl restart muster'
    eventually on a 'muster info >/dev/null'
    rejects "the manager root@a is locked" "${setup[@]}" --package dist
    muster -H ssh://root@a unlock <unlock.key
    eventually muster node ls

    # Without a manager, this would be a second cluster under the name of the first.
    rejects --name muster cluster setup --package dist root@c
    are_empty c
    # No mirror is in reach, so apt cannot get a dependency that it does not find installed.
    on c "sed -i 's/^Package: nftables\$/Package: hidden/' /var/lib/dpkg/status"
    rejects "apt cannot install nftables" muster cluster setup --package dist --name other root@c
    on c "sed -i 's/^Package: hidden\$/Package: nftables/' /var/lib/dpkg/status"
    run muster cluster setup --package dist --name other root@c
    rejects "root@c is in another cluster" "${setup[@]}" --package dist
    equal "a b" "$(nodes '{{.Hostname}}')"
    equal c "$(MUSTER_CONTEXT=other nodes '{{.Hostname}}')"
}
