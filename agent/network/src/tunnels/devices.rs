//! The TAP devices of this node, one for each encrypted network with a peer on another host.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::Arc,
};

use muster_types::{
    id::{NetworkId, NodeId},
    network::NodeNetwork,
};
use nix::net::if_::if_nameindex;
use tokio_util::task::AbortOnDropHandle;

use super::{
    problems::{ProblemSource, Problems},
    switch::Switch,
    tap::Tap,
};
use crate::view;

#[derive(Debug)]
pub(super) struct Devices {
    node: NodeId,
    open: BTreeMap<NetworkId, Device>,
    /// Number of networks that need a device.
    wanted: usize,
}

#[derive(Debug)]
struct Device {
    number: u32,
    tap: Arc<Tap>,
    /// Reads the frames of the device. It finishes only if somebody has removed the device.
    reader: AbortOnDropHandle<()>,
}

impl Devices {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            open: BTreeMap::new(),
            wanted: 0,
        }
    }

    /// Opens the devices of these networks, makes those that do not exist, and removes the others.
    /// Returns whether a device was opened.
    pub(super) fn set(
        &mut self,
        networks: &[&NodeNetwork],
        switch: &Arc<Switch>,
        problems: &Problems,
    ) -> bool {
        let numbers: HashMap<NetworkId, u32> = networks.iter().map(|n| (n.id, n.number)).collect();
        self.open.retain(|id, device| {
            numbers.get(id) == Some(&device.number) && !device.reader.is_finished()
        });
        self.wanted = numbers.len();
        self.remove_others(&numbers);
        let mut is_new = false;
        for (id, number) in numbers {
            if self.open.contains_key(&id) {
                continue;
            }
            match Device::open(&view::tap(id, self.node), number, switch) {
                Ok(device) => {
                    self.open.insert(id, device);
                    is_new = true;
                    problems.solve(ProblemSource::Device(id));
                }
                Err(error) => problems.report(ProblemSource::Device(id), sentence(id, &error)),
            }
        }
        is_new
    }

    pub(super) fn remove_all(&self) {
        self.remove_others(&HashMap::new());
    }

    /// Returns false if a device could not be made or somebody has removed it.
    pub(super) fn are_complete(&self) -> bool {
        self.open.len() == self.wanted && self.open.values().all(|d| !d.reader.is_finished())
    }

    /// Removes the devices of this node that belong to no network, including those of an earlier
    /// process.
    fn remove_others(&self, networks: &HashMap<NetworkId, u32>) {
        let names: Vec<String> = networks
            .keys()
            .map(|id| view::tap(*id, self.node))
            .collect();
        let interfaces = match if_nameindex() {
            Ok(interfaces) => interfaces,
            Err(error) => {
                tracing::warn!(%error, "cannot list the interfaces, so unused ones may remain");
                return;
            }
        };
        for interface in &interfaces {
            let name = interface.name().to_string_lossy();
            if !self.is_own(&name) || names.iter().any(|used| *used == name) {
                continue;
            }
            match Tap::remove(&name) {
                Ok(()) => tracing::info!(%name, "removed a device"),
                Err(error) => tracing::warn!(%name, %error, "cannot remove a device"),
            }
        }
    }

    /// Returns whether the name is one that [`view::tap`] gives to devices of this node.
    fn is_own(&self, name: &str) -> bool {
        let pattern = view::tap(NetworkId::from_bits(0), self.node);
        let kind = &pattern[..1];
        let node = &pattern[1 + (pattern.len() - 1) / 2..];
        name.len() == pattern.len() && name.starts_with(kind) && name.ends_with(node)
    }

    /// Returns the devices by the number of their network.
    pub(super) fn taps(&self) -> HashMap<u32, Arc<Tap>> {
        self.open
            .values()
            .map(|device| (device.number, Arc::clone(&device.tap)))
            .collect()
    }
}

impl Device {
    fn open(name: &str, number: u32, switch: &Arc<Switch>) -> io::Result<Self> {
        let tap = Arc::new(Tap::open(name)?);
        let switch = Arc::clone(switch);
        let source = Arc::clone(&tap);
        let name = name.to_owned();
        let reader = tokio::spawn(async move {
            let reason = switch.forward(number, &source).await;
            tracing::warn!(%name, %reason, "a device is gone, and will be made again");
        });
        Ok(Self {
            number,
            tap,
            reader: AbortOnDropHandle::new(reader),
        })
    }
}

fn sentence(network: NetworkId, error: &io::Error) -> String {
    let step = match error.kind() {
        io::ErrorKind::NotFound => "Load the kernel module `tun`",
        io::ErrorKind::PermissionDenied => "Run muster as root",
        _ => "Restart muster on this node if it lasts",
    };
    format!("cannot make the TAP device of the encrypted network {network}: {error}. {step}.")
}
