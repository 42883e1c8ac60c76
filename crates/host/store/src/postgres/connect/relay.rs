//! Runs a sqlx connection over an established TLS stream, through a private Unix socket.
//!
//! This detour lets Holdfast do the TLS handshake itself. sqlx accepts neither an open stream nor a
//! TLS configuration, and its own TLS always trusts the system's certificate authorities in
//! addition to `sslrootcert` (decision 0005).

use std::io;
use std::path::PathBuf;

use sqlx::postgres::PgConnectOptions;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio_rustls::client::TlsStream;

use super::client::Client;

/// Logs in to Postgres over the TLS stream `server`. sqlx connects to a private Unix socket, and a
/// task copies the bytes between that socket and `server` until either one closes.
pub(super) async fn connect<C: Client>(
    options: &PgConnectOptions,
    server: TlsStream<TcpStream>,
) -> Result<C, sqlx::Error> {
    // Linux has abstract sockets, which need no writable file system.
    let temporary = (!cfg!(target_os = "linux"))
        .then(tempfile::tempdir)
        .transpose()?;
    let directory = match &temporary {
        Some(directory) => directory.path().to_owned(),
        None => {
            let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
            PathBuf::from(format!("\0holdfast-{id:x}"))
        }
    };
    let listener = UnixListener::bind(directory.join(format!(".s.PGSQL.{}", options.get_port())))?;
    let options = options.clone().socket(directory);
    let mut relay = Box::pin(async move { forward(accept(listener).await?, server).await });
    let mut login = C::login(&options);
    tokio::select! {
        connection = &mut login => {
            let connection = connection?;
            tokio::spawn(relay);
            Ok(connection)
        }
        ended = &mut relay => match (login.await, ended) {
            // sqlx reports only that its socket closed. Return the error of the forwarding task
            // instead, because it has the cause, such as a TLS alert.
            (Err(sqlx::Error::Io(_)), Err(cause)) => Err(cause.into()),
            (result, _) => result,
        },
    }
}

/// Accepts one connection from this process. Connections from other processes are rejected, because
/// the accepted connection is forwarded to Postgres over a TLS session that this process has
/// authenticated.
async fn accept(listener: UnixListener) -> io::Result<UnixStream> {
    loop {
        let (stream, _) = listener.accept().await?;
        if stream.peer_cred()?.pid() == Some(std::process::id().cast_signed()) {
            return Ok(stream);
        }
    }
}

async fn forward(mut driver: UnixStream, server: TlsStream<TcpStream>) -> io::Result<u64> {
    let (mut from_driver, mut to_driver) = driver.split();
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let downstream = tokio::io::copy(&mut from_server, &mut to_driver);
    tokio::pin!(downstream);
    tokio::select! {
        result = &mut downstream => result,
        result = tokio::io::copy(&mut from_driver, &mut to_server) => match result {
            // The server has closed the connection. Keep forwarding its data to sqlx, because its
            // last message gives the reason.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => downstream.await,
            result => result,
        },
    }
}
