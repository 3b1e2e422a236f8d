//! Small HTTP app that the demo, the examples and the tests run in containers. It is one file and
//! uses only the standard library. The `muster` binary contains the statically linked app, so
//! an image needs nothing but this binary.
//!
//!     demo-app                serve HTTP on $PORT (8000)
//!     demo-app check          exit 0 if GET /healthz on this container returns 200
//!     demo-app exit CODE      print the code and exit with it
//!     demo-app alloc MIB      allocate and touch that much memory, then wait for the stop signal
//!     demo-app echo           repeat each line of the input, for `muster exec`
//!
//! `demo-app check` serves as a health check in images without a shell.
//!
//! `demo-app echo` first prints whether it has a terminal. It prints the variable for `env NAME`, and exits
//! with CODE after `exit CODE`.
//!
//! `GET /` returns the version and the host name. `/healthz` reports whether the app is ready.
//! `/who` returns the client's address. `/ask?name=NAME&count=N` requests `/` from another service, each
//! time over a new connection, and returns how often each response came. It stops after ten failures.
//! `/file?path=PATH` returns a file of the container, such as a secret.
//! `/slow?ms=N` responds after a delay. `/exit?code=N` and `/alloc?mib=N` misbehave on request.
//! Each datagram to the same port gets a reply with the sender's address.
//!
//! Environment variables:
//! - `VERSION`: the version that `/` returns.
//! - `STATUS`: the status of `/`.
//! - `READY_AFTER_MS`: `/healthz` fails until then.
//! - `UNHEALTHY=1`: `/healthz` always fails.
//! - `EXIT_AFTER_MS`: the app exits then, with `EXIT_CODE`.
//! - `IGNORE_TERM=1`: the app ignores stop signals.

use std::{
    collections::BTreeMap,
    env,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream, ToSocketAddrs, UdpSocket},
    process::exit,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

const DEFAULT_PORT: u16 = 8000;
const MIB: usize = 1 << 20;
/// Interval at which the main thread checks for a stop signal. The signal handler may only set a
/// flag.
const STOP_POLL: Duration = Duration::from_millis(10);
/// Maximum time for a response from another service.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of failed requests after which another service is not called again. Each can take [`REQUEST_TIMEOUT`].
const FAILED_MAX: u32 = 10;
/// Time for requests in flight at the stop signal to complete.
const STOP_GRACE: Duration = Duration::from_secs(8);

static STOPPING: AtomicBool = AtomicBool::new(false);
static IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);

mod signals {
    //! PID 1 ignores SIGTERM unless it has a handler, and the standard library has no call to set
    //! one.
    #![allow(unsafe_code)]

    use std::sync::atomic::Ordering;

    const SIGINT: i32 = 2;
    const SIGTERM: i32 = 15;

    unsafe extern "C" {
        fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
    }

    extern "C" fn stop(_number: i32) {
        super::STOPPING.store(true, Ordering::SeqCst);
    }

    pub(crate) fn stop_on_term() {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe {
            signal(SIGTERM, stop);
            signal(SIGINT, stop);
        }
    }
}

mod terminal {
    //! The standard library does not report the size of a terminal.
    #![allow(unsafe_code)]

    const TIOCGWINSZ: u64 = 0x5413;

    unsafe extern "C" {
        fn ioctl(file: i32, request: u64, size: *mut [u16; 4]) -> i32;
    }

    /// Returns the rows and columns of the terminal that is the standard input.
    pub(crate) fn size() -> Option<(u16, u16)> {
        let mut size = [0; 4];
        // SAFETY: the kernel writes a `winsize`, which has four numbers of 16 bits.
        let done = unsafe { ioctl(0, TIOCGWINSZ, &mut size) };
        (done == 0).then_some((size[0], size[1]))
    }
}

fn number<T: std::str::FromStr>(name: &str) -> Option<T> {
    env::var(name).ok()?.parse().ok()
}

fn port() -> u16 {
    number("PORT").unwrap_or(DEFAULT_PORT)
}

fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map(|name| name.trim().to_owned())
        .unwrap_or_default()
}

fn allocate(mib: usize) {
    let mut block = vec![0u8; mib * MIB];
    for page in block.chunks_mut(4096) {
        page[0] = 1;
    }
    println!("holding {mib} MiB");
    std::mem::forget(block);
}

