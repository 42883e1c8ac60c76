//! Catches the warnings that Postgres sends during a request.
//!
//! If a commit's wait for a synchronous standby is cancelled, Postgres reports success. Only a
//! warning says that the commit has not reached the standby. The warning's text may be in any
//! language, so the store treats every warning as a sign that a commit may not be durable. sqlx
//! exposes warnings only as `tracing` events, so each request runs under a `tracing` subscriber
//! that detects them.

use std::cell::Cell;
use std::sync::LazyLock;

use tracing::instrument::WithSubscriber;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

tokio::task_local! {
    static HAS_WARNED: Cell<bool>;
}

/// Two subscribers, of which only the first is used. The second works around a cache in `tracing`.
/// If a process has only one subscriber, and sqlx's warning event first occurs outside a request,
/// `tracing` disables that event permanently.
static SUBSCRIBERS: LazyLock<[Dispatch; 2]> =
    LazyLock::new(|| [(); 2].map(|()| Dispatch::new(WarningSubscriber)));

/// Awaits `request`. Returns its output, and whether Postgres sent a warning in the meantime. All
/// log events of the request are discarded, because the server's messages may quote stored data.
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
