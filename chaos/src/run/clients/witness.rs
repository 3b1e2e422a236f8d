//! A server outside of the cluster to which each execution of a job reports.

use std::{
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, bail};

use crate::{
    lab::Registry,
    run::{Run, record::Execution},
};

const PORT: u16 = 9000;

/// Returns the last arguments of `service create` for a job that reports.
pub(in crate::run) fn job(run: &Run, name: &str) -> String {
    const PATH: &str = "{{.Task.Slot}}/{{.Task.ID}}/{{.Node.Hostname}}";
    let address = run.lab.address();
    let image = Registry::image(1);
    format!("--name {name} -e 'WITNESS=http://{address}:{PORT}/{name}/{PATH}' {image} report")
}

pub(super) fn server(run: &Run) -> Result<impl FnMut() + Send> {
    let listener = TcpListener::bind((run.lab.address(), PORT))?;
    listener.set_nonblocking(true)?;
    Ok(move || {
        while let Ok((stream, _)) = listener.accept() {
            // A job repeats its report until it has the response.
            drop(receive(run, &stream));
        }
    })
}

fn receive(run: &Run, mut stream: &TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let line = BufReader::new(stream)
        .lines()
        .next()
        .context("no request")??;
    let ["GET", "", job, slot, task, host, id, ..] = line.split([' ', '/']).collect::<Vec<_>>()[..]
    else {
        bail!("not a report")
    };
    let host = run
        .lab
        .machines
        .iter()
        .position(|machine| machine.name == host)
        .context("an unknown host")?;
    let execution = Execution {
        at: run.recorder.now(),
        job: job.into(),
        slot: slot.into(),
        task: task.into(),
        host,
    };
    run.recorder
        .record()
        .executions
        .entry(id.into())
        .or_insert(execution);
    Ok(stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")?)
}
