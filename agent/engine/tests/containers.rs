//! Real containers, without the daemon. Needs root and a static busybox.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::{fs::symlink, net::UnixListener},
    path::PathBuf,
    process::{Child, Command as Process, Stdio},
};

use muster_engine::{
    Command, Containers, Control, ControlRequest, Definition, Error, Exit, Limits, LossReason,
    Mount, MountSource, Reader, Rlimit, ShimMessage, ShimReport, StartedContainer, State,
};
use muster_lab::require;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_engine-under-test");

/// A directory with one image and the containers of a test. They are removed on drop.
struct Engine {
    dir: TempDir,
    containers: Containers,
    shims: Vec<Child>,
}

impl Drop for Engine {
    fn drop(&mut self) {
        for id in self.containers.ids().unwrap_or_default() {
            self.containers.remove(&id).expect("a container goes");
        }
        for shim in &mut self.shims {
            shim.wait().expect("a shim exits");
        }
    }
}

impl Engine {
    fn new() -> Result<Self, String> {
        require::root()?;
        require::static_busybox()?;
        let dir = tempfile::Builder::new()
            .prefix("muster-engine-")
            .tempdir()
            .unwrap();
        let layer = dir.path().join("layers/base");
        for name in ["bin", "etc", "tmp", "srv/data"] {
            fs::create_dir_all(layer.join(name)).unwrap();
        }
        fs::copy("/bin/busybox", layer.join("bin/busybox")).unwrap();
        for tool in [
            "sh", "cat", "echo", "env", "grep", "hostname", "id", "ip", "kill", "ls", "mount",
            "pwd", "sleep", "stty", "touch", "true", "ulimit", "unshare", "head", "dd", "chroot",
        ] {
            symlink("busybox", layer.join("bin").join(tool)).unwrap();
        }
        fs::write(
            layer.join("etc/passwd"),
            "root:x:0:0::/:/bin/sh\nweb:x:70:70::/srv:/bin/sh\n",
        )
        .unwrap();
        fs::write(layer.join("srv/data/file"), "of the image").unwrap();
        let containers = Containers::open(dir.path().join("containers")).unwrap();
        Ok(Self {
            dir,
            containers,
            shims: Vec::new(),
        })
    }

    fn define(&self, script: &str) -> Definition {
        Definition {
            id: format!("test-{:016x}", fastrand()),
            layers_in: self.dir.path().join("layers"),
            layers: vec!["base".to_owned()],
            args: ["sh", "-c", script].map(str::to_owned).into(),
            env: vec!["PATH=/bin".to_owned()],
            hostname: "box".to_owned(),
            hosts: "127.0.0.1 localhost\n".to_owned(),
            stop_signal: 15,
            capabilities: vec!["CAP_CHOWN".to_owned(), "CAP_KILL".to_owned()],
            ..Definition::default()
        }
    }

    fn start(&mut self, definition: &Definition) -> Result<(), Error> {
        self.containers.create(definition).unwrap();
        let mut shim = Process::new(PROGRAM)
            .args(self.containers.shim(&definition.id))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let output = shim.stdout.take().unwrap();
        BufReader::new(output).read_line(&mut line).unwrap();
        self.shims.push(shim);
        match ShimReport::parse(&line) {
            ShimReport::Running => Ok(()),
            ShimReport::Failed(error) => Err(error),
        }
    }

    /// Waits for the last container to exit.
    fn wait(&mut self, id: &str) -> Exit {
        self.shims.last_mut().unwrap().wait().unwrap();
        // A container that has not reached `execve` shares the lock of its shim, and dies a moment after it.
        until("the container to exit", || {
            !matches!(self.containers.state(id).unwrap(), State::Running(_))
        });
        match self.containers.state(id).unwrap() {
            State::Exited(exit) => exit,
            other => panic!("{other:?}"),
        }
    }

