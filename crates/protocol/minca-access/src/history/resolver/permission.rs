//! The permission check `may`: whether an account may invoke a command in a state (03 §4.1).
//!
//! A role definition grants only what its author could do in the definition's own view. That check
//! recurses into older views, to a depth that an attacker controls. The search therefore uses an
//! explicit stack and memoizes its result for each definition.

use std::borrow::Cow;
use std::collections::HashMap;

use minca_record::command::covers;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};

use super::arena::{Arena, Change, GrantId, InternedGrant, RoleGrants};
use super::state::MergedState;
use super::validity::ViewMode;
use super::view::View;
use super::work::{CachedInvocation, DefinerResults, Work};
use crate::history::collections::EventIndex;
use crate::history::collections::interner::{Name, NameSet};

/// Results with a longer cache key, in bytes, are not cached.
const MAX_CACHE_KEY_BYTES: usize = 1_024;

/// A command with its arguments.
#[derive(Clone, Copy)]
pub(crate) struct Invocation<'a> {
    pub(crate) cmd: &'a str,
    pub(crate) arguments: &'a dyn Arguments,
    pub(crate) body: BodyMode,
}

/// How policy statements about a record's body are evaluated (03 §2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyMode {
    /// The body is available, or there is none.
    Readable,
    /// The body is unreadable here, so statements about it are assumed to hold.
    Trusted,
    /// The body has not arrived yet, so statements about it fail.
    Missing,
}

/// A command's arguments.
pub(crate) trait Arguments {
    /// The arguments for a policy that does not read the body.
    fn without_body(&self) -> &Object;

    /// The arguments including the body, and the number of values that a policy may visit.
    fn with_body(&self) -> (&Object, u64) {
        (self.without_body(), 1)
    }
}

impl Arguments for Object {
    fn without_body(&self) -> &Object {
        self
    }
}

impl<'a> Invocation<'a> {
    pub(crate) fn new(cmd: &'a str, arguments: &'a Object) -> Invocation<'a> {
        Invocation {
            cmd,
            arguments,
            body: BodyMode::Readable,
        }
    }
}

/// [`cache_key`] evaluates every grant only if the number and total weight of distinct grants are
/// within these limits.
const MAX_SCANNED_GRANTS: usize = 1_024;
const MAX_SCANNED_WEIGHT: u64 = 8_192;

/// The definitions of one role in a state.
#[derive(Clone, Copy)]
enum Definitions<'a> {
    Founding(&'a RoleGrants),
    Events(&'a [EventIndex]),
}

/// A stack frame of the search: does any role of one account hold the invocation?
struct Frame<'a> {
    /// The definition whose author this frame checks, or `None` in the root frame.
    definition: Option<EventIndex>,
    mode: ViewMode<'a>,
    state: &'a MergedState,
    pending_roles: Vec<Name>,
    /// Each role is visited once, so nesting cycles terminate.
    visited: NameSet,
    candidate: Option<Candidate<'a>>,
}

/// A role that permits the invocation if the authors of its definitions were permitted to make it
/// themselves.
struct Candidate<'a> {
    definitions: Definitions<'a>,
    /// Whether one of its own grants fits. Otherwise its nested roles are tried.
    fits: bool,
    nests: Cow<'a, [Name]>,
    /// The number of definers confirmed so far.
    confirmed_definers: usize,
}

impl View<'_> {
    /// Whether `account` may make the invocation in this view.
    pub(crate) fn may(&self, account: Name, invocation: Invocation<'_>, work: &mut Work) -> bool {
        if self.is_founder(account) {
            return true;
        }
        let roles = self.assigned_roles(account, work);
        self.any_role_holds(roles, invocation, work)
    }

    /// Whether any of `roles` holds the invocation in this view.
    pub(crate) fn any_role_holds(
        &self,
        roles: Vec<Name>,
        invocation: Invocation<'_>,
        work: &mut Work,
    ) -> bool {
        // Fast path: the constitution's grants need no definer check, and usually decide the
        // result.
        let mut remaining = Vec::new();
        let mut matcher = GrantMatcher::default();
        for role in roles {
            work.spent += 1;
            let Some(definitions) = role_definitions(self.arena, self.state, role) else {
                continue;
            };
            match definitions {
                Definitions::Founding(_)
                    if matcher.fits(self.arena, definitions, invocation, work) =>
                {
                    return true;
                }
                Definitions::Founding(founding) if founding.nests.is_empty() => {}
                _ => remaining.push(role),
            }
        }

        if remaining.is_empty() {
            return false;
        }

        let root_frame = Frame {
            definition: None,
            mode: self.mode,
            state: self.state,
            pending_roles: remaining,
            visited: NameSet::default(),
            candidate: None,
        };
        Search {
            arena: self.arena,
            invocation,
            stack: vec![root_frame],
            cached: None,
            matcher,
        }
        .run(work)
    }
}

/// A depth-first search over roles, nested roles and their definers.
struct Search<'a> {
    arena: &'a Arena,
    invocation: Invocation<'a>,
    stack: Vec<Frame<'a>>,
    /// The cache key and cached results for this invocation. Loaded on the first definer check.
    cached: Option<(Vec<u8>, CachedInvocation)>,
    matcher: GrantMatcher,
}

