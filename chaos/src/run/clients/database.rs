//! The client of Redis. It appends numbered rows to a list, and notes each that is acknowledged.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context, Result};

use crate::{
    lab::HOSTS,
    run::{Run, record::Invariant},
};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(in crate::run) struct Database(BufReader<TcpStream>);

impl Database {
    pub(in crate::run) fn connect(run: &Run, host: usize) -> Result<Self> {
        let stream =
            TcpStream::connect_timeout(&(run.lab.hosts.address(host), 6379).into(), TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn number(&mut self, prefix: &str) -> Result<u64> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let number = line
            .strip_prefix(prefix)
            .and_then(|line| line.strip_suffix("\r\n")?.parse().ok());
        number.with_context(|| format!("the database responds with {line:?}"))
    }

    /// Runs a command whose response is a number.
    pub(in crate::run) fn count(&mut self, command: &str) -> Result<u64> {
        self.0
            .get_mut()
            .write_all(format!("{command}\r\n").as_bytes())?;
        self.number(":")
    }

    pub(in crate::run) fn rows(&mut self) -> Result<Vec<u64>> {
        self.0.get_mut().write_all(b"LRANGE rows 0 -1\r\n")?;
        (0..self.number("*")?)
            .map(|_| self.number("$").and_then(|_| self.number("")))
            .collect()
    }
}

pub(super) fn client(run: &Run) -> impl FnMut() + Send {
    let mut kept = None;
    let mut row = 0;
    let mut length = 0;
    move || {
        let connect = || Database::connect(run, rand::random_range(0..HOSTS));
        row += 1;
        let began = run.recorder.now();
        let written = kept
            .take()
            .map_or_else(connect, Ok)
            .and_then(|mut database| Ok((database.count(&format!("RPUSH rows {row}"))?, database)));
        let (new_length, database) = match written {
            Ok(written) => written,
            Err(error) => {
                let failure = (began, format!("{error:#}"));
                return run.recorder.record().failed_writes.push(failure);
            }
        };
        run.recorder.record().rows.push(row);
        if new_length <= length {
            let message =
                format!("the database had {length} rows, and has {new_length} after another one");
            run.recorder.violation(Invariant::Generation, &message);
        }
        kept = Some(database);
        length = new_length;
    }
}
