//! Opens the byte stream to a host: TCP, with TLS if the URL's scheme requires it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::http::Uri;

/// Size of the WebSocket write buffer, and the limit on unsent bytes in the kernel. Together they
/// bound the file data queued ahead of a later message (05 §16.6). Bytes in flight do not count.
pub(super) const SEND_BUFFER_BYTES: u32 = 16 * 1024;

/// A plain or TLS byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A stream that counts its bytes. They show that a connection is alive while a large message is incomplete.
pub(crate) struct Counted {
    inner: Box<dyn Stream>,
    pub(super) received: u64,
    pub(super) sent: u64,
}

impl Counted {
    pub(super) fn new(inner: Box<dyn Stream>) -> Counted {
        Counted {
            inner,
            received: 0,
            sent: 0,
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

/// Connects to the host of `uri`, using TLS for `wss` and `https`. `extra_roots` are trusted in
/// addition to the system's CAs.
pub(crate) async fn connect(
    uri: &Uri,
    extra_roots: &[CertificateDer<'static>],
) -> io::Result<Box<dyn Stream>> {
    let no_host = || {
        let message = "the URL has no host name or IP address";
        io::Error::new(io::ErrorKind::InvalidInput, message)
    };
    let host = uri.host().ok_or_else(no_host)?;
    let is_tls = matches!(uri.scheme_str(), Some("wss" | "https"));
    let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let bare_host = host.trim_start_matches('[').trim_end_matches(']');
    let tcp = TcpStream::connect((bare_host, port)).await?;
    tcp.set_nodelay(true)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket2::SockRef::from(&tcp).set_tcp_notsent_lowat(SEND_BUFFER_BYTES)?;
    if !is_tls {
        return Ok(Box::new(tcp));
    }
    let name = ServerName::try_from(bare_host.to_owned()).map_err(|_| no_host())?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(outbound::tls_config(extra_roots)?));
    Ok(Box::new(connector.connect(name, tcp).await?))
}
