//! Opens the byte stream to a host: TCP or a proxy's tunnel, with TLS if the URL's scheme requires
//! it.

use std::error::Error;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::http::Uri;
use tower::{ServiceExt, service_fn};

use super::{proxy, tcp};
use crate::network::memory_host;

/// Size of the WebSocket write buffer, and the limit on unsent bytes in the kernel. Together they
/// bound the file data queued ahead of a later message (05 §16.6). Bytes in flight do not count.
pub(super) const SEND_BUFFER_BYTES: u32 = 16 * 1024;

/// A plain or TLS byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A stream that counts its bytes. They show that a connection is alive while a large message is
/// incomplete.
pub(crate) struct Counted {
    inner: Box<dyn Stream>,
    pub(super) received: u64,
    pub(super) sent: u64,
    /// `None` for a stream in memory.
    pub(super) local_address: Option<SocketAddr>,
}

impl Counted {
    pub(super) fn new(inner: Box<dyn Stream>) -> Counted {
        Counted {
            inner,
            received: 0,
            sent: 0,
            local_address: None,
        }
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(context, buffer);
        self.received += (buffer.filled().len() - before) as u64;
        result
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(context, bytes);
        result.map_ok(|count| {
            self.sent += count as u64;
            count
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

/// A TCP connection to a host or to its proxy, on which nothing has been sent.
pub(super) struct Route {
    stream: Box<dyn Stream>,
    local_address: Option<SocketAddr>,
    host: Endpoint,
    proxy: Option<Intercept>,
}

impl Route {
    /// Connects to the host of `uri`, or to its proxy. This step has its own timeouts.
    pub(super) async fn connect(uri: &Uri) -> io::Result<Route> {
        if memory_host::is_address(uri) {
            let host = Endpoint {
                is_tls: false,
                ..Endpoint::parse(uri)?
            };
            return Ok(Route {
                stream: Box::new(memory_host::connect(uri)?),
                local_address: None,
                host,
                proxy: None,
            });
        }

        let host = Endpoint::parse(uri)?;
        let proxy = proxy::for_url(&host.origin()?)?;
        let tcp = match &proxy {
            Some(proxy) => {
                let connected = Endpoint::parse(proxy.uri())?.connect_tcp().await;
                connected.map_err(|error| proxy_error(&error))?
            }
            None => host.connect_tcp().await?,
        };
        Ok(Route {
            local_address: tcp.local_addr().ok(),
            stream: Box::new(tcp),
            host,
            proxy,
        })
    }

    /// Opens the proxy's tunnel, and starts TLS for `wss` and `https`. `extra_roots` are trusted in
    /// addition to the system's CAs.
    pub(super) async fn open(self, extra_roots: &[CertificateDer<'static>]) -> io::Result<Counted> {
        let stream = match &self.proxy {
            Some(proxy) => {
                open_tunnel(self.stream, proxy, self.host.origin()?, extra_roots).await?
            }
            None => self.stream,
        };
        Ok(Counted {
            local_address: self.local_address,
            ..Counted::new(self.host.start_tls(stream, extra_roots).await?)
        })
    }
}

/// Asks the proxy at the other end of `stream` to `CONNECT` to `origin`. The proxy resolves the
/// host's name.
async fn open_tunnel(
    stream: Box<dyn Stream>,
    proxy: &Intercept,
    origin: Uri,
    extra_roots: &[CertificateDer<'static>],
) -> io::Result<Box<dyn Stream>> {
    let endpoint = Endpoint::parse(proxy.uri())?;
    let secured = endpoint.start_tls(stream, extra_roots).await;
    let mut stream = Some(TokioIo::new(secured.map_err(|error| proxy_error(&error))?));
    let connector = service_fn(move |_: Uri| {
        ready(
            stream
                .take()
                .ok_or(io::Error::from(io::ErrorKind::NotConnected)),
        )
    });

    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    match tunnel.oneshot(origin).boxed().await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => Err(proxy_error(&error)),
    }
}

fn proxy_error(error: &(dyn Error + 'static)) -> io::Error {
    io::Error::other(format!("the proxy failed: {}", outbound::describe(error)))
}

/// The address of a host or a proxy.
struct Endpoint {
    /// A name or an IP address. An IPv6 address has brackets.
    host: String,
    port: u16,
    is_tls: bool,
}

impl Endpoint {
    fn parse(uri: &Uri) -> io::Result<Endpoint> {
        let is_tls = matches!(uri.scheme_str(), Some("wss" | "https"));
        Ok(Endpoint {
            host: uri.host().ok_or_else(no_host)?.to_owned(),
            port: uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }),
            is_tls,
        })
    }

    /// Returns the `http` or `https` origin, with an explicit port.
    fn origin(&self) -> io::Result<Uri> {
        let scheme = if self.is_tls { "https" } else { "http" };
        let origin = format!("{scheme}://{}:{}", self.host, self.port);
        origin.parse().map_err(|_| no_host())
    }

    fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let tcp = tcp::connect(self.bare_host(), self.port).await?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        socket2::SockRef::from(&tcp).set_tcp_notsent_lowat(SEND_BUFFER_BYTES)?;
        Ok(tcp)
    }

    /// Performs the TLS handshake, if the endpoint uses TLS.
    async fn start_tls(
        &self,
        stream: Box<dyn Stream>,
        extra_roots: &[CertificateDer<'static>],
    ) -> io::Result<Box<dyn Stream>> {
        if !self.is_tls {
            return Ok(stream);
        }
        let name = ServerName::try_from(self.bare_host().to_owned()).map_err(|_| no_host())?;
        let config = Arc::new(outbound::tls_config(extra_roots)?);
        let connector = tokio_rustls::TlsConnector::from(config);
        Ok(Box::new(connector.connect(name, stream).await?))
    }
}

fn no_host() -> io::Error {
    let message = "the URL has no host name or IP address";
    io::Error::new(io::ErrorKind::InvalidInput, message)
}
