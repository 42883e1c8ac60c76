//! A bucket in the reference host's layout, next to the host key and no database.
//!
//! Segments and files have the same format on both hosts, so a temporary host writes those. All of
//! its own documents are then replaced with handwritten ones.

use std::path::{Path, PathBuf};

use billing::document::{decode, document_name};
use minca_client::advanced::folder::entry::Purpose;
use minca_client::advanced::hosts::HostClient;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::list_hosts;
use minca_hosting::constants::PASSES;
use minca_hosting::pass::pass_key;
use minca_hosting::status::Status;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::file_name::{decode_file_name, encode_file_name};
use serde_json::{Value, json};
use server::storage::host_key::read_bucket_secret;
use tempfile::TempDir;
use testkit::accounts::DAY;
use testkit::s3_server::{BUCKET, OWNER, S3Server};
use testkit::stripe_server::{Payment, SECRET_KEY, StripeServer, WEBHOOK_SECRET, deliver};

use crate::support::{
    FREE_HOSTING, Kit, content, delete_database, edit_carry_space, files_below, member, now,
    open_folder, register_secrets,
};

pub const FILE_BYTES: usize = 300_000;

pub struct ReferenceHost {
    /// Stopped, with the settings of a host with a free tier.
    pub kit: Kit,
    /// An account with $7.25 and the spaces "Notes" (two notes and a file) and `removed`.
    pub payer: SubscriptionId,
    /// The record key of the file in "Notes".
    pub file: String,
    /// A space that has segments, but whose pass was deleted.
    pub removed: ContentId,
    /// A self-funded space with one note, which is two days into its grace and owes $1.
    pub club: ContentId,
    /// A payment of $10 by `payer`, which the reference host has credited.
    pub payment: Payment,
    pub stripe: StripeServer,
    devices: TempDir,
    server: Option<S3Server>,
}

impl ReferenceHost {
    /// Builds the bucket on `server`, or else in the data folder.
    pub async fn build(server: Option<S3Server>) -> ReferenceHost {
        let mut kit = Kit::start_with(FREE_HOSTING).await;
        let url = kit.http_url();

        let devices = tempfile::tempdir().unwrap();
        let path = |name: &str| devices.path().join(name);
        let text = |name: &str| path(name).to_str().unwrap().to_owned();
        let payer = path("payer");
        let free = path("free");
        let club = path("club");

        for device in [&payer, &free, &club] {
            member(device, &["init"]).await;
            member(device, &["found", "Notes"]).await;
            member(device, &["write", "app.note", "\"first\""]).await;
        }

        member(&club, &["host", "keep-space", &url]).await;
        member(&club, &["sync"]).await;
        member(&free, &["host", "use", &url]).await;
        member(&payer, &["write", "app.note", "\"second\""]).await;
        member(&payer, &["host", "use", &url]).await;

        std::fs::write(path("file"), content(FILE_BYTES)).unwrap();
        let put = member(&payer, &["file", "put", &text("file"), "--json"]).await;
        let put: Value = serde_json::from_str(&put).unwrap();

        for name in ["payer", "free", "club"] {
            member(&path(name), &["card", &text(&format!("{name}.card"))]).await;
        }

        let known = space_ids(&payer);
        member(&payer, &["found", "Removed"]).await;
        let removed = space_ids(&payer).into_iter().find(|id| !known.contains(id));
        let removed = removed.unwrap();
        let write = ["write", "app.note", "1", "--space", &removed.to_string()];
        member(&payer, &write).await;
        member(&payer, &["host", "use", &url]).await;
        kit.host().control().flush().await.unwrap();

        edit_carry_space(&kit, &payer, |carry| {
            let deleted = carry.write_if_changed(PASSES, &pass_key(&removed), None, now());
            deleted.unwrap();
        })
        .await;

        for device in [&payer, &free, &club] {
            register_secrets(&mut kit, device);
        }

        let payer = status(&kit, &payer).await.subscription;
        let stripe = StripeServer::start().await;
        let checkout = stripe.create_session(1_000, false, ("minca_fund", &payer.to_string()));

        let mut host = ReferenceHost {
            payer,
            payment: stripe.complete(&checkout),
            stripe,
            file: put["key"].as_str().unwrap().to_owned(),
            club: space_ids(&club)[0],
            removed,
            kit,
            devices,
            server,
        };

        host.kit.stop().await;
        delete_database(&host.kit);
        host.replace_bucket();
        host
    }

