//! Accepting TCP connections, and rejecting those over a limit.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use http::StatusCode;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// Unsent bytes that the kernel buffers per connection. Without this limit, megabytes of a file
/// would queue ahead of the next small message.
pub(crate) const MAX_UNSENT: u32 = 16 << 10;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum concurrent rejections. Each holds a file descriptor.
const MAX_REJECTIONS: usize = 32;
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A TCP listener that tunes its connections for latency, and logs and retries failed accepts.
pub fn tcp(listener: TcpListener) -> impl Listener<Io = TcpStream, Addr = SocketAddr> {
    Tcp {
        listener,
        next_log: Instant::now(),
    }
}

struct Tcp {
    listener: TcpListener,
    next_log: Instant,
}

impl Listener for Tcp {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => {
                    if let Err(error) = tune(&stream) {
                        tracing::debug!(%error, "cannot set socket options");
                    }
                    return (stream, from);
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
                    ) => {}
                Err(error) => {
                    if Instant::now() >= self.next_log {
                        self.next_log = Instant::now() + LOG_INTERVAL;
                        tracing::error!(%error, "cannot accept connections; check the descriptor limit, or lower `limits.sockets`");
                    }
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT)?;
    Ok(())
}

/// Answers connections without parsing their requests, using a bounded number of descriptors.
pub(crate) struct Rejector {
    permits: Arc<Semaphore>,
    retry_after: Duration,
}

impl Rejector {
    pub(crate) fn new(retry_after: Duration) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_REJECTIONS)),
            retry_after,
        }
    }

    pub(crate) async fn reject(&self, mut io: TcpStream, status: StatusCode) {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        // Closing with unread input sends a reset, which can overtake the response. Only half of
        // the permits wait for the client, so that slow clients cannot stall the accept loop.
        let lingers = self.permits.available_permits() >= MAX_REJECTIONS / 2;
        let response = format!(
            "HTTP/1.1 {status}\r\nRetry-After: {}\r\n{}Connection: close\r\nContent-Length: 0\r\n\r\n",
            self.retry_after.as_secs(),
            crate::http::cors::RAW_HEADERS,
        );
        tokio::spawn(timeout(REJECTION_TIMEOUT, async move {
            let _permit = permit;
            io.write_all(response.as_bytes()).await?;
            io.shutdown().await?;
            if lingers {
                tokio::io::copy(&mut io, &mut tokio::io::sink()).await?;
            }
            io::Result::Ok(())
        }));
    }
}
