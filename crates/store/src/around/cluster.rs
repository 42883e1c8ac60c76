//! Forwards [`ClusterStore`] through the middleware.

use std::time::Duration;

use async_trait::async_trait;

use super::{Answer, Around, Step, StoreAround};
use crate::{
    ClusterSnapshot, ClusterStore, Holder, LeaderLease, Lease, Listener, Shard, Topic, WorkerInfo,
    WorkerLoad,
};

#[async_trait]
impl<A: Around> ClusterStore for StoreAround<A> {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> Answer<Vec<Lease>> {
        let step = self.store.heartbeat(worker, load, leases, ttl);
        self.around.around(Step::lease("heartbeat"), step).await
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> Answer<Vec<Lease>> {
        let step = self.store.acquire_leases(holder, shards, ttl);
        self.around
            .around(Step::lease("acquire_leases"), step)
            .await
    }

    async fn release_leases(&self, leases: &[Lease]) -> Answer<()> {
        let step = self.store.release_leases(leases);
        self.around
            .around(Step::lease("release_leases"), step)
            .await
    }

    async fn deregister(&self, worker: Holder) -> Answer<()> {
        let step = self.store.deregister(worker);
        self.around.around(Step::lease("deregister"), step).await
    }

    async fn set_draining(&self, worker: Holder, is_draining: bool) -> Answer<bool> {
        let step = self.store.set_draining(worker, is_draining);
        self.around.around(Step::lease("set_draining"), step).await
    }

    async fn cluster_snapshot(&self) -> Answer<ClusterSnapshot> {
        let step = self.store.cluster_snapshot();
        self.around
            .around(Step::read("cluster_snapshot"), step)
            .await
    }

    async fn check_leader(&self, leader: &LeaderLease) -> Answer<()> {
        let step = self.store.check_leader(leader);
        self.around.around(Step::read("check_leader"), step).await
    }

    async fn notify(&self, topic: Topic) -> Answer<()> {
        let step = self.store.notify(topic);
        self.around.around(Step::read("notify"), step).await
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.store.listen(topic, poll_interval)
    }
}
