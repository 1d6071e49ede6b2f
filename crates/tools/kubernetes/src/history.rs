//! When the `key_id` changes, and the file that keeps it across restarts
//! (docs/decisions/0029-kubernetes-key-ids.md).

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use keyward_input::{Input, Kind};
use keyward_terminal::{AtomicFile, Failure};
use serde::{Deserialize, Serialize};

use crate::key_id::{KeyId, Material};

/// How long a Region may be behind, before the plugin follows it.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The key material with which a Region has just encrypted.
pub struct Sighting {
    pub material: Material,
    pub region: String,
    pub is_fallback: bool,
    /// When the key was created, or rotated to this material. None if the plugin may not ask.
    pub created_ms: Option<u64>,
}

/// A file's inode, and its creation time if the file system records that. A copy of the file
/// differs in at least one of them.
type FileId = (u64, Option<Duration>);

fn id_of(file: &Metadata) -> FileId {
    (file.ino(), file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()))
}

/// The content of the state file.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    state: State,
    /// The file that the plugin has written this to. Each write makes a new one.
    file: FileId,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct State {
    cluster: String,
    key_id: KeyId,
    created_ms: Option<u64>,
    /// The Regions that have encrypted with the material of `key_id`.
    regions: BTreeSet<String>,
}

impl State {
    /// Returns whether the Region may not have learned of the current material yet. All nodes of a
    /// Region see an acknowledged change, so a Region that has used the material is not behind.
    /// The first Region decides which key an alias names.
    fn is_ahead_of(&self, seen: &Sighting) -> bool {
        let is_newer = seen.created_ms.zip(self.created_ms).is_some_and(|(new, old)| new > old);
        let can_be_behind = seen.is_fallback || seen.material.key == self.key_id.material.key;
        can_be_behind && !is_newer && !self.regions.contains(&seen.region)
    }

    /// Returns the state with a new id.
    fn after(last: Option<&Self>, cluster: &str, seen: &Sighting, now_ms: u64) -> Self {
        let serial = match (last.map(|last| last.key_id.serial), seen.created_ms) {
            // The plugins of all hosts arrive at this serial.
            (Some(last), Some(created)) if created > last => created,
            (Some(floor), _) | (None, Some(floor)) => now_ms.max(floor.saturating_add(1)),
            (None, None) => now_ms,
        };
        Self {
            cluster: cluster.to_owned(),
            key_id: KeyId { material: seen.material, serial },
            created_ms: seen.created_ms,
            regions: BTreeSet::from([seen.region.clone()]),
        }
    }
}

/// The current `key_id`. It is on disk before anybody learns it.
pub struct History {
    path: PathBuf,
    cluster: String,
    state: Option<State>,
    /// Since when only Regions that are behind have responded, in boot time.
    behind_since: Option<Duration>,
    _lock: File,
}

impl History {
    /// Reads the state file, which may be missing or empty. A copy counts as missing.
    pub fn open(path: &Path, cluster: &str) -> Result<Self, Failure> {
        let lock = crate::lock::beside(path, "--state")?;
        let stored: Option<Stored> = match Input::file(path, Kind::CONFIGURATION) {
            Err(error) if error.is_missing() => None,
            Err(error) => return Err(error.into()),
            Ok(file) if file.bytes().is_empty() => None,
            // The parser's message could quote the file, which may be a private key.
            Ok(file) => Some(serde_json::from_str(&file.text()?).map_err(|_| {
                Failure::new(format!("{} is not a state file of the plugin", path.display())).next(
                    "check --state. If the file is damaged, delete it: the plugin then issues a \
                     new key_id, and everything stays readable",
                )
            })?),
        };
        // With another name, the plugin would be healthy, and could decrypt no stored seed.
        if let Some(State { cluster: former, .. }) =
            stored.as_ref().map(|it| &it.state).filter(|it| it.cluster != cluster)
        {
            let (path, former) = (path.display(), former.escape_debug());
            return Err(Failure::usage(format!("{path} belongs to the cluster {former:.253}"))
                .next(
                    "pass that name as --cluster: its secrets are readable under no other. For a \
                     new cluster, delete the file",
                ));
        }
        // After a backup was made, the plugin may have issued other ids.
        let state = stored.and_then(|Stored { state, file }| {
            let is_original = fs::metadata(path).is_ok_and(|found| id_of(&found) == file);
            if !is_original {
                tracing::warn!("the state file is a copy, so the plugin issues a new key_id");
            }
            is_original.then_some(state)
        });
        Ok(Self {
            path: path.to_owned(),
            cluster: cluster.to_owned(),
            state,
            behind_since: None,
            _lock: lock,
        })
    }

    pub fn current(&self) -> Option<KeyId> {
        self.state.as_ref().map(|state| state.key_id)
    }

    fn write(&self, state: State) -> io::Result<()> {
        let draft = AtomicFile::with_mode(&self.path, 0o600)?;
        let file = id_of(&draft.draft().0.metadata()?);
        draft.write(&serde_json::to_vec(&Stored { state, file })?)
    }