/// Matches grants against one invocation. Results of expensive policies are cached, because
/// definitions usually share grants.
#[derive(Default)]
struct GrantMatcher {
    cache: HashMap<GrantId, bool>,
}

/// Policies up to this weight are cheaper to evaluate than to cache.
const MAX_UNCACHED_WEIGHT: u64 = 8;

impl<'a> Search<'a> {
    fn run(mut self, work: &mut Work) -> bool {
        let result = loop {
            let Some(result) = self.step(work) else {
                continue;
            };
            let Some(done) = self.stack.pop() else {
                break result;
            };
            let Some(definition) = done.definition else {
                break result;
            };
            self.definer_results(done.mode, work)
                .insert(definition, result);
        };
        if let Some((key, cached)) = self.cached
            && key.len() <= MAX_CACHE_KEY_BYTES
        {
            work.store_results(key, cached);
        }
        result
    }

    /// Advances the top frame by one step. Returns its result once it is decided.
    fn step(&mut self, work: &mut Work) -> Option<bool> {
        work.spent += 1;
        let Some(top) = self.stack.last_mut() else {
            return Some(false);
        };
        let Some(candidate) = &mut top.candidate else {
            let Some(name) = top.pending_roles.pop() else {
                return Some(false);
            };
            if !top.visited.insert(name) {
                return None;
            }

            let state = top.state;
            if let Some(definitions) = role_definitions(self.arena, state, name) {
                let arena = self.arena;
                let invocation = self.invocation;
                let fits = self.matcher.fits(arena, definitions, invocation, work);
                let nests = if fits {
                    Cow::default()
                } else {
                    shared_nests(self.arena, definitions, work)
                };
                // Skip the definer checks if the role cannot hold the invocation.
                if fits || !nests.is_empty() {
                    top.candidate = Some(Candidate {
                        definitions,
                        fits,
                        nests,
                        confirmed_definers: 0,
                    });
                }
            }
            return None;
        };

        let events = match candidate.definitions {
            Definitions::Founding(_) => &[],
            Definitions::Events(events) => events,
        };
        if let Some(definition) = events.get(candidate.confirmed_definers).copied() {
            let mode = top.mode.for_event(definition);
            if let Some(is_allowed) = self.check_definer(definition, mode, work) {
                self.record_definer_result(is_allowed);
            }
            return None;
        }

        if candidate.fits {
            return Some(true);
        }
        let nests = std::mem::take(&mut candidate.nests);
        top.pending_roles.extend_from_slice(&nests);
        top.candidate = None;
        None
    }

    /// Records the result of a definer check for the top frame's candidate.
    fn record_definer_result(&mut self, is_allowed: bool) {
        let Some(top) = self.stack.last_mut() else {
            return;
        };
        match &mut top.candidate {
            Some(candidate) if is_allowed => candidate.confirmed_definers += 1,
            _ => top.candidate = None,
        }
    }

    /// Whether a definition's author could make the invocation. If that is not known yet, pushes a
    /// frame and returns `None`.
    fn check_definer(
        &mut self,
        definition: EventIndex,
        mode: ViewMode<'a>,
        work: &mut Work,
    ) -> Option<bool> {
        let author = self.arena.event(definition).root;
        let state = mode.state_before(self.arena, definition);
        let view = View::unscoped(self.arena, mode, state);
        if view.is_founder(author) {
            return Some(true);
        }
        if let Some(cached) = self.definer_results(mode, work).get(&definition) {
            return Some(*cached);
        }

        let pending_roles = view.assigned_roles(author, work);
        self.stack.push(Frame {
            definition: Some(definition),
            mode,
            state,
            pending_roles,
            visited: NameSet::default(),
            candidate: None,
        });
        None
    }

    /// The cached definer results for views of this mode.
    fn definer_results(&mut self, mode: ViewMode<'_>, work: &mut Work) -> &mut DefinerResults {
        let invocation = self.invocation;
        let root_frame = self.stack.first();
        let generation = root_frame.and_then(|root_frame| root_frame.mode.generation());
        let arena = self.arena;
        let matcher = &mut self.matcher;
        let (_, cached) = self.cached.get_or_insert_with(|| {
            let key = cache_key(arena, invocation, matcher, work);
            let cached = work.take_results(&key, generation);
            (key, cached)
        });
        match mode {
            ViewMode::Own => &mut cached.own,
            ViewMode::Valid(_) => &mut cached.valid,
        }
    }
}

