//! One value that outlasts the daemon. It is read at the start and written after it has changed. It
//! is meant for data that helps a restarted agent and can be learnt again, because a damaged value
//! counts as never written.
//!
//! [`PersistedValue`] is for the parts that change the value. [`ValueWriter`] is the only writer.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    StoreError,
    sealed::{self, Content},
};

/// Interval between two writes so that a value that changes all the time does not keep the disk busy.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Delay after a failed write.
const RETRY: Duration = Duration::from_secs(5);

/// Handle to the value. Cheap to clone.
#[derive(Debug)]
pub(crate) struct PersistedValue<T> {
    value: Arc<watch::Sender<T>>,
}

impl<T> Clone for PersistedValue<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ValueWriter<T> {
    path: PathBuf,
    seen: watch::Receiver<T>,
}

/// Reads the value. Blocking. A file that is damaged or of another version is ignored, and the
/// first write replaces it.
pub(crate) fn open<T>(
    data_dir: &Path,
    name: &str,
) -> Result<(PersistedValue<T>, ValueWriter<T>), StoreError>
where
    T: Default + DeserializeOwned,
{
    let path = data_dir.join(name);
    let value = match fs::read(&path) {
        Ok(bytes) => match sealed::parse(&bytes) {
            Content::Value(value) => *value,
            Content::Damaged(damage) => {
                warn!(file = %path.display(), reason = %damage, "a file of the agent is damaged; ignoring it");
                T::default()
            }
            Content::OtherFormat(format) => {
                warn!(file = %path.display(), format, "a file of the agent has another format; ignoring it");
                T::default()
            }
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => T::default(),
        Err(error) => return Err(super::files::failed("read", &path)(error)),
    };
    let (sender, seen) = watch::channel(value);
    Ok((
        PersistedValue {
            value: Arc::new(sender),
        },
        ValueWriter { path, seen },
    ))
}

impl<T: Clone + PartialEq> PersistedValue<T> {
    pub(crate) fn get(&self) -> T {
        self.value.borrow().clone()
    }

    pub(crate) fn set(&self, value: T) {
        self.value.send_if_modified(|held| {
            let changed = *held != value;
            *held = value;
            changed
        });
    }
}

impl<T: Clone + Serialize + Send + Sync + 'static> ValueWriter<T> {
    /// Runs until `shutdown`, and then writes the value once more if it has changed.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let mut is_logged = false;
        loop {
            let stopping = tokio::select! {
                biased;
                () = shutdown.cancelled() => true,
                changed = self.seen.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.seen.mark_changed();
                    false
                }
            };
            // The last handle may already be gone, and then the channel does not show whether the
            // value has changed.
            if stopping && !self.seen.has_changed().unwrap_or(true) {
                return;
            }
            let delay = match self.write().await {
                Ok(()) => {
                    is_logged = false;
                    WRITE_INTERVAL
                }
                Err(error) => {
                    if !is_logged {
                        warn!(%error, "cannot save data from the managers; trying again");
                    }
                    is_logged = true;
                    self.seen.mark_changed();
                    RETRY
                }
            };
            if stopping {
                return;
            }
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = sleep(delay) => {}
            }
        }
    }

    /// Writes the value now, for a caller that has to know when it is on disk.
    pub(crate) async fn write(&mut self) -> Result<(), StoreError> {
        let value = self.seen.borrow_and_update().clone();
        let path = self.path.clone();
        let written = tokio::task::spawn_blocking(move || {
            sealed::replace(&path, &value)?;
            path.parent().map_or(Ok(()), sealed::sync_dir)
        });
        written.await.unwrap_or(Err(StoreError::Closed))
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Value {
        words: Vec<String>,
    }

    #[tokio::test]
    async fn a_value_outlasts_its_keeper_and_damage_is_passed_over() {
        let dir = tempfile::tempdir().unwrap();
        let (kept, keeper) = open::<Value>(dir.path(), "value.json").unwrap();
        assert_eq!(kept.get(), Value::default());
        let said = Value {
            words: vec!["a".to_owned()],
        };
        kept.set(said.clone());
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        keeper.run(shutdown).await;
        assert_eq!(
            open::<Value>(dir.path(), "value.json").unwrap().0.get(),
            said
        );
        let (kept, keeper) = open::<Value>(dir.path(), "value.json").unwrap();
        let last = Value {
            words: vec!["b".to_owned()],
        };
        kept.set(last.clone());
        drop(kept);
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        keeper.run(shutdown).await;
        assert_eq!(
            open::<Value>(dir.path(), "value.json").unwrap().0.get(),
            last,
            "though whoever held it has gone"
        );
        fs::write(dir.path().join("value.json"), "{}").unwrap();
        assert_eq!(
            open::<Value>(dir.path(), "value.json").unwrap().0.get(),
            Value::default()
        );
    }
}