/// Returns the value of `key` in the query of `path`.
fn query<T: std::str::FromStr>(path: &str, key: &str) -> Option<T> {
    let (_, query) = path.split_once('?')?;
    query
        .split('&')
        .find_map(|pair| pair.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
}

/// Sends a request to another service, and returns the first line of the response body.
fn get(name: &str, path: &str) -> io::Result<String> {
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    let connected = (name, port()).to_socket_addrs()?.find_map(|address| {
        let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT);
        stream.map_err(|error| failure = error).ok()
    });
    let mut stream = connected.ok_or(failure)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    if !head.contains(" 200 ") {
        return Err(io::Error::other(
            head.lines().next().unwrap_or_default().to_owned(),
        ));
    }
    Ok(body.lines().next().unwrap_or_default().to_owned())
}

/// Calls another service several times. Each line of the result has a count and a response, or an error.
fn call_service(path: &str) -> (u16, String) {
    let Some(name) = query::<String>(path, "name") else {
        return (404, "name a service: /ask?name=NAME\n".to_owned());
    };
    let of = query::<String>(path, "path").unwrap_or_else(|| "/".to_owned());
    let mut responses: BTreeMap<String, u32> = BTreeMap::new();
    let mut failed = 0;
    for _ in 0..query(path, "count").unwrap_or(1) {
        let response = get(&name, &of).unwrap_or_else(|error| {
            failed += 1;
            format!("failed: {error}")
        });
        *responses.entry(response).or_default() += 1;
        if failed == FAILED_MAX {
            break;
        }
    }
    let lines = responses
        .iter()
        .map(|(response, count)| format!("{count} {response}\n"));
    (200, lines.collect())
}

fn respond(path: &str, started: Instant) -> (u16, String) {
    let route = path.split('?').next().unwrap_or(path);
    match route {
        "/" => {
            let version = env::var("VERSION").unwrap_or_else(|_| "unversioned".to_owned());
            (
                number("STATUS").unwrap_or(200),
                format!("version {version} on {}\n", hostname()),
            )
        }
        "/healthz" => {
            let ready_after = Duration::from_millis(number("READY_AFTER_MS").unwrap_or(0));
            if env::var_os("UNHEALTHY").is_some() {
                (503, "set to be unhealthy\n".to_owned())
            } else if started.elapsed() < ready_after {
                (503, "warming up\n".to_owned())
            } else {
                (200, "ok\n".to_owned())
            }
        }
        "/ask" => call_service(path),
        "/file" => {
            let file = query::<String>(path, "path").unwrap_or_default();
            match std::fs::read_to_string(&file) {
                Ok(text) => (200, text),
                Err(error) => (404, format!("{file}: {error}\n")),
            }
        }
        "/slow" => {
            thread::sleep(Duration::from_millis(query(path, "ms").unwrap_or(1000)));
            (200, "slowly\n".to_owned())
        }
        "/exit" => {
            println!("exit requested over HTTP");
            exit(query(path, "code").unwrap_or(0));
        }
        "/alloc" => {
            allocate(usize::try_from(query(path, "mib").unwrap_or(1)).unwrap_or(1));
            (200, "allocated\n".to_owned())
        }
        _ => (404, "no such page\n".to_owned()),
    }
}

/// Serves one connection until the client closes it, requests a close, or the app stops.
fn serve(stream: TcpStream, started: Instant) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut writer = stream;
    loop {
        let mut first = String::new();
        if reader.read_line(&mut first)? == 0 {
            return Ok(());
        }
        IN_FLIGHT.fetch_add(1, Ordering::SeqCst);
        let served = one_request(&first, &mut reader, &mut writer, started);
        IN_FLIGHT.fetch_sub(1, Ordering::SeqCst);
        if !served? {
            return Ok(());
        }
    }
}

