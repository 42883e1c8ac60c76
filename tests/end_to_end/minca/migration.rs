//! Holdfast takes over from the real `minca host`, as the migration guide describes.

use std::path::PathBuf;
use std::process::Output;

use clock::unix_seconds;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use testkit::eventually;
use testkit::port::{ReservedPort, reserve_port};
use testkit::s3_server::{BUCKET, OWNER, S3Server};
use testkit::stripe_server::{Payment, SECRET_KEY, StripeServer, WEBHOOK_SECRET, deliver};
use tokio::process::{Child, Command};

use super::{reference_host, scenario};
use crate::support::{BINARY, RunningHost, files_below, output_text};

/// What the reference host has, and what the operator imports.
#[derive(Clone, Copy, PartialEq)]
enum Route {
    /// It has no bucket, and was killed.
    Database,
    /// It always had a bucket, and its disk is lost.
    Bucket,
    /// It got a bucket for its last run.
    LateBucket,
    /// The same, but the operator thinks of the database only after the import.
    LateBucketFirst,
}

struct Migration {
    route: Route,
    reference: Option<Child>,
    holdfast: Option<RunningHost>,
    subscriptions: Vec<String>,
    /// Every event, for a second delivery.
    events: Vec<Value>,
    stripe: StripeServer,
    s3: S3Server,
    port: ReservedPort,
    folder: TempDir,
}

impl Migration {
    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn start_reference(&mut self, has_bucket: bool) {
        let mut command = reference_host::command(&self.path("old"), self.port.address());
        command.env("STRIPE_SECRET_KEY", SECRET_KEY);
        command.env("STRIPE_WEBHOOK_SECRET", WEBHOOK_SECRET);
        if has_bucket {
            command.envs([
                ("MINCA_S3_ENDPOINT", &*self.s3.endpoint()),
                ("MINCA_S3_BUCKET", BUCKET),
                ("MINCA_S3_REGION", "us-east-1"),
                ("MINCA_S3_ACCESS_KEY_ID", OWNER.0),
                ("MINCA_S3_SECRET_ACCESS_KEY", OWNER.1),
            ]);
        }
        self.reference = Some(command.spawn().unwrap());
        reference_host::until_serving(self.port.address()).await;
    }

    async fn stop_reference(&mut self, signal: Signal) {
        let mut process = self.reference.take().unwrap();
        let pid = Pid::from_raw(process.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, signal).unwrap();
        process.wait().await.unwrap();
    }

    fn pay(&mut self, id: &str, cents: i64) -> Payment {
        let page = self.stripe.create_session(cents, false, ("minca_fund", id));
        let payment = self.stripe.complete(&page);
        self.events.extend(payment.events.clone());
        payment
    }

    async fn deliver(&self, events: &[Value]) {
        for event in events {
            let response = deliver(self.port.address(), event, unix_seconds()).await;
            assert_eq!(response.status, 200);
        }
    }

    /// The reference host misses $3, counts $6, and ignores a refund of $1.
    async fn fund(&mut self, id: &str) {
        self.pay(id, 300);
        let payment = self.pay(id, 600);
        let refund = self.stripe.refund(&payment, 100);
        self.deliver(&payment.events).await;
        self.deliver(std::slice::from_ref(&refund)).await;
        self.events.push(refund);
        self.subscriptions.push(id.to_owned());
    }

    fn flags(&self) -> Vec<String> {
        let secret_file = |name: &str, secret: &str| {
            std::fs::write(self.path(name), secret).unwrap();
            format!("--{name}-file={}", self.path(name).display())
        };
        let mut flags = vec![
            format!("--listen={}", self.port.address()),
            "--hosting-enabled=true".to_owned(),
            "--hosting-free=false".to_owned(),
            "--hosting-url=https://host.example".to_owned(),
            "--billing-price-per-gb=0.10".to_owned(),
            "--free-tier-enabled=false".to_owned(),
            format!("--stripe-api-url={}", self.stripe.url()),
            secret_file("stripe-secret-key", SECRET_KEY),
            secret_file("stripe-webhook-secret", WEBHOOK_SECRET),
        ];
        if self.route != Route::Database {
            flags.extend([
                "--bucket-allow-http=true".to_owned(),
                "--bucket-region=us-east-1".to_owned(),
                format!("--bucket-url=s3://{BUCKET}"),
                format!("--bucket-endpoint={}", self.s3.endpoint()),
                format!("--bucket-key-id={}", OWNER.0),
                secret_file("bucket-secret", OWNER.1),
            ]);
        }
        flags
    }

    async fn try_run(&self, line: &str) -> Output {
        let mut command = Command::new(BINARY);
        command.current_dir(&self.folder).args(line.split(' '));
        command.arg("--data=new").args(self.flags());
        command.output().await.unwrap()
    }

    async fn run(&self, line: &str) -> String {
        let output = self.try_run(line).await;
        let text = output_text(&output);
        assert!(output.status.success(), "{line}: {text}");
        text
    }

