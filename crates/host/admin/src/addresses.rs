//! Keeps the front-end's suspended addresses in sync with the database.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Job, Runner};
use limits::AddressKey;
use store::{Listener, Store, StoreError, Topic};
use tokio::sync::Mutex;

/// How often the suspended addresses are reloaded even without a change notification, in case a
/// notification was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Passes the suspended addresses to this process's front-end.
pub struct AddressList {
    store: Arc<Store>,
    apply: Box<dyn Fn(Vec<AddressKey>) + Send + Sync>,
    /// Serializes reloads, so that an older list cannot overwrite a newer list.
    reload_lock: Mutex<()>,
}

impl AddressList {
    /// Loads the suspended addresses from the database. Calls `apply` with the whole list, now
    /// and after every reload.
    pub async fn load(
        store: Arc<Store>,
        apply: impl Fn(Vec<AddressKey>) + Send + Sync + 'static,
    ) -> Result<AddressList, StoreError> {
        let list = AddressList {
            store,
            apply: Box::new(apply),
            reload_lock: Mutex::new(()),
        };
        list.reload().await?;
        Ok(list)
    }

    /// Reloads the list, with immediate effect on the front-end.
    pub(super) async fn reload(&self) -> Result<(), StoreError> {
        let _lock = self.reload_lock.lock().await;
        let addresses = self.store.suspended_addresses().await?;
        (self.apply)(addresses.into_iter().map(AddressKey::of).collect());
        Ok(())
    }

    /// Starts a job that reloads the list whenever any process changes it. A failed reload keeps
    /// the previous list.
    pub fn spawn_reload(self: &Arc<Self>, runner: &Runner, store: &Store) {
        self.reload_on(runner, store.listen(Topic::Addresses, POLL_INTERVAL));
    }

    fn reload_on(self: &Arc<Self>, runner: &Runner, listener: Listener) {
        let context = (Arc::clone(self), Arc::new(Mutex::new(listener)));
        let job = Job::new("suspended_addresses");
        runner.spawn_periodic(
            job,
            Duration::ZERO,
            context,
            |(list, listener)| async move {
                list.reload().await?;
                listener.lock().await.changed().await;
                Ok(())
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use store::SuspensionTarget;

    use super::*;

    #[tokio::test]
    async fn polling_finds_changes_and_an_outage_keeps_the_list() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_sqlite(dir.path()).await.unwrap());
        let front = front::SuspendedAddresses::default();
        let shared = front.clone();
        let list = AddressList::load(Arc::clone(&store), move |all| shared.set(all));
        let list = list.await.unwrap();
        let client: IpAddr = [192, 0, 2, 1].into();
        let client_target = SuspensionTarget::Address(client);
        assert!(store.set_suspended(&client_target, true).await.unwrap());
        let wait_until = async |is_suspended| {
            while front.contains(AddressKey::of(client)) != is_suspended {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let metrics = jobs::JobMetrics::register(&instrumentation::Registry::new()).unwrap();
        let runner = Runner::new(metrics.clone());
        Arc::new(list).reload_on(
            &runner,
            store.listen(Topic::Addresses, Duration::from_millis(5)),
        );
        wait_until(true).await;
        store.set_suspended(&client_target, false).await.unwrap();
        wait_until(false).await;
        store.set_suspended(&client_target, true).await.unwrap();
        wait_until(true).await;

        store.close().await;
        testkit::eventually!(metrics.failing("suspended_addresses") == 1);
        assert!(front.contains(AddressKey::of(client)));
    }
}