    fn log(&self, id: &str) -> String {
        let mut log = Reader::open(&self.containers.dir(id), None).unwrap();
        let lines = std::iter::from_fn(|| log.next().unwrap());
        lines
            .map(|line| String::from_utf8(line.text).unwrap() + "\n")
            .collect()
    }

    /// Runs a container until it exits. Returns its exit code and its output.
    fn run(&mut self, definition: &Definition) -> (i32, String) {
        self.start(definition).unwrap();
        let exit = self.wait(&definition.id);
        (exit.code, self.log(&definition.id))
    }

    fn started(&self, id: &str) -> StartedContainer {
        match self.containers.state(id).unwrap() {
            State::Running(started) => started,
            other => panic!("{other:?}"),
        }
    }
}

fn fastrand() -> u64 {
    let bytes = fs::File::open("/dev/urandom").unwrap();
    let mut number = [0; 8];
    std::io::Read::read_exact(&mut &bytes, &mut number).unwrap();
    u64::from_ne_bytes(number)
}

fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if is_reached() {
            return;
        }
        poll(&mut [], PollTimeout::from(3u8)).unwrap();
    }
    panic!("waited in vain for {what}");
}

/// Waits until a line appears in the container's log.
fn wait_for_line(engine: &Engine, id: &str, wanted: &str) {
    let mut log = Reader::open(&engine.containers.dir(id), None).unwrap();
    until(wanted, || {
        std::iter::from_fn(|| log.next().unwrap()).any(|line| line.text == wanted.as_bytes())
    });
}