    /// Starts Holdfast, and returns what `verify` says while it runs.
    async fn start_holdfast(&mut self) -> String {
        let flags = self.flags();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        self.holdfast = Some(RunningHost::start(&self.path("new"), &flags));
        eventually!(!output_text(&self.try_run("verify").await).contains("Skipped"));
        self.run("verify").await
    }

    fn stop_holdfast(&mut self) {
        assert!(self.holdfast.take().unwrap().stop());
    }

    async fn retire_reference(&mut self) {
        let refused = output_text(&self.try_run("restore --from old").await);
        assert!(refused.contains("stop the reference host"), "{refused}");

        let objects = self.s3.bucket_folder();
        let count = |prefix: &str| {
            let is_below = |file: &&PathBuf| file.starts_with(objects.join(prefix));
            files_below(&objects).iter().filter(is_below).count()
        };
        if self.route != Route::LateBucketFirst {
            self.top_up().await;
        }
        match self.route {
            Route::Database => return self.stop_reference(Signal::KILL).await,
            Route::Bucket => eventually!(count("files") == 4),
            Route::LateBucket | Route::LateBucketFirst => {
                self.stop_reference(Signal::TERM).await;
                self.start_reference(true).await;
                eventually!(count("host/funds") == 2);
            }
        }
        if self.route == Route::LateBucketFirst {
            // A subscription reaches the bucket only when it changes.
            self.top_up().await;
        }
        self.stop_reference(Signal::TERM).await;
    }

    /// The reference host counts another $4 for each subscription.
    async fn top_up(&mut self) {
        for id in self.subscriptions.clone() {
            let payment = self.pay(&id, 400);
            self.deliver(&payment.events).await;
        }
    }

    async fn import(&mut self) {
        if matches!(self.route, Route::Bucket | Route::LateBucketFirst) {
            std::fs::create_dir_all(self.path("new")).unwrap();
            std::fs::copy(self.path("old/host-key"), self.path("new/host.key")).unwrap();
        }
        if self.route == Route::LateBucketFirst {
            let restored = self.run("restore").await;
            assert!(restored.contains("lacks 2 files"), "{restored}");
            let verified = self.start_holdfast().await;
            assert!(verified.contains("lacks 2 files"), "{verified}");
            self.stop_holdfast();
        }

        let line = match self.route {
            Route::Bucket => "restore",
            _ => "restore --from old",
        };
        for _ in 0..2 {
            let restored = self.run(line).await;
            assert!(!restored.contains("Warning"), "{restored}");
        }
    }

    /// Delivers every event again, and returns the commands that a reconciliation lists.
    async fn reconcile(&self) -> Vec<String> {
        self.deliver(&self.events).await;
        let report = self.run("admin reconcile").await;
        let commands = report
            .lines()
            .filter_map(|line| line.split_once(": holdfast "));
        commands.map(|(_, command)| command.to_owned()).collect()
    }

    async fn migrate(&mut self) {
        self.retire_reference().await;
        let stopped_at = unix_seconds();
        eventually!(unix_seconds() > stopped_at);
        for id in self.subscriptions.clone() {
            self.pay(&id, 700);
        }

        self.import().await;
        let verified = self.start_holdfast().await;
        assert!(verified.contains("2 files. No differences"), "{verified}");
        assert!(!verified.contains("lacks"), "{verified}");

        // Only the database tells that the payments of $6 were counted.
        let mut listed = self.reconcile().await;
        let missed: Vec<_> = listed
            .extract_if(.., |command| command.contains(" 3 --key "))
            .collect();
        let uncertain = 2 * usize::from(self.route == Route::LateBucketFirst);
        assert_eq!((missed.len(), listed.len()), (2, uncertain), "{listed:?}");
        for command in missed {
            self.run(&command).await;
        }

        self.stop_holdfast();
        for file in files_below(&self.path("new")) {
            if file.to_str().unwrap().contains("holdfast.sqlite") {
                std::fs::remove_file(file).unwrap();
            }
        }
        self.run("restore").await;
        self.start_holdfast().await;
        assert_eq!(self.reconcile().await, listed);
    }
}

async fn check(route: Route) {
    let mut migration = Migration {
        route,
        reference: None,
        holdfast: None,
        subscriptions: Vec::new(),
        events: Vec::new(),
        stripe: StripeServer::start().await,
        s3: S3Server::start().await,
        port: reserve_port(),
        folder: tempfile::tempdir().unwrap(),
    };
    migration.start_reference(route == Route::Bucket).await;

    let address = migration.port.address();
    scenario::run("migration", address, async |request| {
        match request.strip_prefix("fund ") {
            Some(id) => migration.fund(id).await,
            None => Box::pin(migration.migrate()).await,
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_only_its_database() {
    Box::pin(check(Route::Database)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_only_its_bucket() {
    Box::pin(check(Route::Bucket)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_a_late_bucket_and_its_database() {
    Box::pin(check(Route::LateBucket)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_a_late_bucket_and_afterwards_its_database() {
    Box::pin(check(Route::LateBucketFirst)).await;
}
