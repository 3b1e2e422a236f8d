//! Commands in the containers of tasks, and the resources that tasks use, on other nodes than the one
//! that gets the request.

use std::{
    fs::File,
    io::{Read, Write},
    process::{Child, Stdio},
};

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Daemon,
    engine::{self, Images, inside::ContainerProcess},
};
use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    pty::{OpenptyResult, Winsize, openpty},
};

/// Starts a service on the worker of a small cluster.
fn with_web() -> (Cluster, Images) {
    let images = Images::make(&["1.0.0"]);
    let cluster = Cluster::local(binary(), &engine::real(), 1, 1);
    cluster.wait_ready(0);
    let worker = format!("node.id=={}", cluster[1].node_id());
    let create = ["service", "create", "--quiet", "--name", "web"];
    let place = ["--constraint", &worker, &images.name("1.0.0")];
    cluster[0].ok(&[&create[..], &place].concat());
    (cluster, images)
}

fn exec(daemon: &Daemon, flags: &[&str], input: Stdio) -> Child {
    let mut command = daemon.muster(&["exec"]);
    command.args(flags).args(["web", "/demo-app", "echo"]);
    command.stdin(input).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().expect("muster runs")
}

/// Returns the number of processes of the command in this cluster's container.
fn running(cluster: &Cluster) -> usize {
    let containers = engine::containers(&cluster[0].cluster_id());
    let inside = containers
        .iter()
        .filter_map(|one| ContainerProcess::of(&one.id));
    let commands = inside.flat_map(ContainerProcess::commands);
    commands
        .filter(|line| line.starts_with("/demo-app echo"))
        .count()
}

#[muster_lab::test(gate(embedded, docker))]
fn a_command_on_another_node_has_input_output_and_an_exit_code() {
    let (cluster, _images) = with_web();
    let long = "x".repeat(1 << 20);
    let mut child = exec(&cluster[0], &["-i", "-e", "COLOUR=blue"], Stdio::piped());
    let mut input = child.stdin.take().expect("a pipe");
    let typed = format!("env COLOUR\n{long}\n");
    let writer = std::thread::spawn(move || input.write_all(typed.as_bytes()));
    let output = child.wait_with_output().expect("muster exits");
    writer
        .join()
        .expect("no panic")
        .expect("muster reads its input");
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(
        text == format!("no terminal\nblue\n{long}\n"),
        "{} bytes",
        text.len()
    );
    assert_eq!(String::from_utf8_lossy(&output.stderr), "end of input\n");
    assert_eq!(output.status.code(), Some(0));
    let failed = cluster[0].run(&["exec", "web.1", "/demo-app", "exit", "7"]);
    assert_eq!(
        (failed.status.code(), failed.stdout.as_str()),
        (Some(7), "exiting with code 7\n")
    );
    let rejected = cluster[0].run(&["exec", "web", "/missing"]);
    assert!(
        matches!(rejected.status.code(), Some(126 | 127)),
        "{rejected:?}"
    );
    let said = rejected.stdout + &rejected.stderr;
    assert!(said.contains("/missing"), "{said}");
}

#[muster_lab::test(full(embedded, docker))]
fn a_terminal_has_a_size_and_its_command_ends_with_it() {
    let (cluster, _images) = with_web();
    let size = Winsize {
        ws_row: 33,
        ws_col: 99,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let OpenptyResult { master, slave } = openpty(Some(&size), None).expect("a terminal");
    fcntl(&master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).expect("a terminal does not block");
    let mut keyboard = File::from(master);
    let mut command = cluster[0].muster(&["exec", "-it", "web", "/demo-app", "echo"]);
    command.stdin(slave.try_clone().expect("a copy"));
    command
        .stdout(slave.try_clone().expect("a copy"))
        .stderr(slave);
    let mut child = command.spawn().expect("muster runs");
    drop(command);
    let mut screen = String::new();
    let mut read_until = |keyboard: &mut File, text: &str, times: usize| {
        wait::until("the terminal to show the text", || {
            let mut piece = [0; 4096];
            let length = keyboard.read(&mut piece).unwrap_or_default();
            screen.push_str(&String::from_utf8_lossy(&piece[..length]));
            if screen.matches(text).count() >= times {
                Ok(())
            } else {
                Err(screen.clone())
            }
        });
    };
    // Docker Engine before version 23 sets the size only after the command has begun.
    read_until(&mut keyboard, "terminal of ", 1);
    keyboard
        .write_all(b"size\r")
        .expect("the terminal takes keys");
    read_until(&mut keyboard, "terminal of 33 rows and 99 columns", 1);
    keyboard
        .write_all(b"hello\r")
        .expect("the terminal takes keys");
    // The terminal shows what is typed, and the command repeats it.
    read_until(&mut keyboard, "hello", 2);
    assert_eq!(running(&cluster), 1);
    // The command in the container must not outlast its terminal.
    child.kill().expect("muster can be killed");
    child.wait().expect("muster exits");
    wait::until("the command to exit", || match running(&cluster) {
        0 => Ok(()),
        left => Err(left),
    });
}

#[muster_lab::test(full(embedded), release(docker))]
fn the_use_of_every_nodes_tasks_is_shown() {
    let (cluster, _images) = with_web();
    let format = "{{.Name}} {{.PIDs}} {{.MemUsage}}";
    let shown = cluster[0].ok(&["stats", "--no-stream", "--format", format, "web"]);
    let words: Vec<&str> = shown.split_whitespace().collect();
    assert_eq!(words.first(), Some(&"web.1"), "{shown}");
    assert_ne!(words.get(1), Some(&"0"), "{shown}");
    assert!(
        words.get(2).is_some_and(|used| used.ends_with("iB")),
        "{shown}"
    );
}
