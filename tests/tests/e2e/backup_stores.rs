//! A store that restic also uses, that is busy or locks its objects, or that has a damaged backup.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use muster_lab::{namespace::NetworkNamespace, require, wait};
use muster_tests::{
    backup_store::{self, S3Server, data_of, output},
    busybox::{self, BusyboxCluster},
};

use crate::backup_faults::{fails, shell, with_volume};

/// Adds a directory as the store, and returns the directory of the repository of `db`.
pub(crate) fn add_directory(lab: &BusyboxCluster) -> std::path::PathBuf {
    let store = lab.hosts.dir().join("store");
    fs::create_dir_all(&store).expect("a directory");
    let password = lab.muster(&format!(
        "backup-store add nas {} --schedule @yearly",
        store.display()
    ));
    fs::write(store.join("password"), password).expect("a file");
    store.join("volumes/db")
}

pub(crate) fn restic(repository: &Path, line: &str) -> Command {
    let mut restic = Command::new("restic");
    restic.args([
        "--no-cache",
        "--repo",
        ".",
        "--password-file",
        "../../password",
    ]);
    restic.args(line.split(' ')).current_dir(repository);
    restic
}

fn until_locks(repository: &Path, count: usize) {
    wait::until("the number of locks", || {
        let files = fs::read_dir(repository.join("locks"))
            .into_iter()
            .flatten()
            .flatten();
        let names: Vec<_> = files.map(|file| file.file_name()).collect();
        let is_reached = names.len() == count && names.iter().all(|name| name.len() == 64);
        is_reached.then_some(()).ok_or(names)
    });
}

#[muster_lab::test(full(embedded))]
fn restic_and_muster_respect_each_others_locks() {
    require!(busybox::present().and_then(|()| backup_store::present()));
    let lab = with_volume(1, 0);
    let repository = add_directory(&lab);
    lab.muster("volume backup db");
    until_locks(&repository, 0);

    // It holds an exclusive lock while it waits for its input.
    let mut holder = restic(&repository, "key passwd --new-password-file /dev/stdin");
    let mut holder = holder.stdin(Stdio::piped()).spawn().expect("restic runs");
    until_locks(&repository, 1);
    fails(
        &lab,
        "volume backup db",
        &format!("is locked by process {}", holder.id()),
    );
    fails(&lab, "volume restore db", "is locked by process");
    holder.kill().expect("it still runs");
    holder.wait().expect("it exits");
    output(&mut restic(&repository, "unlock"));

    let dump = "echo begun; until [ -e /v/go ]; do sleep 0.1; done";
    let begin = || {
        lab.cluster[0].ok(&["volume", "backup", "--detach", "--command", dump, "db"]);
        until_locks(&repository, 1);
    };
    begin();
    output(&mut restic(&repository, "unlock"));
    let pruned = restic(&repository, "prune").output().expect("restic runs");
    assert!(
        String::from_utf8_lossy(&pruned.stderr).contains("already locked"),
        "{pruned:?}"
    );
    lab.muster("volume cancel db");
    until_locks(&repository, 0);

    begin();
    output(&mut restic(&repository, "unlock --remove-all"));
    lab.shell("app", "touch /v/go");
    lab.until_shown("status", "its lock in the repository was removed");
    lab.muster("volume backup --check db");
    output(&mut restic(&repository, "check"));
}

#[muster_lab::test(full(embedded))]
fn a_damaged_backup_blocks_only_what_needs_it() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    let repository = add_directory(&lab);
    for rows in ["old", "new"] {
        lab.shell("app", &format!("echo {rows} >/v/rows"));
        lab.muster("volume backup db");
    }
    let ids = lab.muster("volume backups --quiet db");
    let (oldest, newest) = ids.split_once('\n').expect("two backups");
    shell(
        &repository,
        &format!("cp snapshots/{oldest}* ../intact; truncate -s 0 snapshots/{oldest}*"),
    );
    let warned = |line: &str| {
        let printed = lab.cluster[0].run(&line.split(' ').collect::<Vec<_>>());
        assert!(
            printed.stderr.contains(&format!("snapshots/{oldest}")),
            "{printed:?}"
        );
        printed
    };
    assert_eq!(warned("volume backups --quiet db").stdout.trim(), newest);
    lab.shell("app", "echo lost >/v/rows");
    warned("volume restore db");
    assert_eq!(lab.shell("app", "cat /v/rows"), "new");
    fails(
        &lab,
        &format!("volume restore db --from {oldest}"),
        "damaged",
    );
    lab.muster("volume backup db");

    // Its data survives the maintenance.
    fails(
        &lab,
        "volume backup --check db",
        "the backup is complete, but old data was not removed",
    );
    shell(&repository, &format!("cp ../intact snapshots/{oldest}*"));
    lab.muster("volume backup --check db");
    lab.muster(&format!("volume restore db --from {oldest}"));
    assert_eq!(lab.shell("app", "cat /v/rows"), "old");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_dump_that_fails_before_a_pipe_displaces_nothing() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    add_directory(&lab);
    let dump = |command| {
        [
            "volume",
            "backup",
            "--keep",
            "last=1",
            "--command",
            command,
            "db",
        ]
    };
    lab.cluster[0].ok(&dump("cat /v/rows | gzip"));
    let good = lab.muster("volume backups --quiet db");
    let said = lab.cluster[0].rejected(&dump("cat /v/missing | gzip"));
    assert!(
        said.contains("/v/missing") && said.contains("exited with code 1"),
        "{said}"
    );
    assert_eq!(lab.muster("volume backups --quiet db"), good);
    fails(&lab, "volume restore db", "has no restore_command");
}

