//! The runbook's pages "A person leaves" and "A host was stolen", and rotations of keys under faults.

mod forgery;

use muster_lab::{hosts, require, require::command};
use muster_tests::{
    backup_store::{self, S3Server},
    binary, busybox,
    daemon::Engine,
    engine,
    laptop::Laptop,
    released::{self, ReleasedBinary},
};

const CURL: &str =
    "curl -fksS --connect-to ::$HOST0: -HOrigin:https://m.test -HSec-Fetch-Site:same-origin";

const COMPOSE: &str = "
services:
  web:
    image: app:1
    secrets: [key]
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
secrets: {key: {file: key}}
";

/// Signs in with a link from this command line, and keeps the cookie and its mask in files.
fn sign_in(laptop: &Laptop, muster: &str, file: &str) {
    laptop.until(&format!(r#"{CURL} -c {file} -D {file}.headers -Hmuster-mask:none https://m.test/login -d "$({muster} dashboard | grep -o '#.*' | cut -c2-)""#));
    assert!(is_signed_in(laptop, file));
}

fn is_signed_in(laptop: &Laptop, file: &str) -> bool {
    let response = laptop.until(&format!(
        r#"{CURL} --no-fail -b {file} -H "$(grep -i ^muster-mask {file}.headers | tr -d '\r')" -d '' https://m.test/session | grep '"ok"'"#
    ));
    response.contains(r#""ok":true"#)
}

/// Rotates the keys, and writes the store's password to a file. Returns all that the command has printed.
fn rotate(laptop: &Laptop, file: &str) -> String {
    laptop.ok(&format!(
        "admin cluster rotate-keys --yes 2>&1 | tee printed
        sed -n 's/^password of store nas: //p' printed >{file}"
    ))
}

#[muster_lab::test(gate)]
fn a_person_leaves() {
    require!(hosts::present().and(command(&["curl", "--version"])));
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 2, 1);
    laptop.ok(
        "admin cluster update --access-host m.test --access-port 7443; muster -H $SOCKET1 leave
        admin token create ann --role admin >ann; admin token create bob --role admin >bob
        echo first | admin secret create password -",
    );
    laptop.write("compose.yml", COMPOSE);
    laptop.ok("echo leaked >key; admin stack deploy -c compose.yml shop");
    let [ann, bob, spare] = ["ann", "bob", "spare"]
        .map(|name| format!("MUSTER_TOKEN=$(<{name}) muster -H https://$HOST0:7443"));
    laptop.until(&format!("{ann} token create spare --role admin >spare"));
    laptop.ok(&format!("{ann} join-token -q manager >join"));
    sign_in(&laptop, &ann, "anns");
    sign_in(&laptop, "admin", "roots");

    laptop.ok("admin token rm ann 2>&1 | grep spare");
    laptop.fails("admin cluster rotate-keys --yes", "its creator ann is gone");
    laptop.ok("admin token rm spare; admin audit | grep ann");
    for gone in [&ann, &spare] {
        laptop.fails(&format!("{gone} node ls"), "was removed");
    }
    assert!(!is_signed_in(&laptop, "anns") && is_signed_in(&laptop, "roots"));
    laptop.fails("admin cluster rotate-keys", "repeat with --yes");
    laptop.ok("admin cluster rotate-keys --status | grep never");
    let said = laptop.ok(&format!("{bob} cluster rotate-keys --yes 2>&1"));
    assert!(
        said.contains("secrets: password") && said.contains("port: bob"),
        "{said}"
    );
    assert!(!is_signed_in(&laptop, "roots"));
    laptop.fails(
        "muster -H $SOCKET1 join --advertise-addr $HOST1 --token $(<join) $HOST0:7377",
        "new CA",
    );
    laptop.ok("muster -H $SOCKET1 join --advertise-addr $HOST1 --token $(admin join-token -q manager) $HOST0:7377");

    laptop.ok(&format!(
        "{bob} token create bob2 --role admin; echo second | {bob} secret update password -"
    ));
    let replace = || {
        let said = laptop.ok("echo new >key; admin stack deploy -c compose.yml shop 2>&1");
        assert!(!said.contains("rotate-keys"), "{said}");
    };
    replace();
    let left = laptop.ok("admin token rm bob >&2; admin cluster rotate-keys --status");
    assert!(
        !left.contains("secrets:") && !left.contains("bob"),
        "{left}"
    );
    laptop.ok("admin token create ci --role deployer --stack shop >ci; echo first >first");
    let ci = "MUSTER_TOKEN=$(<ci) muster -H https://$HOST0:7443";
    let guess = laptop.until(&format!("{ci} secret update --dry-run shop_key first 2>&1"));
    assert!(!guess.contains("rotate-keys"), "{guess}");
    for (muster, change, secret) in [
        ("admin", "stack rollback shop", "shop_key"),
        ("admin", "service rollback shop_web", "shop_key"),
        (ci, "stack deploy -c compose.yml shop", "shop_key"),
        ("admin", "secret update password first", "password"),
    ] {
        let loss = format!("secret {secret} gets content from before");
        for flag in ["--dry-run", ""] {
            let line = format!("echo leaked >key; {muster} {change} {flag}");
            let said = laptop.fails(&line, &loss);
            assert!(said.contains("--accept old-secret"), "{line}: {said}");
        }
        laptop.ok(&format!("{muster} {change} --accept old-secret"));
        replace();
    }
    laptop.ok("admin cluster rotate-keys --status | grep ': password'");
    laptop.fails(
        "admin cluster rotate-keys --yes --trust bob",
        "--trust bob2",
    );
}

#[muster_lab::test(full, lease = 10)]
fn a_rotation_that_starts_over_stops_at_a_token_without_creator() {
    require!(hosts::present());
    let mut laptop = Laptop::with_nodes(binary(), &Engine::Sim, 3, 3);
    let lost = laptop.cluster[2].node_id();
    laptop.ok("admin cluster update --access-port 7443; admin token create ann --role admin >ann");
    laptop.until("MUSTER_TOKEN=$(<ann) muster -H https://$HOST0:7443 token create ci --role admin");
    laptop.fails("admin cluster rotate-keys --yes --trust nope", "named nope");
    laptop.cluster[2].kill();
    laptop.until("admin node ls | grep Unreachable");
    let line = format!("admin cluster rotate-keys --yes --trust {lost} 2>said");
    let _rotation = laptop.spawn(3, &line);
    laptop.until("grep 'is down' said");
    laptop.fails("admin cluster rotate-keys", "would get the new keys");
    laptop.ok(&format!("admin token rm ann; admin node rm --force {lost}"));
    laptop.until("grep 'its creator ann is gone' said");
    laptop.fails("admin cluster rotate-keys", "its creator ann is gone");
    laptop.ok("admin token rm ci; admin cluster rotate-keys");
}

#[muster_lab::test(full, lease = 5)]
fn an_admin_token_that_is_removed_during_a_rotation_has_no_current_key() {
    require!(hosts::present().and(command(&["restic", "version"])));
    let mut laptop = Laptop::with_nodes(binary(), &Engine::Sim, 2, 1);
    laptop.ok("admin cluster update --access-port 7443; admin token create ann --role admin >ann");
    laptop.cluster[1].kill();
    laptop.until("! admin cluster rotate-keys --yes --timeout 2s 2>said && grep 'is down' said");
    laptop.ok("admin token rm ann");
    laptop.cluster[1].restart();
    laptop.ok(
        "mkdir store; admin cluster rotate-keys; admin backup-store add nas $PWD/store >password",
    );
    laptop.until("admin backup-store backup nas");
    laptop.ok("restic -r store/cluster -p password dump latest /dump >dump");
    let dump = std::fs::read(laptop.home().join("dump")).expect("a file");
    let backup = muster_raft::storage::backup::read(&dump).expect("a backup");
    assert_eq!(backup.state.keys().later.len(), 2);
}

#[muster_lab::test(full)]
fn a_rotation_and_a_restore_name_the_credentials_that_return() {
    require!(hosts::present().and(command(&["curl", "--version"])));
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.ok(
        "admin cluster update --access-host m.test --access-port 7443
        admin token create ann --role admin >ann; echo leaked | admin config create settings -
        echo first | admin secret create password -",
    );
    laptop.until("MUSTER_TOKEN=$(<ann) muster -H https://$HOST0:7443 token create ci --role admin");
    laptop.ok("admin token rm ann; admin cluster rotate-keys --yes --trust ci");
    laptop.until("admin status | grep '^everything runs.*1 credential to replace'");
    laptop.ok("echo second | admin secret update password -");
    laptop.until("admin status | grep '^all is well'");
    for content in ["new", "leaked"] {
        let left = laptop.ok(&format!(
            "echo {content} | admin config update settings -; admin cluster rotate-keys --status"
        ));
        assert_eq!(
            left.contains("configs: settings"),
            content == "leaked",
            "{left}"
        );
    }

    sign_in(&laptop, "admin", "roots");
    laptop.ok("admin backup --passphrase-file ann state; admin leave --force
        admin restore --advertise-addr $HOST0 --passphrase-file ann state 2>&1 | grep 'after the backup: ci;'");
    sign_in(&laptop, "admin", "later");
    assert!(!is_signed_in(&laptop, "roots"));

    let as_ci = "MUSTER_TOKEN=$(<ci) muster -H https://$HOST0:7443 node ls";
    laptop.ok("admin token rm ci; admin token create ci --role viewer >ci; admin join-token -q worker >join");
    laptop.until(as_ci);
    laptop.ok("admin backup --passphrase-file ann second; admin leave --force
        admin restore --revoke-tokens --advertise-addr $HOST0 --passphrase-file ann second
        admin join-token -q worker >other; [ $(<join) != $(<other) ]; admin token create bob --role viewer >bob");
    laptop.until(&as_ci.replace("<ci", "<bob"));
    laptop.fails(as_ci, "token is wrong");
}

#[muster_lab::test(full(embedded), release(docker), lease = 10, minutes = 10)]
fn a_host_was_stolen() {
    require!(busybox::present().and(command(&["restic", "version"])));
    let mut laptop = Laptop::new(binary(), &engine::real(), 3);
    let own = laptop.cluster[1].node_id();
    let stolen = laptop.cluster[2].node_id();
    laptop.load_busybox(&["app:1"]);
    laptop.ok(&format!(
        "admin cluster update --access-host m.test; mkdir store; admin backup-store add nas $PWD/store >old
        echo first | admin secret create password -; admin cert root >old.pem
        admin service create -q --name db --constraint node.id=={own} --secret password \
        --mount source=data,target=/data app:1
        admin exec db sh -c 'echo before >/data/row; cp /bin/busybox /data/large'
        admin volume backup data; admin service ps -q db >tasks"
    ));
    sign_in(&laptop, "muster -H $SOCKET2", "thief");
    laptop.while_powered_off(2, |laptop| {
        laptop.until("admin node ls | grep Unreachable");
        laptop.fails("admin cluster rotate-keys --yes", "would get the new keys");
        laptop.until(&format!("admin node demote {stolen}"));
        laptop.ok(&format!("admin node rm --force {stolen}"));
        assert!(!is_signed_in(laptop, "thief"));
        let said = rotate(laptop, "new");
        assert!(
            said.contains("secrets: password") && said.contains("opens: nas-keys1"),
            "{said}"
        );
    });
    laptop.until("(muster -H $SOCKET2 info || true) 2>&1 | tee info | grep 'probably removed'");
    laptop.ok("admin service ps -q db | cmp - tasks; ! grep 'muster recover' info");

    let health = "curl -fsS --connect-to ::$HOST0: https://m.test/.well-known/muster/health";
    laptop.until(&format!(
        "admin cert root --constrained >new.pem; {health} --cacert new.pem"
    ));
    laptop.fails(&format!("{health} --cacert old.pem"), "curl: (");
    laptop.ok("admin cluster update --access-host bank; admin cert root --constrained >wider.pem");
    let health = health.replace("m.test", "bank");
    laptop.until(&format!("{health} --cacert wider.pem"));
    laptop.fails(
        &format!("{health} --cacert new.pem"),
        "permitted subtree violation",
    );

    laptop.fails(
        "admin backup-store rm nas-keys1",
        "latest backup of volume data",
    );
    // The only backup has the former keys.
    laptop.ok("admin exec db sh -c 'echo lost >/data/row'; admin volume verify data; admin volume restore data");
    laptop.until(
        "admin exec db cat /data/row /run/secrets/password | xargs | grep -x 'before first'",
    );
    laptop.ok("echo second | admin secret update password -
        admin exec db sh -c 'echo after >/data/row; rm /data/large'
        (admin volume backup data || true) 2>&1 | grep 'has shrunk'; admin volume backup --accept-size data");
    for repository in ["cluster", "volumes/data"] {
        laptop.fails(
            &format!("restic -r store/keys-2-*/{repository} -p old snapshots"),
            "wrong password",
        );
        let [old, new] = [("", "old"), ("keys-2-*", "new")].map(|(directory, password)| {
            laptop.ok(&format!(
                "restic -r store/{directory}/{repository} -p {password} cat masterkey"
            ))
        });
        assert_ne!(old, new);
    }
    laptop.fails(
        "admin backup-store update --read-only=false nas-keys1",
        "before a rotation",
    );
    // No backup that the former password opens has the new cluster key.
    let keys = |arguments: &str| {
        laptop.ok(&format!(
            "restic -r store/{arguments} dump latest /dump >dump"
        ));
        let dump = std::fs::read(laptop.home().join("dump")).expect("a file");
        muster_raft::storage::backup::read(&dump).expect("a backup")
    };
    let before = keys("cluster -p old");
    let after = keys("keys-2-*/cluster -p new");
    assert_eq!(
        [&before, &after].map(|backup| backup.cluster_key.later_ids().len()),
        [0, 1]
    );

    lose_all_hosts_after_another_rotation(laptop, &own);
}

fn lose_all_hosts_after_another_rotation(mut laptop: Laptop, own: &str) {
    rotate(&laptop, "newest");
    laptop.ok("muster -H $SOCKET2 leave --force; muster -H $SOCKET2 image load image.tar");
    laptop.power_off(1);
    laptop.power_off(0);
    let restore =
        "muster -H $SOCKET2 restore --advertise-addr $HOST2 --store $PWD/store --password-file";
    laptop.fails(
        &format!("{restore} old"),
        "later backups with another password",
    );
    laptop.ok(&format!("{restore} newest"));
    laptop.fails(
        "muster -H $SOCKET2 cluster rotate-keys --yes",
        "--replace-original",
    );
    laptop.ok(&format!(
        "SOCKET0=$SOCKET2; admin node rm --force {own}; admin service update -d --constraint-rm node.id=={own} db
        admin volume restore data"
    ));
    laptop.until("muster -H $SOCKET2 exec db cat /data/row /run/secrets/password | xargs | grep -x 'after second'");
    laptop.ok(
        "SOCKET0=$SOCKET2; admin volume backups -q data >ids; [ $(wc -l <ids) = 3 ]
        admin volume restore --from $(admin volume backups -q --store nas-keys1 data) data",
    );
    laptop.until("muster -H $SOCKET2 exec db cat /data/row | grep -x before");
}

#[muster_lab::test(full(embedded))]
fn a_copy_with_only_volumes_takes_only_its_own_password() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.ok(
        "mkdir -p store copy/volumes/a-stranger; admin backup-store add nas $PWD/store >right
        admin service create -q --name db --mount source=data,target=/data app:1
        admin exec db sh -c 'echo kept >/data/row'; admin volume backup data
        cp -r store/volumes copy; echo not-the-password-of-this-store >wrong",
    );
    laptop.fails(
        "admin backup-store add --password-file wrong old $PWD/copy",
        "has backups with another password",
    );
    laptop.ok("ln -s store/volumes link");
    for part in [
        "store/cluster",
        "store/volumes/",
        "store/volumes/data/index",
        "link/new",
    ] {
        laptop.fails(
            &format!("admin backup-store add --password-file right part $PWD/{part}"),
            "is a part of the store at",
        );
    }
    laptop.ok(
        "[ ! -e copy/cluster ]; admin backup-store add --read-only --password-file right old $PWD/copy
        admin volume restore --store old --as copy data
        admin service create -q --name reader --mount source=copy,target=/data app:1",
    );
    laptop.until("admin exec reader cat /data/row | grep -x kept");
    laptop.fails("admin volume backups --store old other", "is incomplete");
}

#[muster_lab::test(full(embedded), minutes = 10)]
fn a_store_without_its_newest_state_hides_no_later_backup_of_a_volume() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.ok("mkdir store; admin backup-store add nas $PWD/store >old
        admin service create -q --name db --mount source=data,target=/data app:1
        admin exec db sh -c 'echo before >/data/row'; admin volume backup data");
    laptop.until("admin backup-store backup nas");
    rotate(&laptop, "new");
    laptop.ok(
        "admin exec db sh -c 'echo after >/data/row'; admin volume backup data
        admin leave --force; mv store copy; rm -r copy/keys-2-*/cluster",
    );
    let restore = "admin restore --advertise-addr $HOST0 --store $PWD/copy --password-file";
    laptop.fails(&format!("{restore} new"), "give the previous password");
    laptop.fails(&format!("{restore} old"), "with `--from");
    laptop.ok(&format!(
        "{restore} old --from $(ls copy/cluster/snapshots | head -1)"
    ));
    laptop.ok(
        "admin backup-store update --password-file new nas 2>&1 | grep 'has no backups'
        admin backup-store update --password-file old nas; mv copy store",
    );
    laptop.fails(
        "admin volume restore --store nas --as copy data",
        "later backups with another password",
    );
    laptop.ok(
        "mv store copy; admin backup-store update --url $PWD/copy --password-file new nas 2>said
        [ $(grep -c 'starts empty' said) = 0 ]; admin volume restore --store nas --as copy data
        admin service create -q --name reader --mount source=copy,target=/data app:1",
    );
    laptop.until("admin exec reader cat /data/row | grep -x after");
}

#[muster_lab::test(full, lease = 5, minutes = 10)]
fn a_rotation_outlasts_lost_nodes_and_leaders() {
    require!(hosts::present());
    let mut laptop = Laptop::with_nodes(binary(), &Engine::Sim, 4, 3);
    laptop.add_token("ops", "--role admin");
    laptop.ok("mkdir store; admin backup-store add nas $PWD/store; echo first | admin config create old -");
    let command = format!(
        "muster --context ops cluster rotate-keys --trust {}",
        laptop.cluster[2].node_id()
    );
    let stalls = |laptop: &Laptop, reason: &str| {
        laptop.until(&format!(
            "! {command} --yes --timeout 2s >>printed 2>said && grep '{reason}' said"
        ));
        laptop.until("(muster --context ops status || true) | grep 'keys is not finished'");
    };
    let restart_leader = |laptop: &mut Laptop| {
        let leader = laptop.cluster.leader();
        laptop.cluster[leader].kill();
        laptop.cluster[leader].restart();
    };

    laptop.cluster[2].kill();
    laptop.cluster[3].kill();
    stalls(&laptop, "is down");
    restart_leader(&mut laptop);
    laptop.until("admin backup-store backup nas");
    laptop.ok("[ ! -s printed ]; mv store away; mkdir store");
    laptop.cluster[2].restart();
    stalls(&laptop, "there is no backup store");
    laptop.ok("rmdir store; mv away store");
    laptop.fails(
        "admin backup-store backup nas",
        "still has a former password",
    );

    // The attempt above has printed a password too.
    laptop.ok("rm printed");
    let _rotation = laptop.spawn(4, &format!("{command} >printed 2>said; touch finished"));
    laptop.until("grep 'password of store' printed");
    restart_leader(&mut laptop);
    laptop.until("ls store/keys-2-*/cluster/snapshots | grep -v partial");
    // It knows the new keys, so the rotation starts over.
    laptop.until(&format!(
        "admin node demote {}",
        laptop.cluster[2].node_id()
    ));
    laptop.cluster[3].restart();
    laptop.until("cat said; ls finished");
    laptop.ok(
        "ls store/keys-3-*/cluster/snapshots/*; tail -1 printed | cut -d' ' -f5 >password
        admin backup-store update --password-file password nas",
    );

    laptop.ok("admin cluster update --autolock true; admin unlock-key -q >former");
    rotate(&laptop, "password");
    laptop.ok("echo second | admin config create new -");
    for manager in 0..2 {
        laptop.cluster[manager].kill();
        laptop.cluster[manager].restart();
        laptop.fails(
            &format!("muster -H $SOCKET{manager} unlock <former"),
            "does not unlock",
        );
        laptop.ok(&format!(
            "sed -n 's/^unlock key: //p' printed | muster -H $SOCKET{manager} unlock"
        ));
    }
    laptop.cluster[0].kill();
    laptop.until("muster -H $SOCKET1 recover --yes");
    laptop
        .until("muster -H $SOCKET1 config inspect --pretty old new | xargs | grep 'first.*second'");
}

#[muster_lab::test(full)]
fn no_former_password_gets_later_backups_and_a_store_moves_with_its_predecessor() {
    require!(hosts::present());
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 2, 1);
    laptop.ok("mkdir store usb; admin backup-store add nas $PWD/store >old; admin backup-store add usb $PWD/usb >spare
        muster -H $SOCKET1 leave; muster -H $SOCKET1 init --advertise-addr $HOST1");
    for store in ["nas", "usb"] {
        laptop.until(&format!("admin backup-store backup {store}"));
    }
    laptop.ok("admin backup-store rm usb");
    laptop
        .ok("muster -H $SOCKET1 backup-store add prod $PWD/store --read-only --password-file old");
    laptop.ok("admin backup --passphrase-file old state");
    rotate(&laptop, "new");
    laptop.fails(
        "admin backup-store add usb $PWD/usb --password-file spare",
        "before a rotation",
    );
    laptop.fails(
        "muster -H $SOCKET1 volume restore data",
        "later backups with another password",
    );
    laptop.ok(
        "SOCKET0=$SOCKET1; admin backup-store update --password-file new prod
        admin backup-store ls | grep prod-keys1",
    );
    laptop.ok(
        "mv store moved; admin backup-store update --url $PWD/moved nas
        admin backup-store ls | grep -c /moved | grep -x 2",
    );

    laptop.ok("admin leave --force; mv moved store; admin restore --advertise-addr $HOST0 --passphrase-file old state
        admin cluster update --replace-original");
    for command in ["backup-store backup nas", "cluster rotate-keys --yes"] {
        laptop.until(&format!(
            "! admin {command} 2>said && grep 'later backups with another password' said"
        ));
    }
    laptop.until("admin backup-store update --password-file new nas");
    rotate(&laptop, "newest");
    assert_eq!(
        laptop.ok("admin backup-store ls --format {{.Name}} | xargs"),
        "nas nas-keys1 nas-keys2"
    );
    laptop.until(
        "mkdir -p rival && cp -a store/keys-3-*/cluster rival && mv rival store/keys-3-ffffffff",
    );
    laptop.until("! admin backup-store backup nas 2>said && grep 'another cluster' said");
    laptop.fails("admin cluster rotate-keys --yes", "another cluster");
    // A directory without a backup is the rest of an interrupted rotation.
    laptop.ok("rm store/keys-3-ffffffff/cluster/snapshots/*; mv store/keys-{3,9}-ffffffff");
    laptop.until("admin backup-store backup nas");
    laptop.ok("SOCKET0=$SOCKET1; admin backup-store rm prod; admin backup-store rm prod-keys1");
    laptop.ok(
        "SOCKET0=$SOCKET1; admin backup-store add prod $PWD/store --read-only --password-file old
        admin backup-store update --password-file newest prod",
    );
    laptop.fails(
        "muster -H $SOCKET1 volume restore data",
        "this cluster has missed",
    );
    laptop.until("admin backup-store rm --accept fewer-backups nas");
    laptop.ok("admin backup-store add nas $PWD/store --password-file newest");
    laptop.ok("mv store away; touch store; admin backup-store update --read-only nas");
    laptop.ok("admin leave --force");
    laptop.fails(
        "admin restore --advertise-addr $HOST0 --store $PWD/away --password-file newest",
        "newest keys have no backup of the state",
    );
}

#[muster_lab::test(full, lease = 10)]
fn the_keys_of_an_upgraded_cluster_are_replaced() {
    require!(hosts::present());
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut laptop =
        Laptop::with_nodes(release.path().to_str().expect("UTF-8"), &Engine::Sim, 3, 2);
    laptop.ok("mkdir store; admin backup-store add nas $PWD/store; echo first | admin config create old -");
    laptop.until("admin backup-store backup nas");
    laptop.ok(&format!("ln -sf {} muster", binary()));
    laptop.cluster.upgrade_at_once(binary().as_ref());
    laptop.until("admin cluster rotate-keys --status");
    laptop.cluster.wait_ready(0);
    rotate(&laptop, "new");
    laptop.ok("admin backup-store update --password-file new nas; admin config inspect --pretty old | grep first
        admin service create -q --name web --mode global --config old app:1");
    laptop.cluster.wait_ready(0);
}

#[muster_lab::test(full)]
fn a_restore_finds_the_newest_keys_at_s3() {
    require!(hosts::present().and(backup_store::present()));
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    let server = S3Server::start(&laptop.hosts, 0);
    let url = server.url();
    let credentials = server.dir.join("s3.env");
    laptop.ok(&format!(
        "cp {} s3; admin secret create s3 s3
        admin backup-store add nas {url} --credentials s3 >old",
        credentials.display()
    ));
    laptop.until("admin backup-store backup nas");
    rotate(&laptop, "new");
    laptop.ok("echo text | admin config create late -");
    rotate(&laptop, "newest");
    laptop.ok("admin leave --force");

    let restore = format!(
        "admin restore --advertise-addr $HOST0 --store {url} --credentials-file s3 --password-file"
    );
    laptop.fails(
        &format!("{restore} old"),
        "later backups with another password",
    );
    laptop.fails(&format!("{restore} new"), "the password does not open");
    laptop.ok(&format!("{restore} newest; admin config inspect late"));
}
