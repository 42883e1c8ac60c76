//! The step meter and memoization caches of a replay.

use std::collections::HashMap;

use super::view::DefinitionState;
use crate::history::collections::EventIndex;

/// The capacity of the definer cache. An entry takes about 50 bytes.
const MAX_DEFINER_RESULTS: usize = 1 << 16;

/// The capacity of the cache of rival definitions. An entry lists at least two latest changes, and
/// usually exactly two.
const MAX_CACHED_DEFINITIONS: usize = 1 << 8;

/// Maps each role definition to whether its author was permitted to make one particular invocation
/// in the definition's view.
pub(crate) type DefinerResults = HashMap<EventIndex, bool>;

/// Identifies one version of the set of valid events, so that results cached for other versions can
/// be discarded.
pub(crate) type Generation = u64;

/// The cached results for one invocation.
#[derive(Debug, Default)]
pub(crate) struct CachedInvocation {
    /// Results in own views, which never change.
    pub(crate) own: DefinerResults,
    /// Results in the views of the validity identified by `generation`.
    pub(crate) valid: DefinerResults,
    pub(crate) generation: Generation,
}

impl CachedInvocation {
    fn len(&self) -> usize {
        self.own.len() + self.valid.len()
    }

    /// Evicts the older half of the index range. Later checks usually hit newer definitions, whose
    /// results already account for the older ones.
    fn evict_older_half(&mut self) {
        for results in [&mut self.own, &mut self.valid] {
            let oldest = results.keys().min().copied().unwrap_or_default();
            let newest = results.keys().max().copied().unwrap_or_default();
            results.retain(|index, _| *index > oldest + (newest - oldest) / 2);
        }
    }
}

/// The step meter and caches that are passed through every computation.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Steps spent. A step is one lookup, one word of a bit set, or one policy statement evaluated
    /// against one value, and takes a few nanoseconds.
    pub(crate) spent: u64,
    /// Definer results, by the invocation's cache key.
    invocations: HashMap<Vec<u8>, CachedInvocation>,
    result_count: usize,
    last_generation: Generation,
    /// Resolved rival definitions by their latest changes, tagged with a generation.
    definitions: HashMap<Vec<EventIndex>, (Option<Generation>, DefinitionState)>,
}

impl Work {
    /// Returns an unused generation.
    pub(crate) fn next_generation(&mut self) -> Generation {
        self.last_generation += 1;
        self.last_generation
    }

    /// Looks up the resolution of rival definitions. `generation` is `None` for own views.
    pub(crate) fn cached_definition(
        &self,
        generation: Option<Generation>,
        latest: &[EventIndex],
    ) -> Option<&DefinitionState> {
        let (cached_generation, state) = self.definitions.get(latest)?;
        (*cached_generation == generation).then_some(state)
    }

    pub(crate) fn cache_definition(
        &mut self,
        generation: Option<Generation>,
        latest: &[EventIndex],
        state: &DefinitionState,
    ) {
        if self.definitions.len() >= MAX_CACHED_DEFINITIONS {
            self.definitions.clear();
        }
        let entry = (generation, state.clone());
        self.definitions.insert(latest.to_vec(), entry);
    }

    /// Removes and returns the cached results for an invocation. If `generation` is given, results
    /// from another generation are dropped.
    pub(crate) fn take_results(
        &mut self,
        cache_key: &[u8],
        generation: Option<Generation>,
    ) -> CachedInvocation {
        let mut cached = self.invocations.remove(cache_key).unwrap_or_default();
        self.result_count -= cached.len();
        if let Some(generation) = generation
            && cached.generation != generation
        {
            cached.valid.clear();
            cached.generation = generation;
        }
        cached
    }

    /// Returns updated results to the cache, evicting entries if it is full.
    pub(crate) fn store_results(&mut self, cache_key: Vec<u8>, mut cached: CachedInvocation) {
        if cached.len() > MAX_DEFINER_RESULTS {
            cached.evict_older_half();
        }
        if self.result_count + cached.len() > MAX_DEFINER_RESULTS {
            self.invocations.clear();
            self.result_count = 0;
        }
        if cached.len() <= MAX_DEFINER_RESULTS {
            self.result_count += cached.len();
            self.invocations.insert(cache_key, cached);
        }
    }
}
