//! The keys of one provider on one node, and when to fetch them again. It reads no clock.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Timestamp;
use keyward_oidc::KeySet;
use keyward_state::IssuerKeys;
use tokio::sync::watch;

/// The time between two fetches that calls cause, and between a failure and the next fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The age at which keys are refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Slot {
    keys: Option<Arc<KeySet>>,
    /// When the fetch of `keys` began. `None` until a node has reached the issuer.
    fetched: Option<Timestamp>,
    /// Why the last fetch failed.
    failure: Option<String>,
    /// Exists while a fetch runs. Dropping it wakes the calls that wait.
    running: Option<watch::Sender<()>>,
    next_on_demand: Duration,
    next_refresh: Duration,
}

fn parse(json: &str) -> Option<Arc<KeySet>> {
    KeySet::parse(json.as_bytes()).ok().map(Arc::new)
}

impl Slot {
    /// Returns a pasted key set, which is parsed once.
    pub(super) fn pasted(&mut self, json: &str) -> Option<Arc<KeySet>> {
        self.keys = self.keys.take().or_else(|| parse(json));
        self.keys.clone()
    }

    /// Takes the stored keys, if they are newer.
    pub(super) fn adopt(&mut self, stored: Option<&IssuerKeys>) {
        if let Some(stored) = stored.filter(|stored| Some(stored.fetched) > self.fetched) {
            self.keys = stored.keys.as_deref().and_then(parse);
            self.fetched = Some(stored.fetched);
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    pub(super) fn keys(&self) -> Option<Arc<KeySet>> {
        self.keys.clone()
    }

    pub(super) fn keys_with(&self, key_id: Option<&str>) -> Option<Arc<KeySet>> {
        self.keys.clone().filter(|keys| keys.knows(key_id))
    }

    /// Returns the keys for a call that waits no longer, or why there are none. After a failure, a
    /// key that is unknown here may be the issuer's new one.
    pub(super) fn outcome(&self, key_id: Option<&str>) -> Result<Arc<KeySet>, String> {
        match (&self.keys, &self.failure) {
            (Some(keys), failure) if failure.is_none() || keys.knows(key_id) => {
                Ok(Arc::clone(keys))
            }
            (_, Some(failure)) => Err(format!("{failure}. A node tries again once a minute")),
            _ => Err("the issuer has no key that can verify tokens".to_owned()),
        }
    }

    /// Returns whether there are keys that cannot be refreshed.
    pub(super) fn is_failing(&self) -> bool {
        self.has_keys() && self.failure.is_some()
    }

    /// Returns a receiver that fails when the running fetch ends.
    pub(super) fn running(&self) -> Option<watch::Receiver<()>> {
        self.running.as_ref().map(watch::Sender::subscribe)
    }

    fn begin(&mut self, is_due: bool) -> bool {
        let begins = is_due && self.running.is_none();
        if begins {
            self.running = Some(watch::Sender::new(()));
        }
        begins
    }

    /// Returns whether a call that lacks its key must start a fetch.
    pub(super) fn begin_on_demand(&mut self, now: Duration) -> bool {
        let begins = self.begin(now >= self.next_on_demand);
        if begins {
            self.next_on_demand = now + RETRY_INTERVAL;
        }
        begins
    }

    /// Allows another on-demand fetch at once. The first fetch found its caller's key, so it does
    /// not count against the rate limit on fetches for unknown keys.
    pub(super) fn forgive_first_fetch(&mut self) {
        self.next_on_demand = Duration::ZERO;
    }

    /// Returns whether a refresh must start. An issuer that no node has reached gets none.
    pub(super) fn begin_refresh(&mut self, now: Duration) -> bool {
        self.begin(self.fetched.is_some() && now >= self.next_refresh)
    }

    /// Returns the time of a fetch that begins now. It follows the known keys, whatever the clock is.
    pub(super) fn next_time(&self, now: Timestamp) -> Timestamp {
        self.fetched.map_or(now, |fetched| now.max(Timestamp(fetched.0 + 1)))
    }

    pub(super) fn succeed(
        &mut self,
        began: Duration,
        fetched: Timestamp,
        keys: Option<Arc<KeySet>>,
    ) {
        // Another node may have stored a later fetch meanwhile.
        if Some(fetched) > self.fetched {
            (self.keys, self.fetched) = (keys, Some(fetched));
        }
        (self.failure, self.running) = (None, None);
        self.next_refresh = began + REFRESH_INTERVAL;
    }

    pub(super) fn fail(&mut self, began: Duration, why: String) {
        (self.failure, self.running) = (Some(why), None);
        self.next_on_demand = began + RETRY_INTERVAL;
        self.refresh_soon(began);
    }

    /// Ends a fetch whose provider has changed before it was its turn.
    pub(super) fn cancel(&mut self) {
        (self.failure, self.running) = (Some("the provider has changed".to_owned()), None);
    }

    pub(super) fn refresh_soon(&mut self, began: Duration) {
        self.next_refresh = began + RETRY_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use keyward_oidc::mint::{Signer, key_set};
    use keyward_state::KeySource;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn keys(id: &str) -> Option<Arc<KeySet>> {
        Some(Arc::new(key_set(&[&Signer::new(0, id)])))
    }

    fn stored(fetched: i64, id: Option<&str>) -> IssuerKeys {
        let (arn, keys_changed) = (String::new(), Timestamp(0));
        IssuerKeys {
            source: KeySource { home: [0; 16], id: arn.clone(), arn, keys_changed },
            account: "111122223333".parse().unwrap(),
            fetched: Timestamp(fetched),
            keys: id.and_then(keys).map(|keys| keys.to_json()),
        }
    }

    /// Returns the seconds of an hour in which a fetch began.
    fn fetches(slot: &mut Slot, has_calls: bool, is_up: bool) -> Vec<u32> {
        let keys = keys("a");
        let begins = |second: &u32| {
            let now = SECOND * *second;
            let begins = (has_calls && slot.begin_on_demand(now)) || slot.begin_refresh(now);
            match (begins, is_up) {
                (true, true) => slot.succeed(now, Timestamp((*second).into()), keys.clone()),
                (true, false) => slot.fail(now, "down".to_owned()),
                _ => {}
            }
            begins
        };
        (0..3600).filter(begins).collect()
    }

    #[test]
    fn calls_and_failures_cause_one_fetch_a_minute_and_idle_keys_one_in_five() {
        let every = |seconds| (0..3600).step_by(seconds).collect::<Vec<u32>>();
        let with_keys = || {
            let mut slot = Slot::default();
            slot.adopt(Some(&stored(0, Some("a"))));
            slot
        };
        for is_up in [true, false] {
            assert_eq!(fetches(&mut Slot::default(), true, is_up), every(60));
            assert_eq!(fetches(&mut with_keys(), true, is_up), every(60));
            assert_eq!(fetches(&mut Slot::default(), false, is_up), [0u32; 0]);
        }
        assert_eq!(fetches(&mut with_keys(), false, true), every(300));
        assert_eq!(fetches(&mut with_keys(), false, false), every(60));
    }

    #[test]
    fn one_fetch_runs_at_a_time_and_its_end_wakes_the_waiters() {
        let mut slot = Slot::default();
        slot.adopt(Some(&stored(0, Some("a"))));
        assert!(slot.begin_on_demand(SECOND));
        assert!(!slot.begin_on_demand(SECOND * 1000) && !slot.begin_refresh(SECOND * 1000));
        let mut ended = slot.running().unwrap();
        assert!(ended.changed().now_or_never().is_none());
        slot.fail(SECOND, "down".to_owned());
        assert!(ended.changed().now_or_never().is_some());
        assert!(slot.is_failing() && slot.outcome(Some("a")).is_ok());
        assert!(slot.outcome(Some("b")).unwrap_err().starts_with("down"));
    }

    #[test]
    fn the_keys_of_the_latest_fetch_count_whoever_made_it() {
        let mut slot = Slot::default();
        slot.succeed(SECOND, Timestamp(10), keys("own"));
        slot.adopt(Some(&stored(9, Some("older"))));
        // The budget had no room for the node's own keys.
        slot.adopt(Some(&stored(10, None)));
        assert!(slot.keys_with(Some("own")).is_some());
        slot.adopt(Some(&stored(20, Some("newer"))));
        slot.succeed(SECOND, Timestamp(15), keys("slow"));
        assert!(slot.keys_with(Some("newer")).is_some());
        assert_eq!(slot.next_time(Timestamp(5)), Timestamp(21));
        slot.adopt(Some(&stored(30, None)));
        assert!(slot.outcome(Some("newer")).is_err());
    }
}
