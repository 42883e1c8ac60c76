//! Opens the byte stream to a host: TCP, with TLS if the URL's scheme requires it.

use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::http::Uri;

/// Size of the WebSocket write buffer, and the limit on unsent bytes in the kernel. Together they
/// bound the file data queued ahead of a later message (05 §16.6). Bytes in flight do not count.
pub(super) const SEND_BUFFER_BYTES: u32 = 16 * 1024;

/// A plain or TLS byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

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