/// The cache key of an invocation. Invocations that fit the same grants have the same result in
/// every view, so the key is a hash of those grants. If there are too many grants to scan, the key
/// is the invocation itself.
///
/// New grants cannot make an entry stale, because a new grant that fits the invocation changes the
/// key.
fn cache_key(
    arena: &Arena,
    invocation: Invocation<'_>,
    matcher: &mut GrantMatcher,
    work: &mut Work,
) -> Vec<u8> {
    const BY_GRANTS: u8 = 0;
    const BY_ARGUMENTS: u8 = 1;

    if arena.grants.len() > MAX_SCANNED_GRANTS || arena.distinct_grant_weight > MAX_SCANNED_WEIGHT {
        let mut key = vec![BY_ARGUMENTS, invocation.body as u8];
        key.extend(invocation.cmd.as_bytes());
        key.push(0);
        key.extend(invocation.arguments.with_body().0.canonical());
        return key;
    }

    let mut fitting_grants = Vec::new();
    for grant in 0..arena.grants.len() as GrantId {
        if matcher.grant_fits(arena, grant, invocation, work) {
            fitting_grants.extend(grant.to_be_bytes());
        }
    }
    let mut key = vec![BY_GRANTS];
    key.extend(sha256(&fitting_grants));
    key
}

fn role_definitions<'a>(
    arena: &'a Arena,
    state: &'a MergedState,
    role: Name,
) -> Option<Definitions<'a>> {
    let events = arena.role_keys.get(role).map(|key| state.latest.get(*key));
    match events.map_or(&[][..], |latest| latest.as_slice()) {
        [] => arena.founding_roles.get(role).map(Definitions::Founding),
        events => Some(Definitions::Events(events)),
    }
}

fn role_grants(arena: &Arena, index: EventIndex) -> Option<&RoleGrants> {
    match &arena.event(index).change {
        Change::Role { definition, .. } => Some(definition),
        _ => None,
    }
}

impl GrantMatcher {
    /// Whether a grant shared by all definitions fits the invocation.
    fn fits(
        &mut self,
        arena: &Arena,
        definitions: Definitions<'_>,
        invocation: Invocation<'_>,
        work: &mut Work,
    ) -> bool {
        let grants = shared_grants(arena, definitions, work);
        let mut grants = grants.iter();
        grants.any(|grant| self.grant_fits(arena, *grant, invocation, work))
    }

    fn grant_fits(
        &mut self,
        arena: &Arena,
        grant: GrantId,
        invocation: Invocation<'_>,
        work: &mut Work,
    ) -> bool {
        let interned = &arena.grants[grant as usize];
        work.spent += 1;
        if !covers(&interned.cmd, invocation.cmd) {
            return false;
        }
        if interned.weight <= MAX_UNCACHED_WEIGHT && !interned.reads_body {
            return policy_holds(interned, invocation, work);
        }
        let fits = self.cache.entry(grant);
        *fits.or_insert_with(|| policy_holds(interned, invocation, work))
    }
}

/// The intersection of the definitions' grants.
fn shared_grants<'a>(
    arena: &'a Arena,
    definitions: Definitions<'a>,
    work: &mut Work,
) -> Cow<'a, [GrantId]> {
    let events = match definitions {
        Definitions::Founding(founding) => return Cow::Borrowed(&founding.grants),
        Definitions::Events(events) => events,
    };
    let mut rivals = events.iter().filter_map(|index| role_grants(arena, *index));
    let mut grants = rivals.next().map_or(Cow::default(), |first| {
        Cow::Borrowed::<[GrantId]>(&first.grants)
    });
    for other in rivals {
        if grants.is_empty() {
            break;
        }
        work.spent += grants.len() as u64 + 1;
        grants
            .to_mut()
            .retain(|grant| other.grants.binary_search(grant).is_ok());
    }
    grants
}

/// Evaluates the policy of a grant whose command covers the invocation.
fn policy_holds(grant: &InternedGrant, invocation: Invocation<'_>, work: &mut Work) -> bool {
    let without_body = invocation.arguments.without_body();
    match invocation.body {
        BodyMode::Readable => {}
        BodyMode::Trusted => {
            work.spent += grant.weight;
            return grant.pol.holds_without_body(without_body);
        }
        BodyMode::Missing => {
            work.spent += grant.weight;
            return grant.pol.holds_for_any_body(without_body);
        }
    }

    let (arguments, values) = if grant.reads_body {
        invocation.arguments.with_body()
    } else {
        (without_body, 1)
    };
    let elements = arguments.iter().map(|(_, value)| match value {
        Value::Array(elements) => elements.len() as u64,
        _ => 1,
    });
    work.spent += grant.weight * (values + elements.sum::<u64>());
    grant.pol.holds(arguments)
}

/// The intersection of the definitions' nested roles.
fn shared_nests<'a>(
    arena: &'a Arena,
    definitions: Definitions<'a>,
    work: &mut Work,
) -> Cow<'a, [Name]> {
    let events = match definitions {
        Definitions::Founding(founding) => return Cow::Borrowed(&founding.nests),
        Definitions::Events(events) => events,
    };
    let mut rivals = events.iter().filter_map(|index| role_grants(arena, *index));
    let mut nests = rivals.next().map_or(Cow::default(), |first| {
        Cow::Borrowed::<[Name]>(&first.nests)
    });
    for other in rivals {
        if nests.is_empty() {
            break;
        }
        work.spent += nests.len() as u64;
        nests.to_mut().retain(|nest| other.nests.contains(nest));
    }
    nests
}
