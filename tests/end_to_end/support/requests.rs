//! Plain HTTP requests to the ports of a host.

use std::net::SocketAddr;

use testkit::raw_client::{HttpResponse, http};

use super::settings::WAIT;

fn get_request(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n").into_bytes()
}

pub async fn http_get(address: SocketAddr, path: &str) -> HttpResponse {
    http(address, &get_request(path), WAIT).await.unwrap()
}

/// A host's metrics, as text.
pub async fn scrape_metrics(address: SocketAddr) -> String {
    String::from_utf8_lossy(&http_get(address, "/metrics").await.body).into_owned()
}

/// Whether a GET of `path` responds with `status` and a body that contains `text`. False if the
/// port is closed.
pub async fn responds_with(address: SocketAddr, path: &str, status: u16, text: &str) -> bool {
    let response = http(address, &get_request(path), WAIT).await;
    response.is_ok_and(|response| {
        response.status == status && String::from_utf8_lossy(&response.body).contains(text)
    })
}