#[muster_lab::test(gate)]
fn a_container_is_isolated() {
    let mut engine = require!(Engine::new());
    let script = "echo pid $$; hostname; id -u; pwd; ls /; ip link; grep -E \
                  'CapBnd|Seccomp:|NoNewPrivs' /proc/self/status
        cat /proc/kcore | head -c 1; touch /proc/sys/kernel/hostname; unshare -U true; mount -t \
                  tmpfs none /tmp; exit 3";
    let definition = engine.define(script);
    let (code, log) = engine.run(&definition);
    assert_eq!(code, 3, "{log}");
    for part in [
        "pid 1\nbox\n0\n/\n",
        "CapBnd:\t0000000000000021",
        "Seccomp:\t2",
        "NoNewPrivs:\t1",
        "Read-only file system",
        "unshare(0x10000000): Operation not permitted",
        "permission denied (are you root?)",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert!(!log.contains("eth0"), "{log}");
}

#[muster_lab::test(gate)]
fn a_container_sees_the_directory_of_its_own_files() {
    let mut engine = require!(Engine::new());
    let definition = Definition {
        own_files_in: "containers/abc".into(),
        ..engine.define("cat /etc/hostname; grep -c /containers/abc/ /proc/self/mountinfo")
    };
    assert_eq!(engine.run(&definition), (0, "box\n3\n".to_owned()));
}

#[muster_lab::test(gate)]
fn settings_reach_the_process() {
    let mut engine = require!(Engine::new());
    let volume = engine.dir.path().join("volume");
    let definition = Definition {
        user: "web".to_owned(),
        workdir: "/srv/new/place".to_owned(),
        env: vec!["PATH=/bin".to_owned(), "COLOUR=blue".to_owned()],
        read_only: true,
        init: true,
        rlimits: vec![Rlimit {
            name: "nofile".to_owned(),
            soft: 123,
            hard: 456,
        }],
        mounts: vec![
            Mount {
                source: MountSource::Volume {
                    dir: volume.clone(),
                    copies: true,
                },
                target: "/srv/data".to_owned(),
                read_only: false,
            },
            Mount {
                source: MountSource::Tmpfs {
                    size_bytes: 1 << 20,
                    mode: None,
                    options: Vec::new(),
                },
                target: "/tmp".to_owned(),
                read_only: false,
            },
        ],
        ..engine.define(
            "exec 2>&1; id -u; id -g; pwd; echo $COLOUR; ulimit -n; cat /srv/data/file; echo; cat \
             /etc/hosts; touch /new; touch /tmp/new && echo wrote; echo pid $$",
        )
    };
    let (code, log) = engine.run(&definition);
    assert_eq!(code, 0, "{log}");
    let begin = "70\n70\n/srv/new/place\nblue\n123\nof the image\n127.0.0.1 localhost\n";
    assert!(log.starts_with(begin), "{log}");
    assert!(log.contains("/new: Read-only file system"), "{log}");
    assert!(log.ends_with("wrote\npid 2\n"), "{log}");
    assert_eq!(
        fs::read_to_string(volume.join("file")).unwrap(),
        "of the image"
    );
}

/// What applications rely on, and what Docker Engine gives them.
#[muster_lab::test(gate)]
fn containers_have_the_usual_environment() {
    let mut engine = require!(Engine::new());
    let layer = engine.dir.path().join("layers/base");
    symlink("../run/stub-resolv.conf", layer.join("etc/resolv.conf")).unwrap();
    let definition = Definition {
        user: "web".to_owned(),
        resolv_conf: "nameserver 10.0.0.1\n".to_owned(),
        ..engine.define(
            "echo named >/dev/stdout; (while true; do echo x; done) | head -n 1; cat \
             /etc/resolv.conf
             grep SigIgn /proc/self/status | grep -c 0000000$; ls /sys/fs/cgroup | head -n 1 | \
             grep -c .
             (touch /sys/fs/cgroup/memory/x || touch /sys/fs/cgroup/x) 2>&1; cat \
             /proc/sys/net/ipv6/conf/default/disable_ipv6",
        )
    };
    let (code, log) = engine.run(&definition);
    assert_eq!(code, 0, "{log}");
    let begin = "named\nx\nnameserver 10.0.0.1\n1\n1\n";
    assert!(log.starts_with(begin), "{log}");
    assert!(
        log.contains("Read-only file system") && log.ends_with("1\n"),
        "{log}"
    );
}

#[muster_lab::test(gate)]
fn only_a_missing_source_is_created() {
    let mut engine = require!(Engine::new());
    let host = engine.dir.path().to_owned();
    fs::write(host.join("file"), "of the host\n").unwrap();
    symlink("file", host.join("link")).unwrap();
    let _socket = UnixListener::bind(host.join("socket")).unwrap();
    let bind = |name: &str| Mount {
        source: MountSource::Bind {
            path: host.join(name),
            propagation: "rprivate".to_owned(),
            create: true,
        },
        target: format!("/{name}"),
        read_only: false,
    };
    let script = "echo of the task >>/file && cat /link && [ -S /socket ] && [ -d /missing ]";
    let definition = Definition {
        mounts: ["file", "link", "socket", "missing"].map(bind).into(),
        ..engine.define(script)
    };
    let content = "of the host\nof the task\n";
    assert_eq!(engine.run(&definition), (0, content.to_owned()));
    assert_eq!(fs::read_to_string(host.join("file")).unwrap(), content);
    assert!(host.join("missing").is_dir());

    symlink("absent", host.join("dangling")).unwrap();
    let definition = Definition {
        mounts: vec![bind("dangling")],
        ..engine.define("true")
    };
    let error = engine.start(&definition).unwrap_err().to_string();
    assert!(error.contains("has no target"), "{error}");
}

#[muster_lab::test(gate)]
fn a_mount_does_not_hide_those_below_it() {
    let mut engine = require!(Engine::new());
    let volume = |name: &str, target: &str| {
        let dir = engine.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(name), "").unwrap();
        Mount {
            source: MountSource::Volume { dir, copies: false },
            target: target.to_owned(),
            read_only: false,
        }
    };
    let definition = Definition {
        mounts: vec![
            volume("inner", "/data/sub"),
            volume("outer", "/data"),
            volume("etc", "/etc"),
        ],
        ..engine.define("ls /data/sub; ls /data; ls /etc")
    };
    let (_, log) = engine.run(&definition);
    assert_eq!(
        log,
        "inner\nouter\nsub\netc\nhostname\nhosts\nresolv.conf\n"
    );
}

