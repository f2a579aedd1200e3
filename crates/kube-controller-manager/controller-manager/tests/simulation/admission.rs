//! Simulates a webhook that denies writes or is down. At most once per run, one class of write is refused for a while.
//!
//! The class is taken from a write that actually occurs, so that no seed wastes the fault on something that is never
//! written.

use api::ApiError;
use http::Method;
use tokio::time::Instant;

use crate::world::World;

/// Verb, kind and subresource.
type WriteClass = (Method, usize, String);

pub struct Outage {
    sort: WriteClass,
    error: fn() -> ApiError,
    until: Instant,
}

const ERRORS: [fn() -> ApiError; 2] =
    [|| ApiError::new(403, "Forbidden", "a webhook denies it"), || ApiError::internal("a webhook is down")];

pub fn refuse(world: &World, sort: &WriteClass) -> Option<ApiError> {
    if !world.has_faults() {
        return None;
    }
    let (rng, now) = (&world.rng, Instant::now());
    let begin = || Outage { sort: sort.clone(), error: rng.one(ERRORS), until: now + rng.millis(1_000..30_000) };
    let outage = world.outage.get().or_else(|| rng.percent(2).then(|| world.outage.get_or_init(begin)))?;
    (outage.sort == *sort && now < outage.until).then(outage.error)
}
