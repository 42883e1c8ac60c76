//! One server for all tests of a process that neither stop it nor change its settings.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, mpsc};
use std::thread;

use super::Server;

/// The server stops when the thread that started it exits, so that thread is parked for good.
static SERVER: LazyLock<Server> = LazyLock::new(|| {
    let (sender, started) = mpsc::sync_channel(1);
    thread::spawn(move || {
        // Enough for a store per core on a large machine.
        let server = Server::with_settings(&["max_connections=1000", "max_wal_size=1GB"]);
        sender.send(server).unwrap();
        loop {
            thread::park();
        }
    });
    started.recv().expect("Postgres did not start")
});

/// Creates an empty database on this process's shared server, and returns its URL.
pub fn new_database() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("test_{}", NEXT.fetch_add(1, Ordering::Relaxed));
    SERVER.run_sql(&format!("CREATE DATABASE {name}"));
    SERVER.url().replacen("/postgres?", &format!("/{name}?"), 1)
}