    fn replace_bucket(&mut self) {
        let root = self.kit.bucket();
        let objects = files_below(&root).into_iter().filter_map(|file| {
            let parts = file.strip_prefix(&root).unwrap().iter();
            let parts = parts.map(|name| decode_file_name(name.to_str()?));
            let key = parts.collect::<Option<Vec<_>>>()?.join("/");
            Some((key, std::fs::read(file).unwrap()))
        });
        let objects: Vec<_> = objects.collect();

        std::fs::remove_dir_all(&root).unwrap();
        self.kit.set_flags(self.flags());
        let secret = read_bucket_secret(&self.kit.config().host_key_file()).unwrap();

        // The reference host stopped three days ago.
        let at = clock::unix_seconds() - 3 * DAY;
        for (key, bytes) in objects {
            if !key.starts_with("host/") {
                self.put(&key, bytes);
            } else if key.starts_with("host/subscriptions/") {
                let old = decode(&key, &bytes, &secret).unwrap();
                let mut document = json!({ "id": old.id.to_string(), "since": at - 400 * DAY });
                if let Some(carry) = old.carry {
                    let account = carry.account.to_string();
                    let space = carry.space.to_string();
                    document["carry"] =
                        json!({ "account": account, "space": space, "invite": carry.invite });
                    document["seen"] = json!(at - 179 * DAY);
                    document["paidUntil"] = json!(if old.id == self.payer { 2 * at } else { 0 });
                } else {
                    document["pass"] = serde_json::from_str(old.pass.unwrap().as_str()).unwrap();
                    document["paidUntil"] = json!(at - 2 * DAY);
                }
                self.put(&key, document.to_string());
            }
        }

        let paid = json!({ "balance": 7_249_999.6, "at": at, "spent": {}, "bytes": 0 });
        self.put_fund(&self.payer, &paid);
        let ran = json!({ "at": at - 2 * DAY, "lent": 5_000_000 });
        let owing = json!({ "balance": -1_000_000, "at": at, "spent": {}, "ran": ran });
        self.put_fund(&SubscriptionId::Space(self.club), &owing);

        let spent = format!("host/wallet/spent/card:{}", self.payment.id);
        self.put(&spent, self.payer.to_string());
    }

    fn flags(&self) -> Vec<String> {
        let secret_file = |name: &str, secret: &str| {
            std::fs::write(self.device(name), secret).unwrap();
            format!("--{name}-file={}", self.device(name).display())
        };
        let mut flags = vec![
            secret_file("stripe-secret-key", SECRET_KEY),
            secret_file("stripe-webhook-secret", WEBHOOK_SECRET),
            format!("--stripe-api-url={}", self.stripe.url()),
            "--hosting-url=https://host.example".to_owned(),
            "--hosting-enabled=true".to_owned(),
            "--billing-price-per-gb=0.10".to_owned(),
            "--free-tier-enabled=true".to_owned(),
        ];
        if let Some(server) = &self.server {
            flags.extend([
                "--bucket-allow-http=true".to_owned(),
                "--bucket-region=us-east-1".to_owned(),
                format!("--bucket-url=s3://{BUCKET}"),
                format!("--bucket-endpoint={}", server.endpoint()),
                format!("--bucket-key-id={}", OWNER.0),
                secret_file("bucket-secret", OWNER.1),
            ]);
        }
        flags
    }

    /// The file that stores an object, or the folder of a key prefix.
    pub fn object(&self, key: &str) -> PathBuf {
        match &self.server {
            Some(server) => server.bucket_folder().join(key),
            None => {
                let names = key.split('/').map(encode_file_name);
                self.kit.bucket().join(names.collect::<PathBuf>())
            }
        }
    }

    pub fn put(&self, key: &str, content: impl AsRef<[u8]>) {
        let file = self.object(key);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, content).unwrap();
    }

    fn put_fund(&self, id: &SubscriptionId, fund: &Value) {
        let key = document_name(id).replace("subscriptions", "funds");
        self.put(&key, fund.to_string());
    }

    /// A member folder: `payer`, `free`, `club` or a new one.
    pub fn device(&self, name: &str) -> PathBuf {
        self.devices.path().join(name)
    }

    /// Syncs a new device with the first space of the device `name`, and returns its folder.
    pub async fn join(&self, name: &str) -> PathBuf {
        let device = tempfile::tempdir_in(&self.devices)
            .unwrap()
            .keep()
            .join("new");
        let card = self.device(&format!("{name}.card"));
        member(&device, &["join", card.to_str().unwrap()]).await;
        // The host listens on another port after each start.
        let old = open_folder(&device).spaces().unwrap()[0].nodes[0].clone();
        member(&device, &["host", "move", &old, &self.kit.node_url()]).await;
        device
    }

    /// Delivers a webhook, which the host must accept.
    pub async fn deliver(&self, event: &Value) {
        let response = deliver(self.kit.host().address(), event, clock::unix_seconds()).await;
        assert_eq!(response.status, 200);
    }

    pub async fn account_status(&self, name: &str) -> Status {
        status(&self.kit, &self.device(name)).await
    }

    pub async fn club_status(&self) -> Status {
        let client = HostClient::new(&self.kit.http_url());
        let subscription = client.space_subscription(self.kit.host().did(), self.club);
        subscription.status().await.unwrap().status
    }
}

fn space_ids(device: &Path) -> Vec<ContentId> {
    let spaces = open_folder(device).spaces().unwrap();
    let spaces = spaces
        .iter()
        .filter(|entry| entry.purpose == Purpose::Records);
    spaces.map(|entry| entry.space.id()).collect()
}

async fn status(kit: &Kit, device: &Path) -> Status {
    let folder = open_folder(device);
    let registry = account_spaces::registry(folder.account()).unwrap().id();
    let registry = folder.replica(&folder.space(registry).unwrap()).unwrap();
    let used = &list_hosts(&registry)[0];
    let client = HostClient::new(&kit.http_url());
    let subscription = client.subscription(used.host, used.subscription_key());
    subscription.status().await.unwrap().status
}
