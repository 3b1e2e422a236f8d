//! Both ends of a connection, inside the network namespaces of containers. No process in the
//! container takes part, so every path has the same endpoints.

use std::{
    fs::File,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::ensure;
use muster_tests::host_engine::HostEngine;
use nix::sched::{CloneFlags, setns};

use super::swarm::docker;

pub(super) const PORT: u16 = 9000;
const CONNECTIONS: usize = 1_000;
const ROUND_TRIPS: usize = 3_000;
const BLOCK: usize = 256 * 1024;
/// First bytes of connections: the server counts what comes, or returns each byte.
const COUNT: u8 = b'c';
const ECHO: u8 = b'e';

/// A network namespace, by its file.
#[derive(Clone, Debug)]
pub(super) struct Namespace(PathBuf);

/// Medians of one turn.
#[derive(Debug)]
pub(super) struct TurnMedians {
    pub(super) gbits: f64,
    /// Microseconds.
    pub(super) round_trip: f64,
    /// Microseconds.
    pub(super) connection: f64,
}

impl Namespace {
    pub(super) fn of_host(name: &str) -> Self {
        Self(Path::new("/run/netns").join(name))
    }

    pub(super) fn of_container(engine: &HostEngine, id: &str) -> anyhow::Result<Self> {
        let process = docker(engine, &["inspect", "--format", "{{.State.Pid}}", id])?;
        Ok(Self(format!("/proc/{process}/ns/net").into()))
    }

    /// Returns the namespace of the one running container with this label.
    pub(super) fn of_only_container(engine: &HostEngine, label: &str) -> anyhow::Result<Self> {
        let filter = format!("label={label}");
        let found = docker(engine, &["ps", "--quiet", "--filter", &filter])?;
        ensure!(found.lines().count() == 1, "not one container: {found:?}");
        Self::of_container(engine, &found)
    }

    /// Runs something in a thread inside the namespace.
    pub(super) fn within<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(File::open(&self.0)?, CloneFlags::CLONE_NEWNET)?;
                work()
            });
            inside.join().expect("the work does not panic")
        })
    }

    /// Serves connections until the process exits.
    pub(super) fn serve(&self) -> io::Result<()> {
        let listener = self.within(|| TcpListener::bind(("0.0.0.0", PORT)))?;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || respond(stream));
            }
        });
        Ok(())
    }

    pub(super) fn measure(&self, to: SocketAddr, span: Duration) -> io::Result<TurnMedians> {
        self.within(|| {
            Ok(TurnMedians {
                gbits: throughput(to, span)?,
                round_trip: round_trip(to)?,
                connection: connection(to)?,
            })
        })
    }
}

fn respond(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut kind = [0];
    stream.read_exact(&mut kind)?;
    if kind == [COUNT] {
        let (mut block, mut bytes) = (vec![0; BLOCK], 0);
        loop {
            match stream.read(&mut block)? {
                0 => return stream.write_all(&u64::to_be_bytes(bytes)),
                read => bytes += read as u64,
            }
        }
    }
    let mut byte = [0];
    while stream.read(&mut byte)? == 1 {
        stream.write_all(&byte)?;
    }
    Ok(())
}

fn open(to: SocketAddr, kind: u8) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(to)?;
    stream.set_nodelay(true)?;
    stream.write_all(&[kind])?;
    Ok(stream)
}

/// Returns Gbit/s of what the server has received.
fn throughput(to: SocketAddr, span: Duration) -> io::Result<f64> {
    let (mut stream, block) = (open(to, COUNT)?, vec![0; BLOCK]);
    let began = Instant::now();
    while began.elapsed() < span {
        stream.write_all(&block)?;
    }
    stream.shutdown(Shutdown::Write)?;
    let mut bytes = [0; 8];
    stream.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes) as f64 * 8.0 / 1e9 / began.elapsed().as_secs_f64())
}

fn round_trip(to: SocketAddr) -> io::Result<f64> {
    let mut stream = open(to, ECHO)?;
    median_of(ROUND_TRIPS, || there_and_back(&mut stream))
}

fn connection(to: SocketAddr) -> io::Result<f64> {
    median_of(CONNECTIONS, || there_and_back(&mut open(to, ECHO)?))
}

fn there_and_back(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(&[1])?;
    stream.read_exact(&mut [0])
}

/// Returns microseconds.
fn median_of(times: usize, mut work: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let mut took = Vec::with_capacity(times);
    for _ in 0..times {
        let began = Instant::now();
        work()?;
        took.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(super::median(&took))
}
