//! Clients of the stateless services. They never repeat a request.

use anyhow::{Result, ensure};

use crate::{
    lab::{Http, lock},
    run::{Run, record::Request},
};

/// A way into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::run) enum Entry {
    /// HTTPS on a kept connection.
    Route,
    /// HTTP to the service of the stack.
    StackRoute,
    /// A port in ingress mode, with a response that takes a second.
    IngressPort,
    HostPort,
    /// A port in ingress mode, whose service calls another one by name.
    ServiceCall,
}

impl Entry {
    pub(in crate::run) const ALL: [Self; 5] = [
        Self::Route,
        Self::StackRoute,
        Self::IngressPort,
        Self::HostPort,
        Self::ServiceCall,
    ];

    /// Returns the URL and the expected body.
    pub(in crate::run) fn exchange(self) -> (&'static str, &'static str) {
        match self {
            Self::Route => ("https://web.test/", "web"),
            Self::StackRoute => ("http://pages.test/", "site_pages"),
            Self::IngressPort => ("http://web.test:8000/slow", "slow"),
            Self::HostPort => ("http://web.test:8001/", "edge"),
            Self::ServiceCall => ("http://web.test:8000/api", "api"),
        }
    }

    pub(in crate::run) fn is_open(self, run: &Run) -> bool {
        !matches!(self, Self::Route | Self::StackRoute) || lock(&run.desired).has_routes
    }

    pub(in crate::run) fn client(self, run: &Run, host: usize) -> Result<Http> {
        let address = (run.lab.hosts.address(host), 0).into();
        let kept = usize::from(self == Self::Route);
        run.lab.http.with(|builder| {
            builder
                .resolve("web.test", address)
                .resolve("pages.test", address)
                .pool_max_idle_per_host(kept)
        })
    }

    pub(in crate::run) fn request(self, http: &Http) -> Result<()> {
        let (url, expected) = self.exchange();
        let body = http.get(url)?;
        ensure!(body.trim() == expected, "the response is {body:?}");
        Ok(())
    }
}

pub(super) fn client(run: &Run, entry: Entry, host: usize) -> Result<impl FnMut() + Send> {
    let http = entry.client(run, host)?;
    Ok(move || {
        if !entry.is_open(run) {
            return;
        }
        let began = run.recorder.now();
        run.recorder.record().in_flight.insert((entry, host), began);
        let error = entry.request(&http).err().map(|error| format!("{error:#}"));
        let seconds = run.recorder.now() - began;
        let mut record = run.recorder.record();
        record.in_flight.remove(&(entry, host));
        record.requests.push(Request {
            entry,
            host,
            began,
            seconds,
            error,
        });
    })
}
