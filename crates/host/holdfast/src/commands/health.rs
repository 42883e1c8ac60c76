//! `holdfast health`: an HTTP health check for images that have no other HTTP client.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use reqwest::Url;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY_BYTES: usize = 4096;

/// Arguments of `holdfast health`.
#[derive(Args, Debug)]
pub struct HealthArgs {
    /// URL of /ready or /live on the metrics port, or of /health on the public port
    #[arg(default_value = "http://127.0.0.1:4441/ready")]
    url: Url,
    /// Do not verify the server's TLS certificate
    #[arg(long)]
    insecure: bool,
}

/// Requests the URL and returns a line that reports its success.
///
/// # Errors
/// The request failed or timed out, or the status is not 2xx.
pub async fn run(args: &HealthArgs) -> Result<String> {
    let url = &args.url;
    let client = if args.insecure {
        reqwest::Client::builder().tls_danger_accept_invalid_certs(true)
    } else {
        outbound::client_builder(&[])?
    };
    let client = client.no_proxy().timeout(TIMEOUT).build()?;
    let failed = |error: reqwest::Error| anyhow!("{url}: {}", outbound::describe(&error));
    let mut response = client.get(url.clone()).send().await.map_err(failed)?;
    let body = outbound::read_body(&mut response, MAX_BODY_BYTES).await;
    let body = body.map_err(failed)?.unwrap_or_default();
    let status = response.status();
    let body = String::from_utf8_lossy(&body);
    let line = format!("{url}: {status}: {}", body.trim());
    ensure!(status.is_success(), line);
    Ok(line + "\n")
}

#[cfg(test)]
mod tests {
    use axum::{Router, http::StatusCode, routing::get};

    use super::*;

    #[tokio::test]
    async fn only_a_successful_status_passes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let unready = (StatusCode::SERVICE_UNAVAILABLE, "shutting down");
        let routes = Router::new()
            .route("/live", get("ok"))
            .route("/ready", get(unready));
        tokio::spawn(axum::serve(listener, routes).into_future());
        for insecure in [false, true] {
            let args = |path| HealthArgs {
                url: format!("http://{address}/{path}").parse().unwrap(),
                insecure,
            };
            assert!(run(&args("live")).await.unwrap().contains("200 OK"));
            let error = run(&args("ready")).await.unwrap_err().to_string();
            assert!(error.ends_with("503 Service Unavailable: shutting down"));
        }
    }
}