#[muster_lab::test(gate)]
fn every_signal_reaches_the_command_behind_init() {
    let mut engine = require!(Engine::new());
    let definition = Definition {
        init: true,
        stop_signal: 37,
        ..engine.define("trap 'exit 9' 37; echo up; while true; do sleep 0.01; done")
    };
    engine.start(&definition).unwrap();
    wait_for_line(&engine, &definition.id, "up");
    assert!(engine.containers.stop(&definition.id).unwrap());
    assert_eq!(engine.wait(&definition.id).code, 9);
}

/// After a power loss, the newest files can be empty.
#[muster_lab::test(gate)]
fn damaged_records_cost_only_their_own_container() {
    let mut engine = require!(Engine::new());
    let [good, bad, worse] = ["true", "sleep 100", "true"].map(|script| engine.define(script));
    engine.run(&good);
    engine.start(&bad).unwrap();
    engine.containers.kill(&bad.id).unwrap();
    engine.wait(&bad.id);
    engine.containers.create(&worse).unwrap();
    let bad_dir = engine.containers.dir(&bad.id);
    fs::write(bad_dir.join("exit.json"), "").unwrap();
    fs::write(bad_dir.join("started.json"), "").unwrap();
    fs::write(engine.containers.dir(&worse.id).join("definition.json"), "").unwrap();
    engine.containers.sweep().unwrap();
    let State::Exited(exit) = engine.containers.state(&bad.id).unwrap() else {
        panic!("the container has exited");
    };
    assert_eq!(exit.lost, Some(LossReason::HostRestarted));
    assert!(!engine.containers.dir(&worse.id).exists());
    assert!(
        matches!(engine.containers.state(&good.id).unwrap(), State::Exited(exit) if exit.code == 0)
    );
}

#[muster_lab::test(gate)]
fn a_container_that_cannot_run_says_why() {
    let mut engine = require!(Engine::new());
    let wrong = |change: fn(&mut Definition)| {
        let mut definition = engine.define("true");
        change(&mut definition);
        definition
    };
    let cases = [
        (
            wrong(|definition| definition.args = vec!["nothing".to_owned()]),
            "the image has no executable nothing in /bin",
        ),
        (
            wrong(|definition| definition.user = "nobody".to_owned()),
            "the image has no user nobody",
        ),
        (
            wrong(|definition| definition.args.clear()),
            "the image has no command",
        ),
        (
            wrong(|definition| {
                definition.mounts = vec![Mount {
                    source: MountSource::Bind {
                        path: "/no/such/directory".into(),
                        propagation: "rprivate".to_owned(),
                        create: false,
                    },
                    target: "/data".to_owned(),
                    read_only: false,
                }]
            }),
            "this host has no /no/such/directory",
        ),
        (
            wrong(|definition| definition.workdir = "/bin/sh/below".to_owned()),
            "the container cannot have the working directory /bin/sh/below",
        ),
    ];
    for (definition, expected) in cases {
        let Err(Error::Rejected(why)) = engine.start(&definition) else {
            panic!("{expected}");
        };
        assert!(why.starts_with(expected), "{why}");
        assert_eq!(
            engine.containers.state(&definition.id).unwrap(),
            State::Created
        );
    }
}

#[muster_lab::test(gate)]
fn limits_hold() {
    let mut engine = require!(Engine::new());
    let definition = Definition {
        limits: Limits {
            memory_bytes: 16 << 20,
            nano_cpus: 500_000_000,
            processes: 5,
        },
        ..engine.define("dd if=/dev/zero of=/dev/null bs=64M count=1; exit 1")
    };
    engine.start(&definition).unwrap();
    assert!(engine.wait(&definition.id).oom_killed);
}

