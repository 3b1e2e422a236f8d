//! Both ends of a connection, inside the network namespaces of containers. No process in the
//! container takes part, so every path has the same endpoints.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    thread,
    time::{Duration, Instant},
};

use muster_lab::namespace::NetworkNamespace;
use socket2::SockRef;

pub const PORT: u16 = 9000;
const CONNECTIONS: usize = 1_000;
const ROUND_TRIPS: usize = 3_000;
const BLOCK: usize = 256 * 1024;
/// Delay between two round trips beside a transfer.
const ROUND_TRIP_DELAY: Duration = Duration::from_millis(20);
/// First bytes of connections: the server counts what comes, or returns each byte.
const COUNT: u8 = b'c';
const ECHO: u8 = b'e';

/// Medians of one turn.
#[derive(Debug)]
pub struct TurnMedians {
    pub gbits: f64,
    /// Microseconds.
    pub round_trip: f64,
    /// Microseconds.
    pub connection: f64,
}

/// Serves connections until it is dropped.
#[derive(Debug)]
pub struct Server(TcpStream);

impl Drop for Server {
    fn drop(&mut self) {
        // Linux then fails the pending `accept`.
        drop(self.0.shutdown(Shutdown::Both));
    }
}

pub fn serve(namespace: &NetworkNamespace) -> io::Result<Server> {
    let listener = namespace.within(|| TcpListener::bind(("0.0.0.0", PORT)))?;
    let server = Server(OwnedFd::from(listener.try_clone()?).into());
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || respond(stream));
        }
    });
    Ok(server)
}

pub fn measure(from: &NetworkNamespace, to: SocketAddr, span: Duration) -> io::Result<TurnMedians> {
    from.within(|| {
        Ok(TurnMedians {
            gbits: throughput(open(to, COUNT)?, span)?,
            round_trip: round_trip(to)?,
            connection: connection(to)?,
        })
    })
}

/// A transfer, and the round trips of another connection during it.
#[derive(Debug)]
pub struct LoadedTurn {
    pub gbits: f64,
    /// The median in milliseconds.
    pub round_trip: f64,
}

/// The transfer uses CUBIC, the default of most hosts, which fills every buffer on its way.
pub fn measure_beside_transfer(
    from: &NetworkNamespace,
    to: SocketAddr,
    span: Duration,
) -> io::Result<LoadedTurn> {
    let mut echo = from.within(|| open(to, ECHO))?;
    let bulk = from.within(|| open(to, COUNT))?;
    SockRef::from(&bulk).set_tcp_congestion(b"cubic")?;
    let transfer = thread::spawn(move || throughput(bulk, span));
    let mut took = Vec::new();
    while !transfer.is_finished() {
        thread::sleep(ROUND_TRIP_DELAY);
        let began = Instant::now();
        there_and_back(&mut echo)?;
        took.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(LoadedTurn {
        gbits: transfer.join().expect("it does not panic")?,
        round_trip: crate::chart::median(took.into_iter()),
    })
}

fn respond(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut kind = [0];
    stream.read_exact(&mut kind)?;
    if kind == [COUNT] {
        let mut block = vec![0; BLOCK];
        let mut bytes = 0;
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
fn throughput(mut stream: TcpStream, span: Duration) -> io::Result<f64> {
    let block = vec![0; BLOCK];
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
    Ok(crate::chart::median(took.into_iter()))
}