/// Returns whether the connection stays open.
fn one_request(
    first: &str,
    reader: &mut BufReader<TcpStream>,
    writer: &mut TcpStream,
    started: Instant,
) -> io::Result<bool> {
    let mut keep_alive = first.trim_end().ends_with("HTTP/1.1");
    let mut body_bytes = 0;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 || line.trim().is_empty() {
            break;
        }
        let line = line.trim().to_ascii_lowercase();
        if let Some(length) = line.strip_prefix("content-length:") {
            body_bytes = length.trim().parse().unwrap_or(0);
        } else if line == "connection: close" {
            keep_alive = false;
        }
    }
    io::copy(&mut reader.take(body_bytes), &mut io::sink())?;
    let path = first.split(' ').nth(1).unwrap_or("/");
    let (status, body) = match path {
        "/who" => (200, format!("{}\n", writer.peer_addr()?.ip())),
        path => respond(path, started),
    };
    keep_alive &= !STOPPING.load(Ordering::SeqCst);
    let connection = if keep_alive { "keep-alive" } else { "close" };
    let reason = if status == 200 { "OK" } else { "Not OK" };
    let response = format!(
        "HTTP/1.1 {status} {reason}\r\nContent-Length: {}\r\nConnection: {connection}\r\n\r\n{body}",
        body.len()
    );
    writer.write_all(response.as_bytes())?;
    Ok(keep_alive)
}

fn reply_to_datagrams(socket: &UdpSocket) {
    loop {
        // Errors are reports about earlier replies.
        if let Ok((_, sender)) = socket.recv_from(&mut [0; 1]) {
            let _ = socket.send_to(format!("{}\n", sender.ip()).as_bytes(), sender);
        }
    }
}

fn listen() -> io::Result<()> {
    let started = Instant::now();
    let listener = TcpListener::bind(("0.0.0.0", port()))?;
    let datagrams = UdpSocket::bind(("0.0.0.0", port()))?;
    thread::spawn(move || reply_to_datagrams(&datagrams));
    println!("listening on port {}", port());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // An error here means that the client has gone.
            thread::spawn(move || serve(stream, started).ok());
        }
    });
    let exit_after = number("EXIT_AFTER_MS").map(Duration::from_millis);
    while !STOPPING.load(Ordering::SeqCst) {
        if exit_after.is_some_and(|after| started.elapsed() >= after) {
            println!("exiting on the stop signal");
            exit(number("EXIT_CODE").unwrap_or(0));
        }
        thread::sleep(STOP_POLL);
    }
    let signaled_at = Instant::now();
    while IN_FLIGHT.load(Ordering::SeqCst) > 0 && signaled_at.elapsed() < STOP_GRACE {
        thread::sleep(STOP_POLL);
    }
    println!("stopped");
    Ok(())
}

fn check() -> io::Result<bool> {
    let mut stream = TcpStream::connect(("127.0.0.1", port()))?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    println!("{}", response.lines().last().unwrap_or_default());
    Ok(response.starts_with("HTTP/1.1 200 "))
}

fn wait_for_stop() {
    while !STOPPING.load(Ordering::SeqCst) {
        thread::sleep(STOP_POLL);
    }
}

fn echo() -> io::Result<i32> {
    for line in std::iter::once(Ok("size".to_owned())).chain(io::stdin().lines()) {
        let line = line?;
        match line.split_once(' ') {
            Some(("exit", code)) => return Ok(code.parse().unwrap_or(1)),
            Some(("env", name)) => println!("{}", env::var(name).unwrap_or_default()),
            _ if line == "size" => match terminal::size() {
                Some((rows, columns)) => println!("terminal of {rows} rows and {columns} columns"),
                None => println!("no terminal"),
            },
            _ => println!("{line}"),
        }
    }
    eprintln!("end of input");
    Ok(0)
}

fn run(args: &[String]) -> io::Result<i32> {
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => listen().map(|()| 0),
        ["check"] => check().map(|healthy| i32::from(!healthy)),
        ["exit", code] => {
            println!("exiting with code {code}");
            Ok(code.parse().unwrap_or(1))
        }
        ["echo"] => echo(),
        // The first process of `muster service run`, and the reader of secrets in `muster import swarm`.
        ["idle"] => {
            wait_for_stop();
            Ok(0)
        }
        ["cat", path] => {
            io::copy(&mut std::fs::File::open(path)?, &mut io::stdout())?;
            io::stdout().flush().map(|()| 0)
        }
        ["alloc", mib] => {
            allocate(mib.parse().unwrap_or(1));
            wait_for_stop();
            Ok(0)
        }
        _ => {
            eprintln!("demo-app: usage: demo-app [check | exit CODE | alloc MIB | echo]");
            Ok(2)
        }
    }
}

fn main() {
    if env::var_os("IGNORE_TERM").is_none() {
        signals::stop_on_term();
    }
    let args: Vec<String> = env::args().skip(1).collect();
    match run(&args) {
        Ok(code) => exit(code),
        Err(error) => {
            eprintln!("demo-app: {error}");
            exit(1);
        }
    }
}