#[muster_lab::test(gate)]
fn a_container_stops_on_request() {
    let mut engine = require!(Engine::new());
    let definition =
        engine.define("trap 'echo bye; exit 7' TERM; echo up; while true; do sleep 0.01; done");
    engine.start(&definition).unwrap();
    wait_for_line(&engine, &definition.id, "up");
    assert!(engine.containers.stop(&definition.id).unwrap());
    assert_eq!(engine.wait(&definition.id).code, 7);
    assert_eq!(engine.log(&definition.id), "up\nbye\n");
    assert!(!engine.containers.stop(&definition.id).unwrap());

    let definition = engine.define("trap '' TERM; echo up; while true; do sleep 1; done");
    engine.start(&definition).unwrap();
    wait_for_line(&engine, &definition.id, "up");
    assert!(engine.containers.stop(&definition.id).unwrap());
    assert!(engine.containers.kill(&definition.id).unwrap());
    assert_eq!(engine.wait(&definition.id).code, 137);
}

#[muster_lab::test(gate)]
fn a_running_container_takes_input_and_signals() {
    // Terminals end lines with both.
    for (terminal, line) in [(false, "got hello"), (true, "got hello\r")] {
        let mut engine = require!(Engine::new());
        let script = "trap 'echo told; exit 5' USR1; read line; echo got $line; while :; do sleep \
                      0.01; done";
        let definition = Definition {
            stdin_open: true,
            terminal,
            ..engine.define(script)
        };
        engine.start(&definition).unwrap();
        let input = engine.containers.input(&definition.id).unwrap();
        fs::File::from(input).write_all(b"hello\n").unwrap();
        wait_for_line(&engine, &definition.id, line);
        engine
            .containers
            .send(&definition.id, Signal::SIGUSR1 as i32)
            .unwrap();
        assert_eq!(engine.wait(&definition.id).code, 5);
        let rejected = engine.containers.input(&definition.id);
        assert!(matches!(rejected, Err(Error::Rejected(_))), "{rejected:?}");
    }
    let mut engine = require!(Engine::new());
    let definition = engine.define("sleep 60");
    engine.start(&definition).unwrap();
    let rejected = engine.containers.input(&definition.id);
    assert!(matches!(rejected, Err(Error::Rejected(_))), "{rejected:?}");
}

#[muster_lab::test(gate)]
fn a_killed_shim_takes_its_container_along() {
    let mut engine = require!(Engine::new());
    let definition = engine.define("echo up; while true; do sleep 1; done");
    engine.start(&definition).unwrap();
    let started = engine.started(&definition.id);
    kill(Pid::from_raw(started.shim.cast_signed()), Signal::SIGKILL).unwrap();
    let exit = engine.wait(&definition.id);
    assert_eq!((exit.code, exit.lost), (137, Some(LossReason::ShimKilled)));
    for parent in ["/sys/fs/cgroup/muster", "/sys/fs/cgroup/memory/muster"] {
        assert!(!PathBuf::from(parent).join(&definition.id).exists());
    }
    until("its processes to be reaped", || {
        processes_with(&definition.id) == 0
    });
}

/// Runs a command in a container. Returns its response and its output.
fn command(engine: &Engine, id: &str, command: &Command) -> (ShimMessage, String) {
    let dir = engine.containers.dir(id);
    let (control, other) = Control::pair().unwrap();
    let mut child = Process::new(PROGRAM)
        .args(command.write(&dir, &dir, fastrand()).unwrap())
        .stdin(other)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    control.send(&ControlRequest::Begin, None).unwrap();
    let (mut response, terminal) = control.receive::<ShimMessage>().unwrap().unwrap();
    let mut text = Vec::new();
    if let Some(terminal) = terminal {
        // A terminal reports EOF as an error.
        let _ = std::io::Read::read_to_end(&mut fs::File::from(terminal), &mut text);
    }
    if response == ShimMessage::Started {
        if command.args[0] == "sleep" {
            control.send(&ControlRequest::Signal(9), None).unwrap();
        }
        response = control.receive::<ShimMessage>().unwrap().unwrap().0;
    }
    let mut output = child.stdout.take().unwrap();
    std::io::Read::read_to_end(&mut output, &mut text).unwrap();
    child.wait().unwrap();
    (response, String::from_utf8(text).unwrap())
}

