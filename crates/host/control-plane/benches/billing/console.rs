//! Times the console's pages over HTTP.

use std::sync::Arc;
use std::time::Duration;

use admin::explanation::SpaceLimits;
use admin::{AddressList, AdminContext, AdminToken};
use control_plane::billing::SubscriptionService;
use minca_record::content_id::ContentId;
use store::{Control, Store};
use tokio::net::TcpListener;

use super::{now, seed, time};

const PAGE_TARGET: Duration = Duration::from_millis(200);
const TOKEN: &str = "token";

/// Requests each page once. The totals are still being counted while the later pages load.
pub(crate) async fn time_pages(store: Arc<Store>, service: SubscriptionService) {
    let service = Arc::new(service);
    let admin = AdminContext {
        control: Control::new(store.clone()),
        addresses: Arc::new(AddressList::load(store.clone(), drop).await.unwrap()),
        service: Some(Arc::clone(&service)),
        records: service,
        check_status: Box::new(|| Box::pin(async { admin::HostStatus::default() })),
        space_limits: SpaceLimits {
            memory: usize::MAX,
            history: usize::MAX,
            files: None,
        },
        clock: now,
        store,
        host_name: "Benchmark".to_owned(),
        max_backup_lag: Duration::MAX,
    };
    let routes = admin::routes(admin, AdminToken::new(TOKEN));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());

    let client = outbound::client_builder(&[]).unwrap().no_proxy();
    let client = client.build().unwrap();
    let login = client.post(format!("{origin}/console/login"));
    let login = login.header("origin", &origin).form(&[("token", TOKEN)]);
    let login = login.send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap();
    let cookie = cookie.split(';').next().unwrap();

    // This account pays.
    let id = seed::subscription_id(10).to_string();
    let space = ContentId::of(b"space10");
    let list = |query: &str| format!("/subscriptions?{query}");
    for (label, path, expected) in [
        ("overview", String::new(), "Workers"),
        ("first page", list(""), "Next page"),
        ("later page", list(&format!("after={id}")), "did:key:"),
        ("active", list("state=active"), "Next page"),
        ("in grace", list("state=grace"), "space:"),
        ("lapsed", list("state=lapsed"), "space:"),
        ("by prefix", list(&format!("q={}", &id[..20])), id.as_str()),
        ("by account", list(&format!("q={id}")), "paid plan"),
        ("by space", list(&format!("q={space}")), id.as_str()),
        ("subscription", format!("/subscriptions/{id}"), "Ledger"),
        ("by payment", list("q=cs_10"), id.as_str()),
        ("space", format!("/spaces/{space}"), "Subscribers"),
        ("stalled spaces", "/spaces".to_owned(), "Stalled"),
        (
            "erasure preview",
            format!("/subscriptions/{id}/erasure"),
            "Deletes the space",
        ),
        ("top storage", "/usage".to_owned(), "did:key:"),
        ("top egress", "/usage?by=egress".to_owned(), "did:key:"),
        ("audit log", "/audit".to_owned(), "login"),
    ] {
        let request = client.get(format!("{origin}/console{path}"));
        let load = async {
            let response = request.header("cookie", cookie).send().await.unwrap();
            let text = response.text().await.unwrap();
            assert!(
                text.contains(expected) && !text.contains("No subscriptions"),
                "{label}"
            );
        };
        time(&format!("console, {label}"), PAGE_TARGET, load).await;
    }
}