    /// Returns the id that is current after this sighting. The times are boot time and wall time.
    /// Can wait for the disk.
    pub fn observe(
        &mut self,
        seen: &Sighting,
        (now, now_ms): (Duration, u64),
    ) -> Result<KeyId, String> {
        let next = match &self.state {
            Some(state) if state.key_id.material == seen.material => {
                let mut next = state.clone();
                next.regions.insert(seen.region.clone());
                next
            }
            Some(state)
                if state.is_ahead_of(seen)
                    && now < *self.behind_since.get_or_insert(now) + LAG_MAX =>
            {
                return Ok(state.key_id);
            }
            last => State::after(last.as_ref(), &self.cluster, seen, now_ms),
        };
        let key_id = next.key_id;
        if self.state.as_ref() != Some(&next) {
            self.write(next.clone())
                .map_err(|error| format!("cannot write {}: {error}", self.path.display()))?;
            if self.current() != Some(key_id) {
                tracing::info!(%key_id, region = seen.region, "issued a new key_id");
            }
            self.state = Some(next);
        }
        self.behind_since = None;
        Ok(key_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Material `n` was created at second `n`.
    fn sighting(n: u8, region: &str) -> Sighting {
        let material = Material { key: keyward_model::KeyId::from_random([7; 16]), id: [n; 32] };
        let (is_fallback, created_ms) = (region != "primary", Some(u64::from(n) * 1000));
        Sighting { material, region: region.to_owned(), is_fallback, created_ms }
    }

    fn see(history: &mut History, n: u8, region: &str, second: u64) -> KeyId {
        history.observe(&sighting(n, region), (Duration::from_secs(second), second * 1000)).unwrap()
    }

    fn open(directory: &tempfile::TempDir, name: &str) -> History {
        History::open(&directory.path().join(name), "a").unwrap()
    }

    #[test]
    fn a_region_that_stays_behind_gets_a_new_id_after_a_while() {
        let directory = tempfile::tempdir().unwrap();
        let history = &mut open(&directory, "state");
        let (old, new) = (see(history, 1, "replica", 2), see(history, 10, "primary", 11));
        assert_eq!(see(history, 1, "replica", 20), new);
        assert_eq!(see(history, 10, "primary", 21), new);
        assert_eq!(see(history, 1, "replica", 100), new, "the wait begins again");
        assert_eq!(see(history, 1, "replica", 129), new);
        let followed = see(history, 1, "replica", 130);
        assert!(followed.material == old.material && followed != old);
        let back = see(history, 10, "primary", 131);
        assert!(back.material == new.material && back != new, "newer material needs no wait");
    }

    #[test]
    fn another_key_in_the_first_region_counts_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let history = &mut open(&directory, "state");
        see(history, 10, "replica", 11);
        let mut seen = sighting(1, "primary");
        seen.material.key = keyward_model::KeyId::from_random([8; 16]);
        let key_id = history.observe(&seen, (Duration::from_secs(12), 12_000)).unwrap();
        assert_eq!(key_id.material, seen.material);
    }

    #[test]
    fn no_id_comes_back_whatever_the_clock_says() {
        let directory = tempfile::tempdir().unwrap();
        let history = &mut open(&directory, "state");
        let steps = [(1, 5), (10, 11), (1, 11), (10, 11), (1, 5), (10, 0), (1, 5)];
        let serials = steps.map(|(n, second)| see(history, n, "primary", second).serial);
        assert!(serials.is_sorted_by(|a, b| a < b), "{serials:?}");
    }

    #[test]
    fn hosts_agree_on_new_material_and_a_lost_state_repeats_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (&mut open(&directory, "a"), &mut open(&directory, "b"));
        assert_ne!(see(a, 1, "primary", 2), see(b, 1, "primary", 3));
        see(a, 5, "primary", 6);
        let agreed = see(a, 10, "primary", 11);
        assert_eq!(see(b, 10, "replica", 70), agreed);
        for second in [10, 80] {
            let lost = &mut open(&directory, &format!("lost-{second}"));
            assert!(see(lost, 10, "primary", second).serial > agreed.serial);
        }
    }

    #[test]
    fn fuzz_state_files() {
        let state = State::after(None, "a", &sighting(1, "eu-west-1"), u64::MAX);
        let stored = Stored { state, file: (u64::MAX, Some(Duration::MAX)) };
        crate::fuzz::fuzz(&[serde_json::to_vec(&stored).unwrap()], |input| {
            if let Ok(Stored { state: last, file }) = serde_json::from_slice(input) {
                let next = State::after(Some(&last), "a", &sighting(2, "us-east-1"), 0);
                assert!(next.key_id.serial >= last.key_id.serial);
                let written = serde_json::to_vec(&Stored { state: next.clone(), file }).unwrap();
                assert_eq!(serde_json::from_slice::<Stored>(&written).unwrap().state, next);
            }
        });
    }
}
