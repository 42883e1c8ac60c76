//! What an engine does when, and how much it takes on: every number in one place.

use crate::event::Millis;

/// The numbers of one engine. The defaults are the protocol's where it has one.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// Ids in one `want`, versions in one `versions` (05 §17).
    pub ids_per_request: usize,
    /// Collections reconciled side by side with one peer, as initiator.
    pub sessions_per_peer: usize,
    /// `want`s kept unanswered at one peer, each of one collection …
    pub wants_in_flight: usize,
    /// … and ids in them all, above which no more are asked for.
    pub ids_in_flight: usize,
    /// Files fetched side by side.
    pub files_at_once: usize,
    /// Parts of files in memory, or that are to be: a space's share of the room there is.
    pub file_parts_at_once: usize,
    /// Parts of one file that came, or are coming, and aren't in the bucket: a host that is killed fetches
    /// these again.
    pub parts_per_file: usize,
    /// What the bucket doesn't take of files is fetched again after this long, doubled each
    /// time …
    pub file_retry_first: Millis,
    /// … up to this long.
    pub file_retry_most: Millis,
    /// Files read from the store at once, of those that are to be fetched.
    pub files_per_read: usize,
    /// Bytes of files a space may have, if there is a limit. What is over it isn't fetched.
    pub file_bytes: Option<u64>,
    /// `want-file`s unanswered at one peer, each of a few chunks, or of one while it writes.
    pub file_requests_per_peer: usize,
    /// A peer that takes longer for a chunk is asked elsewhere …
    pub file_chunk_time: Millis,
    /// … and not again for so long.
    pub slow_peer_rest: Millis,
    /// What nobody here has is asked for again after this long, doubled each time …
    pub files_again_first: Millis,
    /// … up to this long.
    pub files_again_most: Millis,
    /// `want-file`s a peer may have open. Further ones are answered with everything missing.
    pub max_open_file_requests: usize,
    /// Bytes of a file that may wait to go out to a peer, before anything else said to it.
    pub file_bytes_ahead: usize,
    /// Ids noted of one peer at once: found in sessions, to be asked for, to be sent.
    /// A session that finds more ends early; the rest is found in a later round.
    pub ids_per_peer: usize,
    /// Hellos handled per peer and minute; fewer in a space with many collections. Over the limit,
    /// only the newest is answered, late.
    pub hellos_per_minute: u64,
    /// A peer's sessions served a minute, of `rounds_per_session` each. More wait.
    pub sessions_per_minute: u64,
    /// Microseconds a minute that comparing collections with a peer, serving it, and checking
    /// and judging what it sends may take, by the numbers that follow. More waits.
    pub work_per_minute: u64,
    /// What answering a round of a session takes at least, in microseconds …
    pub micros_per_round: u64,
    /// … and how many bytes of its two messages take one more. Both are measured by
    /// `cargo bench -p minca-sync --bench negentropy`.
    pub bytes_per_micro: u64,
    /// Items read from the store, or runs of them, that take a microsecond …
    pub items_per_micro: u64,
    /// What a version served takes, in microseconds …
    pub micros_per_version: u64,
    /// … and how many bytes of versions take one more. All three are measured by
    /// `cargo bench -p worker --bench serving`.
    pub bytes_per_micro_served: u64,
    /// Steps of the access history, replaying it or judging by it, that take a microsecond:
    /// `cargo bench -p minca-access --bench history`.
    pub steps_per_micro: u64,
    /// What checking a version takes, in microseconds …
    pub micros_per_check: u64,
    /// … and how many bytes of it take one more. Both are measured by
    /// `cargo bench -p minca-record --bench version`.
    pub bytes_per_micro_checked: u64,
    /// What checking a note takes that wasn't met lately, its key's DID included.
    pub micros_per_note: u64,
    /// Bytes of messages of files that take a microsecond: `cargo bench -p holdfast --bench files`.
    pub file_bytes_per_micro: u64,
    /// Of checking versions and sending files, one part in so many is charged. Others have
    /// their turns meanwhile, so that a first upload need not be slower than the host is.
    pub charged_of_turns: u64,
    /// A peer's `want`s answered a minute. More wait.
    pub wants_per_minute: u64,
    /// A peer's `want-file`s answered a minute. More wait.
    pub file_wants_per_minute: u64,
    /// A peer's `who`s checked a minute (04 §7.2). More are dropped.
    pub whos_per_minute: u64,
    /// Bytes of versions put in one answer to a `want`; at least one goes.
    pub answer_bytes: usize,
    /// Bytes of versions put in one message nobody asked for, after a session.
    pub offer_bytes: usize,
    /// Over this much waiting to go out, a peer's next message is not handled and
    /// nothing it didn't ask for is sent to it (04 §7.2).
    pub unsent_bytes: usize,
    /// Messages of versions of one peer being taken in at once.
    pub takes_per_peer: usize,
    /// Versions whose rows are read at once, and put in one commit, at most.
    pub versions_per_commit: usize,
    /// The same while versions are pushed live, each of which waits for the commit under way
    /// and its own: a message's worth. In smaller commits an upload costs so much more that
    /// live pushes wait longer, not shorter.
    pub versions_beside_live: usize,
    /// Steps of the access history's replay, or of judging by it, in one go (some
    /// milliseconds at most): others have their turn in between.
    pub replay_steps: u64,
    /// First versions whose bodies are read at once, each of which may be as large as a
    /// version may be.
    pub first_bodies_per_read: usize,
    /// Bytes of versions being taken in, over all peers, above which no further
    /// message of versions is begun.
    pub intake_bytes: usize,
    /// Bytes beyond that up to which a message of nothing but access changes and deletes is
    /// begun all the same.
    pub changes_bytes: usize,
    /// Rounds after which a session is given up as initiator.
    pub rounds_per_session: usize,
    /// A session, or a `want`, that heard nothing for so long is given up.
    pub silence: Millis,
    /// Delay between a commit and the hello that announces it; longer in a space with many
    /// collections.
    pub hello_after_intake: Millis,
    /// A hello goes out this long after a peer was skipped, once it has room.
    pub hello_after_skip: Millis,
    /// While collections are compared and what differs comes across, a peer is told this often which
    /// of them are level.
    pub level_hello_every: Millis,
    /// A hello goes out at least this often.
    pub hello_interval: Millis,
    /// Malformed messages taken before the socket is closed (04 §7.2).
    pub malformed_messages: u32,
    /// Bytes of versions that may wait for their dependencies, including index overhead.
    pub waiting_bytes: usize,
    /// Refusals remembered per space (08 §17.2).
    pub refusals: usize,
    /// Runs of items read from the store at once. What one message takes is read whole,
    /// which may be a few more.
    pub runs_per_read: usize,
    /// Bytes of items kept in memory for reconciling, at most, but for what it takes to go on.
    pub items_bytes: usize,
    /// They are all given back once no session took any for so long.
    pub items_idle: Millis,
    /// What failed in the store is tried again after this long, doubled each time …
    pub retry_first: Millis,
    /// … up to this long.
    pub retry_most: Millis,
}

