//! The wait for the secrets and configs of a task, before its container is created or started.

use crate::task::actor::Actor;

impl Actor {
    /// Waits until this host has the task's secrets and configs. Returns false if ordered to stop
    /// instead.
    pub(super) async fn has_files(&mut self) -> bool {
        let assignment = self.assignment();
        let files = self.context.files.clone();
        let mut stop = self.stop_signal();
        let mut is_hindered = false;
        files.attach(&assignment);
        loop {
            let provided = tokio::select! {
                biased;
                () = stop.given() => return false,
                provided = files.provide(&assignment) => provided,
            };
            match provided {
                Ok(()) if is_hindered => {
                    self.reporter.recovered();
                    return true;
                }
                Ok(()) => return true,
                Err(why) => self.reporter.hindered(why),
            }
            is_hindered = true;
            tokio::select! {
                () = stop.given() => return false,
                () = files.retry() => {}
            }
        }
    }
}