/// Passes connections on to the store, except for the next `busy` ones. Counts the requests for packs.
#[derive(Debug, Default)]
struct Proxy {
    busy: AtomicUsize,
    pack_reads: AtomicUsize,
}

impl Proxy {
    fn serve(&self, mut client: TcpStream, store: &str) -> std::io::Result<()> {
        let mut bytes = vec![0; 1 << 16];
        if self
            .busy
            .fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1))
            .is_ok()
        {
            let _request = client.read(&mut bytes)?;
            return client
                .write_all(b"HTTP/1.1 503 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        }
        let mut store = TcpStream::connect(store)?;
        let mut from = store.try_clone()?;
        let mut to = client.try_clone()?;
        thread::spawn(move || {
            std::io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both))
        });
        while let length @ 1.. = client.read(&mut bytes)? {
            let is_pack = bytes[..length].starts_with(b"GET /locked/prod/volumes/db/data/");
            self.pack_reads.fetch_add(is_pack.into(), SeqCst);
            store.write_all(&bytes[..length])?;
        }
        store.shutdown(Shutdown::Both)
    }
}

#[muster_lab::test(full(embedded))]
fn a_busy_store_with_object_lock_takes_backups_and_a_restore_reads_whole_packs() {
    require!(busybox::present().and_then(|()| backup_store::present()));
    let lab = with_volume(1, 0);
    let server = S3Server::start(&lab.hosts, 0);
    let address = lab.hosts.address(0);
    server.create_locked_bucket("locked");
    let namespace = NetworkNamespace::named(lab.hosts.namespace(0));
    let listener = namespace
        .within(|| TcpListener::bind((address, 9001)))
        .expect("a port");
    let proxy = Arc::new(Proxy::default());
    let serving = proxy.clone();
    namespace.spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let proxy = serving.clone();
            thread::spawn(move || proxy.serve(client, &format!("{address}:9000")));
        }
    });
    lab.muster(&format!(
        "secret create s3 {}",
        server.dir.join("s3.env").display()
    ));
    let add = format!(
        "backup-store add s s3+http://{address}:9001/locked/prod --credentials s3 --schedule @yearly"
    );
    proxy.busy.store(usize::MAX, SeqCst);
    fails(&lab, &add, "is unavailable (503 Service Unavailable)");
    proxy.busy.store(0, SeqCst);
    lab.muster(&add);
    lab.muster("volume backup db");

    lab.shell("app", "for n in $(seq 3000); do echo file $n >/v/$n; done");
    proxy.busy.store(3, SeqCst);
    lab.muster("volume backup --check --keep last=1 db");
    assert_eq!(proxy.busy.load(SeqCst), 0);
    assert_eq!(lab.muster("volume backups --quiet db").lines().count(), 1);

    proxy.pack_reads.store(0, SeqCst);
    lab.muster("volume restore db --as copy");
    let [original, copy] = ["db", "copy"].map(|volume| data_of(&lab.cluster[0], volume));
    output(Command::new("diff").arg("-r").args([original, copy]));
    // Each of the two backups has written one pack of data and one of trees.
    let reads = proxy.pack_reads.load(SeqCst);
    println!("{reads} requests for packs");
    assert!((1..=4).contains(&reads), "{reads}");
}

/// The command fails at about the time at which the job writes its lock.
#[muster_lab::test(full(embedded))]
fn a_dump_that_fails_at_once_leaves_no_lock() {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    let locks = add_directory(&lab).join("locks");
    lab.muster("volume backup db");
    for milliseconds in (0..80).step_by(4) {
        let command = format!("usleep {milliseconds}000; exit 3");
        lab.cluster[0].rejected(&["volume", "backup", "--command", &command, "db"]);
        assert_eq!(
            fs::read_dir(&locks).expect("a directory").count(),
            0,
            "{command}"
        );
    }
}
