//! A byte stream to a host: TCP, and TLS where the address asks for it.

use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::http::Uri;

/// Bytes that wait in the socket, and as many before it: what of a file goes ahead of a message that
/// is sent later (05 §16.6). What is on its way doesn't count.
pub(super) const AHEAD: u32 = 16 * 1024;

/// A byte stream, plain or in TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Connects to the host of `uri`, in TLS where its scheme ends in an `s`. `extra_roots` are trusted
/// in addition to the system's CAs.
pub(crate) async fn connect(
    uri: &Uri,
    extra_roots: &[CertificateDer<'static>],
) -> io::Result<Box<dyn Stream>> {
    let no_host = || {
        let expected = "the URL has no host name or IP address";
        io::Error::new(io::ErrorKind::InvalidInput, expected)
    };
    let host = uri.host().ok_or_else(no_host)?;
    let is_tls = matches!(uri.scheme_str(), Some("wss" | "https"));
    let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let bare_host = host.trim_start_matches('[').trim_end_matches(']');
    let tcp = TcpStream::connect((bare_host, port)).await?;
    tcp.set_nodelay(true)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket2::SockRef::from(&tcp).set_tcp_notsent_lowat(AHEAD)?;
    if !is_tls {
        return Ok(Box::new(tcp));
    }
    let name = ServerName::try_from(bare_host.to_owned()).map_err(|_| no_host())?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(outbound::tls_config(extra_roots)?));
    Ok(Box::new(connector.connect(name, tcp).await?))
}