impl EngineConfig {
    /// Microseconds that serving so many versions takes, of so many bytes.
    pub fn micros_to_serve(&self, versions: usize, bytes: usize) -> u64 {
        let reading = versions as u64 * self.micros_per_version;
        reading + bytes as u64 / self.bytes_per_micro_served.max(1)
    }

    /// Microseconds that checking so many versions takes, of so many bytes.
    pub fn micros_to_check(&self, versions: usize, bytes: usize) -> u64 {
        let signatures = versions as u64 * self.micros_per_check;
        signatures + bytes as u64 / self.bytes_per_micro_checked.max(1)
    }
}

impl Default for EngineConfig {
    fn default() -> EngineConfig {
        EngineConfig {
            ids_per_request: 200,
            sessions_per_peer: 64,
            wants_in_flight: 64,
            ids_in_flight: 800,
            files_at_once: 32,
            file_parts_at_once: 8,
            parts_per_file: 1,
            file_retry_first: 10_000,
            file_retry_most: 900_000,
            files_per_read: 64,
            file_bytes: None,
            file_requests_per_peer: 2,
            file_chunk_time: 60_000,
            slow_peer_rest: 300_000,
            files_again_first: 30_000,
            files_again_most: 3_600_000,
            max_open_file_requests: 128,
            file_bytes_ahead: 16 << 10,
            ids_per_peer: 131_072,
            hellos_per_minute: 1_200,
            sessions_per_minute: 10_000,
            work_per_minute: 6_000_000,
            micros_per_round: 80,
            bytes_per_micro: 250,
            items_per_micro: 2,
            micros_per_version: 5,
            bytes_per_micro_served: 250,
            steps_per_micro: 50,
            micros_per_check: 85,
            bytes_per_micro_checked: 1_600,
            micros_per_note: 170,
            file_bytes_per_micro: 350,
            charged_of_turns: 5,
            wants_per_minute: 10_000,
            file_wants_per_minute: 2_000,
            whos_per_minute: 4,
            answer_bytes: 1 << 20,
            offer_bytes: 1 << 20,
            unsent_bytes: 8 << 20,
            takes_per_peer: 8,
            versions_per_commit: 1_000,
            versions_beside_live: 200,
            replay_steps: 200_000,
            first_bodies_per_read: 16,
            intake_bytes: 32 << 20,
            changes_bytes: 1 << 20,
            rounds_per_session: 64,
            silence: 30_000,
            hello_after_intake: 100,
            hello_after_skip: 1_000,
            level_hello_every: 5_000,
            hello_interval: 300_000,
            malformed_messages: 100,
            waiting_bytes: 512 << 20,
            refusals: 10_000,
            runs_per_read: 64,
            items_bytes: 16 << 20,
            items_idle: 60_000,
            retry_first: 250,
            retry_most: 5_000,
        }
    }
}
