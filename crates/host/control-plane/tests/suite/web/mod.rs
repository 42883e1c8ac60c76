//! The public pages, the console and the admin API's billing routes, over HTTP.

mod access;
mod billing;
mod browser;
mod console;
mod forms;
mod public;
mod search;
mod support;
mod transfers;

use std::sync::Arc;

use ::billing::policy::Policy;
use ::billing::subscription::Subscription;
use ::minca_hosting::billing::Money;
use admin::AdminToken;
use axum::Router;
use minca_hosting::policy::{FreeTier, Pricing};
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use reqwest::header::HeaderMap;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use store::{NewSpace, Store, SubscriptionChange};
use tokio::net::TcpListener;

use super::{Host, settings};

const TOKEN: &str = "an-admin-token-for-tests";
const HOSTILE: &str = "<script>alert(\"x\")</script>";

/// The admin port reports `did(HOST)` as the host's DID.
const HOST: u8 = 128;

fn priced() -> Policy {
    Policy {
        pricing: Some(Pricing {
            per_gb: Money::from_cents(10),
            min_payment: Money::from_cents(500),
        }),
        quota: None,
        ..Policy::paid()
    }
}

fn with_free_tier() -> Policy {
    Policy {
        free_tier: Some(FreeTier {
            account_bytes: 250_000_000,
            space_writers: 10,
            space_bytes: 500_000_000,
            window_days: 30,
            grace_days: 30,
            keep_days: 30,
            idle_days: Some(180),
        }),
        ..priced()
    }
}

fn did(number: u8) -> Did {
    identity_key(&[number; 32]).did()
}

fn new_space(name: &str) -> NewSpace {
    NewSpace {
        space: ContentId::of(name.as_bytes()),
        constitution: b"{}".to_vec(),
        read_key: None,
    }
}

fn client() -> Client {
    let builder = outbound::client_builder(&[]).unwrap();
    builder.no_proxy().build().unwrap()
}

/// Serves `routes` on loopback, and returns the origin.
async fn serve(routes: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    origin
}

/// A whole response.
struct Reply {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Reply {
    async fn to(request: RequestBuilder) -> Reply {
        let response = request.send().await.unwrap();
        Reply {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            text: response.text().await.unwrap(),
        }
    }

    fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }

    fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text);
        serde_json::from_str(&self.text).unwrap()
    }

    /// Each piece of the body that follows `start`, up to the next double quote.
    fn after(&self, start: &str) -> Vec<&str> {
        let pieces = self.text.split(start).skip(1);
        pieces.map(|rest| rest.split('"').next().unwrap()).collect()
    }

    /// Asserts a page with the security headers, without scripts or inline styles, that contains
    /// all of `texts`.
    #[track_caller]
    fn assert_page(&self, status: u16, texts: &[&str]) {
        assert_eq!(self.status, status, "{}", self.text);
        let policy = self.header("content-security-policy");
        assert!(
            policy.starts_with("default-src 'none';") && policy.contains("frame-ancestors 'none'")
        );
        assert_eq!(self.header("x-content-type-options"), "nosniff");
        assert_eq!(self.header("cache-control"), "no-store");
        for forbidden in ["<script", "<style", " style="] {
            assert!(!self.text.contains(forbidden), "{}", self.text);
        }
        for text in texts {
            assert!(self.text.contains(text), "{text} is not in {}", self.text);
        }
    }
}

/// A host without leader or worker, and its admin port.
struct AdminPort {
    host: Host,
    origin: String,
    client: Client,
}

impl AdminPort {
    async fn start(policy: Policy, clock: fn() -> u64) -> AdminPort {
        let folder = Arc::new(tempfile::tempdir().unwrap());
        let store = Store::open_sqlite(&folder.path().join("data")).await;
        let store = Arc::new(store.unwrap());
        let host = Host::start_follower(store, folder, &settings(), policy, clock).await;
        AdminPort {
            origin: serve_admin(&host, HOSTILE, TOKEN, clock).await,
            host,
            client: client(),
        }
    }

    fn get(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("{}{path}", self.origin))
    }

    fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(format!("{}{path}", self.origin))
    }

    async fn api(&self, path: &str) -> Reply {
        Reply::to(self.get(&format!("/admin/{path}")).bearer_auth(TOKEN)).await
    }

    async fn credit(&self, id: impl ToString, amount: &str, key: &str) -> Reply {
        let path = format!("/admin/subscriptions/{}/credits", id.to_string());
        let body = json!({ "amount": amount, "key": key });
        Reply::to(self.post(&path).bearer_auth(TOKEN).json(&body)).await
    }

    /// Creates the subscription `did(number)`, with a carry space of the account
    /// `did(255 - number)`.
    async fn subscribe(&self, number: u8, created_at: u64) -> SubscriptionId {
        let space = new_space(&format!("carry space {number}"));
        let subscription = Subscription {
            carry: Some(Carry {
                account: did(255 - number),
                space: space.space,
                invite: "an invite".into(),
            }),
            ..Subscription::new(SubscriptionId::Account(did(number)), created_at)
        };
        let change = SubscriptionChange {
            space: Some(&space),
            ..SubscriptionChange::new(&subscription, None)
        };
        self.host.store.write_subscription(&change).await.unwrap();
        subscription.id
    }
}

/// Starts an admin port on the host's database, and returns its origin.
async fn serve_admin(host: &Host, name: &str, token: &str, clock: fn() -> u64) -> String {
    let mut admin = crate::admin_context(&host.store, &host.service, clock).await;
    admin.host_name = name.to_owned();
    let status = admin::HostStatus {
        did: Some(did(HOST).to_string()),
        ..admin::HostStatus::default()
    };
    admin.check_status = Box::new(move || Box::pin(std::future::ready(status.clone())));
    serve(admin::routes(admin, AdminToken::new(token))).await
}
