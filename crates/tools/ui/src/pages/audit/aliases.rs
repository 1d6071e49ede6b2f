//! The present aliases of the keys in a list. Records have only ARNs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_api::actions::{calls, parameters as p};
use keyward_commands::Request;
use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

use crate::actor::Actor;
use crate::detached::detached;
use crate::problem::Problem;

/// Each lookup is a recorded call. Further keys appear with their ids.
const LOOKUPS_MAX: usize = 16;
const KEYS_MAX: usize = 2000;
const LIFETIME: Duration = Duration::from_secs(30);

/// An alias for each ARN.
pub(crate) type Names = BTreeMap<String, String>;

/// Each key's alias, and the time until which it counts as present.
type Known = BTreeMap<String, (Option<String>, Duration)>;

#[derive(Clone, Default)]
pub(super) struct Aliases(Arc<Mutex<Known>>);

impl Aliases {
    /// Returns the aliases that are known, or arrive within `patience`.
    pub async fn of(
        &self,
        operator: &Arc<Actor>,
        keys: BTreeSet<&str>,
        patience: Duration,
    ) -> Names {
        let now = RealEnv.boot_now();
        let missing: Vec<&str> = {
            let mut known = self.0.lock();
            let is_full = known.len() >= KEYS_MAX;
            known.retain(|_, (_, until)| now < *until && !is_full);
            keys.iter().copied().filter(|key| !known.contains_key(*key)).take(LOOKUPS_MAX).collect()
        };
        let look_up =
            |key: &str| detached(self.clone().look_up(Arc::clone(operator), key.to_owned()));
        let lookups: Vec<_> = missing.into_iter().map(look_up).collect();
        RealEnv.timeout(patience, join_all(lookups)).await;
        let known = self.0.lock();
        keys.into_iter()
            .filter_map(|key| Some((key.to_owned(), known.get(key)?.0.clone()?)))
            .collect()
    }

    async fn look_up(self, operator: Arc<Actor>, key: String) -> Result<(), Problem> {
        let until = RealEnv.boot_now() + LIFETIME;
        let entry = match operator.call(Request::new(calls::SearchKeys).with(p::KeyId, &key)).await
        {
            Ok(found) => (found.keys.first().and_then(|key| key.aliases().first()).cloned(), until),
            // A deleted key never comes back, and each attempt would be a failure in the list.
            Err(problem) if problem.code() == Some("NotFoundException") => (None, Duration::MAX),
            Err(_) => (None, until),
        };
        self.0.lock().insert(key, entry);
        Ok(())
    }
}
