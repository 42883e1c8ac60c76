//! Charges peers for work, using the cost weights in [`EngineConfig`](crate::EngineConfig).

use crate::Engine;
use crate::cpu_limiter::Requester;
use crate::event::{Effect, PeerId};

impl Engine {
    /// Charges for versions read and sent.
    pub(crate) fn charge_serving(&mut self, id: PeerId, versions: usize, bytes: usize) {
        self.charge(id, self.config.costs.serving(versions, bytes));
    }

    /// Charges for one reconciliation round. `bytes` covers both directions.
    pub(crate) fn charge_round(&mut self, id: PeerId, bytes: usize) {
        self.charge(id, self.config.costs.round(bytes));
    }

    /// Splits the cost of reading items or runs among the peers that waited for them.
    pub(crate) fn charge_item_read(&mut self, waited: &[PeerId], items: usize) {
        let micros = self.config.costs.items(items as u64);
        for id in waited {
            self.charge(*id, micros / waited.len() as u64);
        }
    }

    /// Charges for validation.
    pub(crate) fn charge_validation(&mut self, payer: Requester, micros: u64) {
        self.cpu.charge(payer, micros);
    }

    /// Charges for encoding file frames.
    pub(crate) fn charge_file_bytes(&mut self, id: PeerId, bytes: usize) {
        let micros = self.config.costs.file_frames(bytes);
        self.charge(id, micros);
    }

    /// Charges for judging a version. The replay of an access change is charged later.
    pub(crate) fn charge_judging(&mut self, payer: Requester, is_change: bool, spent_before: u64) {
        let steps = self.judge.spent() - spent_before;
        let micros = self.config.costs.steps(steps);
        self.cpu.charge(payer, micros);
        if is_change {
            *self.to_replay.entry(payer).or_default() += 1;
        }
    }

    /// Advances the replay and charges the senders of its changes. Returns whether it is complete.
    pub(crate) fn replay(&mut self) -> bool {
        let spent_before = self.judge.spent();
        let is_done = self.judge.advance(self.config.replay_steps);
        let steps = self.judge.spent() - spent_before;
        let micros = self.config.costs.steps(steps);
        let changes: u64 = self.to_replay.values().sum();
        if micros > 0 && changes > 0 {
            for (payer, theirs) in &self.to_replay {
                self.cpu.charge(*payer, micros * theirs / changes);
            }
        }
        if is_done {
            self.to_replay.clear();
        }
        is_done
    }

    pub(crate) fn requester(&self, id: PeerId) -> Requester {
        let Some(peer) = self.peers.get(&id) else {
            return self.cpu.departed_requester(id).unwrap_or(Requester::HOST);
        };
        Requester {
            principal: self.principal(id),
            address: peer.address,
        }
    }

    /// Reports CPU usage per address to the driver.
    pub(crate) fn report_cpu_usage(&mut self) {
        let told = self.cpu.take_report().into_iter().flatten();
        self.effects
            .extend(told.map(|(address, micros)| Effect::CpuUsed { address, micros }));
    }

    fn charge(&mut self, id: PeerId, micros: u64) {
        self.cpu.charge(self.requester(id), micros);
    }
}