#[muster_lab::test(gate)]
fn commands_run_in_the_container() {
    let mut engine = require!(Engine::new());
    let definition = engine.define("echo up; while true; do sleep 1; done");
    engine.start(&definition).unwrap();
    let run = |args: &[&str], change: fn(&mut Command)| {
        let mut wanted = Command {
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            ..Command::default()
        };
        change(&mut wanted);
        command(&engine, &definition.id, &wanted)
    };
    let inside = run(
        &[
            "sh",
            "-c",
            "hostname; id -u; pwd; grep Seccomp: /proc/self/status; exit 5",
        ],
        |command| {
            command.user = Some("web".to_owned());
            command.workdir = Some("/srv".to_owned());
        },
    );
    assert_eq!(
        inside,
        (
            ShimMessage::Exited(5),
            "box\n70\n/srv\nSeccomp:\t2\n".to_owned()
        )
    );
    let killed = run(&["sleep", "1000"], |_| {});
    assert_eq!(killed.0, ShimMessage::Exited(137));
    let terminal = run(&["stty", "size"], |command| {
        command.terminal = Some(muster_engine::TerminalSize {
            rows: 30,
            columns: 90,
        });
    });
    assert_eq!(terminal, (ShimMessage::Exited(0), "30 90\r\n".to_owned()));
    let files = fs::read_dir(engine.containers.dir(&definition.id))
        .unwrap()
        .flatten();
    let left = files.filter(|file| file.file_name().to_string_lossy().starts_with("command"));
    assert_eq!(left.count(), 0);
    let (response, _) = run(&["nothing"], |_| {});
    let rejected = "the image has no executable nothing in /bin".to_owned();
    assert_eq!(response, ShimMessage::Failed(Error::Rejected(rejected)));
}

/// Nothing stays on the host, whenever a shim is killed.
#[muster_lab::test(gate)]
fn killed_shims_leave_nothing_behind() {
    let engine = require!(Engine::new());
    for round in 0..40u64 {
        let definition = engine.define("sleep 0.002");
        engine.containers.create(&definition).unwrap();
        let mut shim = Process::new(PROGRAM)
            .args(engine.containers.shim(&definition.id))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        // Spreads the kills over the life of a short container, without a promise to hit each step.
        let process = rustix_pidfd(&shim);
        let mut exited = [PollFd::new(
            std::os::fd::AsFd::as_fd(&process),
            PollFlags::POLLIN,
        )];
        poll(&mut exited, PollTimeout::from(u8::try_from(round).unwrap())).unwrap();
        shim.kill().unwrap();
        shim.wait().unwrap();
        let id = &definition.id;
        engine.containers.sweep().unwrap();
        // A part of the container that notices the death a little later.
        until("the container to be over", || {
            matches!(
                engine.containers.state(id).unwrap(),
                State::Created | State::Exited(_)
            )
        });
        engine.containers.remove(id).unwrap();
        assert!(!engine.containers.dir(id).exists());
        let groups = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
        for group in groups {
            assert!(!group.path().join("muster").join(id).exists());
        }
        assert!(
            !fs::read_to_string("/proc/self/mountinfo")
                .unwrap()
                .contains(id)
        );
        until("its processes to be reaped", || processes_with(id) == 0);
    }
}

fn rustix_pidfd(child: &Child) -> std::os::fd::OwnedFd {
    let pid = rustix::process::Pid::from_child(child);
    rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).unwrap()
}

/// Counts the processes whose cgroup or command line names the container.
fn processes_with(id: &str) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let names = |path: PathBuf| {
        fs::read(path).is_ok_and(|text| String::from_utf8_lossy(&text).contains(id))
    };
    processes
        .filter(|process| {
            names(process.path().join("cgroup")) || names(process.path().join("cmdline"))
        })
        .count()
}
