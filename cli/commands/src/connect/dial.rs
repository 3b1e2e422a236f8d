//! Connects to the daemon's socket and waits until the daemon sends something.
//!
//! The kernel accepts connections for a process that is stopped or hangs, and tonic applies no
//! timeout to Unix sockets. An HTTP/2 server sends its settings as soon as it has a connection, so
//! a healthy daemon sends data immediately.

use std::{fs, io, path::Path, time::Duration};

use hyper_util::rt::TokioIo;
use tokio::{
    net::UnixStream,
    time::{Instant, timeout},
};

/// Limits for the silence of a daemon on a new connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct DialTimeouts {
    /// Time after which the state of the daemon's process is checked. A running daemon sends data
    /// within milliseconds.
    pub(super) silent_after: Duration,
    /// Maximum time for a daemon to start. It opens its socket first and responds once it has read
    /// its state.
    pub(super) start_max: Duration,
}

pub(super) const DIAL_TIMEOUTS: DialTimeouts = DialTimeouts {
    silent_after: Duration::from_secs(5),
    start_max: Duration::from_secs(30),
};

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The process was stopped by SIGSTOP or a debugger.
    #[error("process {0} is stopped")]
    Stopped(i32),
    #[error("no response")]
    Silent,
}

pub(super) async fn dial(
    path: &Path,
    timeouts: DialTimeouts,
) -> Result<TokioIo<UnixStream>, DialError> {
    let stream = UnixStream::connect(path).await?;
    let connected = Instant::now();
    while timeout(timeouts.silent_after, stream.readable())
        .await
        .is_err()
    {
        let listener = stream.peer_cred().ok().and_then(|peer| peer.pid());
        if let Some(pid) = listener.filter(|pid| is_stopped(*pid)) {
            return Err(DialError::Stopped(pid));
        }
        if connected.elapsed() >= timeouts.start_max {
            return Err(DialError::Silent);
        }
    }
    Ok(TokioIo::new(stream))
}

/// Returns false for a process that is not visible, such as one in another container.
fn is_stopped(pid: i32) -> bool {
    // The state follows the process name, which is in parentheses and may itself contain
    // parentheses.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, state)| state.starts_with(['T', 't']))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use nix::{
        sys::signal::{Signal, kill},
        unistd::Pid,
    };
    use tokio::{io::AsyncWriteExt, net::UnixListener};

    use super::*;

    #[tokio::test]
    async fn a_socket_on_which_nobody_speaks_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let none = DialTimeouts {
            silent_after: Duration::from_millis(1),
            start_max: Duration::ZERO,
        };
        assert!(matches!(dial(&path, none).await, Err(DialError::Silent)));
        drop(listener.accept().await.unwrap());

        let speak = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"settings").await.unwrap();
            stream
        };
        let (dialed, _stream) = tokio::join!(dial(&path, DIAL_TIMEOUTS), speak);
        assert!(dialed.is_ok(), "{dialed:?}");
    }

    struct SleepingProcess(Child);

    impl Drop for SleepingProcess {
        fn drop(&mut self) {
            self.0.kill().expect("it is ours");
            self.0.wait().expect("it exits");
        }
    }

    #[test]
    fn a_stopped_process_is_recognised() {
        let child = Command::new("sleep")
            .arg("1000")
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let asleep = SleepingProcess(child);
        let pid = i32::try_from(asleep.0.id()).unwrap();
        assert!(!is_stopped(pid));
        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        while !is_stopped(pid) {
            std::thread::yield_now();
        }
        assert!(!is_stopped(i32::MAX), "there is no such process");
    }
}
