//! A subscriber that builds raw HTTP requests, so that tests can replay them at any process.

use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::update_passes;
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space};
use minca_hosting::constants::SUBSCRIPTIONS_PATH;
use minca_hosting::request::Request;
use minca_hosting::status::{SignedStatus, Status};
use minca_hosting::subscription::SubscriptionId;
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use minca_record::version::Version;
use testkit::raw_client::HttpResponse;

use super::{connect, host_did, send};
use crate::support::{RunningHost, WAIT, now};

pub(super) struct Subscriber {
    pub(super) account: Account,
    pub(super) id: SubscriptionId,
    pub(super) key: SigningKey,
    /// The account's device in its carry space.
    pub(super) carry: Replica,
}

impl Subscriber {
    /// Builds a signed request that attaches the carry space.
    pub(super) fn attach_request(&mut self) -> Vec<u8> {
        let key = self.carry.space().current_key().unwrap().clone();
        let invite = account_spaces::create_invite(&mut self.carry, &key, now()).unwrap();
        let body = [
            ("account", self.account.did().to_string()),
            ("invite", invite),
        ];
        self.signed_request("PUT", "/carry", &Object::from(body).canonical())
    }

    /// Builds a signed request that detaches the carry space.
    pub(super) fn detach_request(&self) -> Vec<u8> {
        self.signed_request("DELETE", "/carry", b"")
    }

    fn signed_request(&self, method: &str, suffix: &str, body: &[u8]) -> Vec<u8> {
        let target = format!("{SUBSCRIPTIONS_PATH}{}{suffix}", self.key.did());
        let request = Request {
            method,
            target: &target,
            body,
        };
        let signed = request.authorize(&self.key, now().seconds());
        let length = body.len();
        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\
             Authorization: {signed}\r\nContent-Length: {length}\r\n\r\n"
        );
        [head.as_bytes(), body].concat()
    }

    /// Sends a request and returns the status in the response, with its timestamp zeroed.
    pub(super) async fn request(&self, process: &RunningHost, request: &[u8]) -> Status {
        self.parse_status(process, &send(process, request).await)
    }

    /// The subscription's status according to one process.
    pub(super) async fn status(&self, process: &RunningHost) -> Status {
        self.request(process, &self.signed_request("GET", "", b""))
            .await
    }

    /// Verifies the signed status in a response, and returns it with its timestamp zeroed.
    pub(super) fn parse_status(&self, process: &RunningHost, response: &HttpResponse) -> Status {
        let text = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, 200, "{text}");
        let signed = SignedStatus::parse(&response.body).unwrap();
        let status = signed.verify(&host_did(process), &self.id).unwrap();
        Status { at: 0, ..status }
    }

    /// Writes passes for `spaces` locally, without sending them.
    pub(super) fn write_passes(&mut self, spaces: &[Space]) -> Vec<Version> {
        update_passes(&mut self.carry, spaces, now()).unwrap()
    }

    /// Syncs the carry space with one process.
    pub(super) async fn sync_carry_space(&mut self, process: &RunningHost) {
        let mut connection = connect(process, &mut self.carry).await;
        let synced = connection.sync_until_level(&mut self.carry, WAIT).await;
        synced.unwrap();
        connection.close(&mut self.carry).await;
    }
}
