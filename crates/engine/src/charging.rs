//! What work costs a peer: of its party's allowance of microseconds a minute (`allowance`), by the
//! numbers in [`EngineConfig`](crate::EngineConfig).

use crate::Engine;
use crate::allowance::Payer;
use crate::event::{Effect, PeerId};

impl Engine {
    /// Charges a peer for versions read for it, of which so many bytes are sent.
    pub(crate) fn served(&mut self, id: PeerId, versions: usize, bytes: usize) {
        self.charge(id, self.config.micros_to_serve(versions, bytes));
    }

    /// Charges a peer for a round of comparing, by the bytes said in it either way.
    pub(crate) fn compared(&mut self, id: PeerId, bytes: usize) {
        let each = bytes as u64 / self.config.bytes_per_micro.max(1);
        self.charge(id, self.config.micros_per_round + each);
    }

    /// Charges those who waited for items, or runs of them, for reading so many.
    pub(crate) fn read_items(&mut self, waited: &[PeerId], items: usize) {
        let micros = items as u64 / self.config.items_per_micro.max(1);
        for id in waited {
            self.charge(*id, micros / waited.len() as u64);
        }
    }

    /// Charges a peer for so many microseconds of checking versions it sent.
    pub(crate) fn checked(&mut self, payer: Payer, micros: u64) {
        self.allowances
            .worked(payer, micros / self.config.charged_of_turns.max(1));
    }

    /// Charges a peer for so many bytes of files made ready for it.
    pub(crate) fn served_file(&mut self, id: PeerId, bytes: usize) {
        let micros = bytes as u64 / self.config.file_bytes_per_micro.max(1);
        self.charge(id, micros / self.config.charged_of_turns.max(1));
    }

    /// Charges for judging a version, since so many steps were spent. An access
    /// change is still to be replayed.
    pub(crate) fn judged(&mut self, payer: Payer, is_change: bool, spent_before: u64) {
        let steps = self.judge.spent() - spent_before;
        let micros = steps / self.config.steps_per_micro.max(1);
        self.allowances.worked(payer, micros);
        if is_change {
            *self.to_replay.entry(payer).or_default() += 1;
        }
    }

    /// Goes on with the replay, at the expense of those whose changes it is for. True when it
    /// is done with all it has.
    pub(crate) fn replay(&mut self) -> bool {
        let spent_before = self.judge.spent();
        let is_done = self.judge.advance(self.config.replay_steps);
        let steps = self.judge.spent() - spent_before;
        let micros = steps / self.config.steps_per_micro.max(1);
        let changes: u64 = self.to_replay.values().sum();
        if micros > 0 && changes > 0 {
            for (payer, theirs) in &self.to_replay {
                self.allowances.worked(*payer, micros * theirs / changes);
            }
        }
        if is_done {
            self.to_replay.clear();
        }
        is_done
    }

    /// At whose expense a peer's work is done.
    pub(crate) fn payer(&self, id: PeerId) -> Payer {
        let Some(peer) = self.peers.get(&id) else {
            return self.allowances.payer_who_left(id).unwrap_or(Payer::HOST);
        };
        Payer {
            party: self.party(id),
            address: peer.address,
        }
    }

    /// Tells the driver what was done for each address.
    pub(crate) fn tell_what_was_done(&mut self) {
        let told = self.allowances.take_untold().into_iter().flatten();
        self.effects
            .extend(told.map(|(address, micros)| Effect::Worked { address, micros }));
    }

    fn charge(&mut self, id: PeerId, micros: u64) {
        self.allowances.worked(self.payer(id), micros);
    }
}
