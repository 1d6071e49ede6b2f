//! Finds the limits of an identity by its name. Behind a terminating proxy, any request may need
//! that, so the names are spread over many locks.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

use crate::limits::IdentityLimits;
use crate::settings::Limits;

const SHARDS: usize = 32;
/// A shard removes its unused identities only if it has at least this many.
const KEPT_MIN: usize = 30;

/// The identities that are in use, and some that were.
#[derive(Default)]
pub(crate) struct Identities([Mutex<Shard>; SHARDS]);

#[derive(Default)]
struct Shard {
    settings: Limits,
    by_name: BTreeMap<String, Arc<IdentityLimits>>,
    /// The number of identities at which unused ones are removed next.
    clean_up_at: usize,
}

impl Identities {
    /// Sets the limits of identities that are found from now on.
    pub(crate) fn configure(&self, settings: Limits) {
        self.0.iter().for_each(|shard| shard.lock().settings = settings);
    }

    /// Returns the limits of an identity. `adjust` derives those of a new one from the settings.
    pub(crate) fn find(&self, name: String, adjust: fn(Limits) -> Limits) -> Arc<IdentityLimits> {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let mut shard = self.0[usize::from(hasher.finish().to_le_bytes()[0]) % SHARDS].lock();
        if shard.by_name.len() >= shard.clean_up_at {
            let now = RealEnv.boot_now();
            shard.by_name.retain(|_, limits| limits.is_in_use(now));
            shard.clean_up_at = KEPT_MIN.max(2 * shard.by_name.len());
        }
        let max = adjust(shard.settings);
        Arc::clone(shard.by_name.entry(name).or_insert_with(|| IdentityLimits::new(max)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn unused_identities_are_forgotten() {
        let identities = Identities::default();
        identities.configure(Limits::DEFAULT);
        let find = |name: &str| identities.find(name.to_owned(), |settings| settings);
        let _kept = find("kept");
        find("rejected").record_rejection(RealEnv.boot_now() + Duration::from_secs(60));
        for number in 0..10 * SHARDS * KEPT_MIN {
            find(&number.to_string());
        }
        let shards: Vec<_> = identities.0.iter().map(Mutex::lock).collect();
        assert!(shards.iter().all(|shard| (1..=KEPT_MIN).contains(&shard.by_name.len())));
        for name in ["kept", "rejected"] {
            assert!(shards.iter().any(|shard| shard.by_name.contains_key(name)), "{name}");
        }
    }
}
