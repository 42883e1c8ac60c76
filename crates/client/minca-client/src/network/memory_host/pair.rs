//! [`HostPair`], which gives one space a second simulated host, and outages that affect no other
//! test.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use parking_lot::Mutex;
use tokio_tungstenite::tungstenite::http::Uri;

use super::{MemoryHost, NAME};

const SECOND_PORT: u16 = 2;

static ROUTES: Mutex<BTreeMap<ContentId, Route>> = Mutex::new(BTreeMap::new());

struct Route {
    second: Arc<MemoryHost>,
    outage: Option<Host>,
}

/// One host of a [`HostPair`]. The first is the process's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    First,
    Second,
}

/// The two hosts of a space. The mailbox and the accounts' registries stay on the first, and have
/// no outages.
pub(crate) struct HostPair {
    space: ContentId,
    hosts: [Arc<MemoryHost>; 2],
}

impl HostPair {
    pub(crate) fn new(constitution: &Constitution) -> HostPair {
        let space = constitution.id();
        let second = MemoryHost::new(1);
        let hosts = [MemoryHost::shared(), Arc::clone(&second)];
        for host in &hosts {
            host.add_space(constitution);
        }
        let outage = None;
        ROUTES.lock().insert(space, Route { second, outage });
        HostPair { space, hosts }
    }

    /// Returns the pinned URLs of the sync endpoints.
    pub(crate) fn nodes(&self) -> Vec<String> {
        let [first, second] = &self.hosts;
        let second = format!("wss://{NAME}:{SECOND_PORT}/peer#{}", second.key.did());
        vec![first.node(), second]
    }

    /// Returns the host that refuses connections.
    pub(crate) fn outage(&self) -> Option<Host> {
        ROUTES.lock()[&self.space].outage
    }

    pub(crate) fn set_outage(&self, outage: Option<Host>) {
        ROUTES.lock().get_mut(&self.space).unwrap().outage = outage;
    }

    /// Returns the versions that a host has confirmed.
    pub(crate) fn versions(&self, host: Host) -> Vec<Arc<Version>> {
        let space = Arc::clone(&self.hosts[host as usize].spaces.lock()[&self.space]);
        space.lock().store.versions().collect()
    }
}

impl Drop for HostPair {
    fn drop(&mut self) {
        ROUTES.lock().remove(&self.space);
        self.hosts[0].spaces.lock().remove(&self.space);
    }
}

/// Returns the host that serves a connection, or fails if that host has an outage.
pub(super) fn route(
    first: Arc<MemoryHost>,
    uri: &Uri,
    space: Option<ContentId>,
) -> io::Result<Arc<MemoryHost>> {
    let routes = ROUTES.lock();
    let Some(route) = space.and_then(|space| routes.get(&space)) else {
        return Ok(first);
    };
    let (name, host) = match uri.port_u16() {
        Some(SECOND_PORT) => (Host::Second, Arc::clone(&route.second)),
        _ => (Host::First, first),
    };
    if route.outage == Some(name) {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(host)
}
