//! Runs Minca's real library, web app and host against this tree. The scenarios are in `tests/minca`.

mod earlier_twin;
mod holdfast_host;
mod migration;
mod reference_host;
mod scenario;

use holdfast_host::{Host, Pricing, Store};

/// Defines a test for each scenario. Its file has the test's name.
macro_rules! scenarios {
    ($store:expr, $pricing:expr, [$($name:ident),+ $(,)?]) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            Box::pin(Host::check(stringify!($name), $store, $pricing)).await;
        }
    )+};
}

mod sqlite {
    use super::{Host, Pricing, Store};

    scenarios!(
        Store::Sqlite,
        Pricing::Paid,
        [paying, paying_space, never_paying, paid_recovery]
    );
    scenarios!(
        Store::Sqlite,
        Pricing::Free,
        [
            taking_turns,
            recovery,
            files,
            late_file,
            guide,
            invites,
            removal,
            partial_copies,
            one_per,
            lines,
            killed_host,
            idle,
            group_download,
            capture,
            member_joins,
            member_misses_a_key,
            app_joins,
            recovery_codes,
            data_folders,
            storage_fault,
            twins,
            unreached_host,
            moving,
        ]
    );
}

/// These drive the web app and the account home in Chromium.
mod web {
    use super::{Host, Pricing, Store};

    scenarios!(Store::Sqlite, Pricing::Free, [web_sharing]);
    scenarios!(
        Store::Sqlite,
        Pricing::Paid,
        [web_paying, web_paid_recovery]
    );
    scenarios!(Store::Sqlite, Pricing::Private, [web_private_host]);
}

mod cluster {
    use super::{Host, Pricing, Store};

    scenarios!(Store::Cluster, Pricing::Paid, [paying]);
    scenarios!(
        Store::Cluster,
        Pricing::Free,
        [taking_turns, files, late_file, removal, killed_host]
    );
}
