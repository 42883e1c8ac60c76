//! A simulated network in front of one server.

use std::net::SocketAddr;

use testkit::tcp_proxy::TcpProxy;
use tokio::runtime::{Builder, Runtime};

/// A proxy on its own thread. On the devices' thread, their signing would add to its latency.
pub(crate) struct Network {
    pub(crate) proxy: TcpProxy,
    runtime: Option<Runtime>,
}

impl Network {
    pub(crate) fn start(server: SocketAddr) -> Network {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let proxy = {
            let _context = runtime.enter();
            TcpProxy::start(server)
        };
        Network {
            proxy,
            runtime: Some(runtime),
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which Tokio forbids inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
