//! Tests of `src/commands/health.rs`.

use axum::{Router, http::StatusCode, routing::get};
use clap::{Args, FromArgMatches};
use holdfast::commands::health::{HealthArgs, run};

#[tokio::test]
async fn only_a_successful_status_passes() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let unready = (StatusCode::SERVICE_UNAVAILABLE, "shutting down");
    let routes = Router::new()
        .route("/live", get("ok"))
        .route("/ready", get(unready));
    tokio::spawn(axum::serve(listener, routes).into_future());
    for flags in [&[][..], &["--insecure"]] {
        let check = async |path: &str| {
            let url = format!("http://{address}/{path}");
            let command = HealthArgs::augment_args(clap::Command::new("health"));
            let matches = command.get_matches_from([&["health", url.as_str()][..], flags].concat());
            run(&HealthArgs::from_arg_matches(&matches).unwrap(), &matches).await
        };
        assert!(check("live").await.unwrap().contains("200 OK"));
        let error = check("ready").await.unwrap_err().to_string();
        assert!(error.ends_with("503 Service Unavailable: shutting down"));
    }
}
