//! Catches the warnings that Postgres sends during a request.
//!
//! If a commit's wait for a synchronous standby is cancelled, Postgres reports success, and only a
//! warning says that the commit is local. The text may be translated, so any warning puts a commit in
//! doubt. sqlx exposes warnings as `tracing` events and in no other way, so each request runs under a
//! subscriber of its own.

use std::cell::Cell;
use std::sync::LazyLock;

use tracing::instrument::WithSubscriber;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

tokio::task_local! {
    static HAS_WARNED: Cell<bool>;
}

/// Two subscribers, of which only the first is used. The second exists because, with only one subscriber
/// in a process, `tracing` would permanently disable the warning event if it first occurred outside a
/// request.
static SUBSCRIBERS: LazyLock<[Dispatch; 2]> =
    LazyLock::new(|| [(); 2].map(|()| Dispatch::new(WarningSubscriber)));

/// Runs a request, and also returns whether the server sent a warning. Nothing that the
/// request logs is shown, because the server's text may quote data.
pub(super) async fn catch<T>(request: impl Future<Output = T>) -> (T, bool) {
    let observed = async { (request.await, HAS_WARNED.with(Cell::get)) };
    let scoped = HAS_WARNED.scope(Cell::new(false), observed);
    scoped.with_subscriber(SUBSCRIBERS[0].clone()).await
}

struct WarningSubscriber;

impl Subscriber for WarningSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "sqlx::postgres::notice" && *metadata.level() == Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, _: &Event<'_>) {
        let _ = HAS_WARNED.try_with(|flag| flag.set(true));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
