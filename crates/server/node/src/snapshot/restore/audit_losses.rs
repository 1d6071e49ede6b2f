//! Finds in audit trails the changes that neither the backup nor a source has. Whoever can write
//! to the store can forge records, so they at most disable a key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use keyward_audit::{
    ChainHash, ChainHead, Filter, Order, RealFiles, Verification, event_time, node_of,
};
use keyward_model::{KeyId, NodeId};
use keyward_state::{Place, State};
use serde_json::Value;

use super::sources::{Origin, Sources};

/// How far the times of a trail's records can be out of order, and how long after a change its node
/// can record it: the longest time that a call may take.
const CALL_MS_MAX: i64 = 60_000;

const NEW_MATERIAL: [&str; 3] = ["RotateKey", "RotateKeyOnDemand", "ImportKeyMaterial"];
const OUT_OF_USE: [&str; 3] = ["DeleteKey", "DisableKey", "ScheduleKeyDeletion"];

/// The events of KMS and of operators that can take access away.
const RESTRICTIONS: [&str; 24] = [
    "DeleteAccessKey",
    "DeleteAlias",
    "DeleteImportedKeyMaterial",
    "DeleteKey",
    "DisableKey",
    "DisablePrincipal",
    "ForgetRegion",
    "PutKeyPolicy",
    "RemoveAuthority",
    "RemoveHsm",
    "RemoveNode",
    "RetireNode",
    "RemoveRecoveryKey",
    "ReplaceSecrets",
    "RetireGrant",
    "RevokeCertificate",
    "RevokeGrant",
    "ScheduleKeyDeletion",
    "SetAccessKeyStatus",
    "SetRecoveryKey",
    "TagResource",
    "TrustRegion",
    "UntagResource",
    "UpdateHsm",
];

/// A trail, and the time up to which the restore has the changes that it records.
pub struct Trail {
    directory: PathBuf,
    known_until_ms: i64,
    /// Whether its node had left before the backup, and no source has it either.
    is_earlier: bool,
    /// What its node has committed, according to the backup and the sources.
    heads: Vec<ChainHead>,
}

/// What the trails show.
#[derive(Default)]
pub struct AuditLosses {
    /// The number of trails that have records.
    pub trails: usize,
    /// The time of the newest record.
    pub newest_ms: Option<i64>,
    /// The trails that are damaged or were changed, with the first problem of each.
    pub damaged: BTreeMap<PathBuf, String>,
    /// The same for nodes that had left before the backup. Their records cannot show a later change.
    pub damaged_earlier: BTreeMap<PathBuf, String>,
    /// Keys that were created, and that the restored Region does not know.
    pub keys: BTreeSet<KeyId>,
    /// Keys that got material which the restored Region lacks, with the time of the last one.
    pub materials: BTreeMap<KeyId, i64>,
    /// Changes that may have taken access away, by event and subject, with the time of the last one.
    pub restrictions: BTreeMap<(String, String), i64>,
    deleted: BTreeSet<KeyId>,
    /// The time of the last change of each key's state, and whether it took the key out of use.
    switched: BTreeMap<KeyId, (i64, bool)>,
}

/// Returns the trails in the source directories, and the copies in each store. `backup_ms` is when
/// the snapshot was taken.
pub fn trails(
    (backup, backup_ms): (&State, i64),
    sources: &Sources,
    stores: &[Vec<(NodeId, PathBuf)>],
) -> Vec<Trail> {
    let ends = sources.with_origins().map(|(state, origin)| match origin {
        Origin::Snapshot { taken_ms } => (state, *taken_ms),
        Origin::Incomplete => (state, backup_ms),
        Origin::Directory(_) => (state, state.date().0 - state.clock_offset_ms),
    });
    let ends: Vec<(&State, i64)> = ends.collect();
    // A state says nothing about the nodes of another history.
    let known_until = |node: Option<NodeId>| {
        let has_left =
            |state: &State, node| state.was_removed(node) && !state.lost.contains_key(&node);
        let has_node = |state: &State| {
            node.is_some_and(|it| state.roots_of(it).next().is_some() || has_left(state, it))
        };
        ends.iter().filter(|(state, _)| has_node(state)).map(|end| end.1).fold(backup_ms, i64::max)
    };
    let node_in = |directory: &PathBuf| node_of(&RealFiles, directory).ok().flatten();
    let trail = |directory: PathBuf, margin_ms: i64, witnesses: &[&State]| {
        let node = node_in(&directory);
        let chains = witnesses.iter().filter_map(|state| state.audit_chains().get(&node?));
        let heads = chains.flat_map(|chain| &chain.heads);
        let heads = heads.map(|it| ChainHead { sequence: it.sequence, hash: ChainHash(it.hash) });
        let known_until_ms = known_until(node) + margin_ms;
        Trail { known_until_ms, is_earlier: false, directory, heads: heads.collect() }
    };
    let own = sources.with_origins().filter_map(|(state, origin)| {
        let Origin::Directory(data) = origin else { return None };
        let directory = data.join("audit");
        // A node records its last change after it has stored it.
        directory.is_dir().then(|| trail(directory, CALL_MS_MAX, &[state]))
    });
    let states: Vec<&State> = std::iter::once(backup).chain(sources.states()).collect();
    let mut trails: Vec<Trail> = own.collect();
    for stored in stores {
        trails.extend(stored.iter().map(|(node, directory)| {
            // After a start from old disks, a node has several chains, and a head may belong to any.
            let is_only_chain = stored.iter().filter(|(other, _)| other == node).count() == 1;
            let is_earlier = backup.was_removed(*node)
                && states
                    .iter()
                    .all(|it| it.roots_of(*node).next().is_none() || backup.succeeds(it));
            Trail {
                is_earlier,
                ..trail(directory.clone(), 0, if is_only_chain { &states } else { &[] })
            }
        }));
    }
    trails
}

fn time_of(line: &str) -> Option<i64> {
    let time: prost_types::Timestamp = event_time(line)?.parse().ok()?;
    time.seconds.checked_mul(1000)?.checked_add(i64::from(time.nanos / 1_000_000))
}

impl AuditLosses {
    /// Reads the end of each trail, and compares it with the `restored` state. `whole` are the merged states
    /// that lack none of their changes. Blocks.
    pub fn find(trails: &[Trail], restored: &State, whole: &[State]) -> Self {
        let mut losses = Self::default();
        for trail in trails {
            losses.read(trail, restored, whole);
        }
        // These were deleted on purpose.
        losses.keys = &losses.keys - &losses.deleted;
        losses
    }

    /// Returns the keys that were last seen out of use, or that would encrypt with material which was
    /// rotated away. A multi-Region key gets its material back from a replica.
    pub fn keys_to_disable(&self, restored: &State) -> BTreeSet<KeyId> {
        let has_replica = |key: &KeyId| {
            let shared = restored.multi_region(key).and_then(|row| row.replication.as_ref());
            shared.is_some_and(|shared| shared.related.len() > 1)
        };
        let off = self.switched.iter().filter(|(_, (_, is_off))| *is_off).map(|(key, _)| key);
        off.chain(self.materials.keys().filter(|key| !has_replica(key))).copied().collect()
    }

    fn read(&mut self, trail: &Trail, restored: &State, whole: &[State]) {
        let filter = Filter { order: Order::NewestFirst, ..Filter::default() };
        let entries = match keyward_audit::read(Arc::new(RealFiles), &trail.directory, filter) {
            Ok(entries) => entries,
            Err(error) => return self.note_damage(trail, &error),
        };
        let mut sequences: Option<RangeInclusive<u64>> = None;
        for entry in entries {
            let (line, sequence) = match entry {
                Ok(entry) => (entry.line, entry.sequence),
                Err(error) => {
                    self.note_damage(trail, &error);
                    continue;
                }
            };
            sequences = Some(sequence..=sequences.map_or(sequence, |read| *read.end()));
            let Some(time) = time_of(&line) else { continue };
            self.newest_ms = self.newest_ms.max(Some(time));
            if time < trail.known_until_ms - 2 * CALL_MS_MAX {
                break;
            }
            // Most records are of calls that change nothing.
            if line.contains("\"readOnly\":false")
                && let Ok(record) = serde_json::from_str::<Value>(&line)
                && record["errorCode"].is_null()
            {
                // The record of a change that a state has can be later than that state, if a clock was wrong.
                let place = record["additionalEventData"]["keyward"]["place"].as_str();
                let place = place.and_then(Place::from_label);
                let is_covered = place.is_some_and(|it| whole.iter().any(|one| one.includes(&it)));
                self.add(&record, time, time > trail.known_until_ms && !is_covered, restored);
            }
        }
        if let Some(sequences) = sequences {
            self.trails += 1;
            self.verify(trail, &sequences);
        }
    }

    /// Checks the chain of the records that were read. A copy may end before the last head.
    fn verify(&mut self, trail: &Trail, read: &RangeInclusive<u64>) {
        let heads = trail.heads.iter().filter(|head| read.contains(&head.sequence)).copied();
        match Verification::of_end(&RealFiles, &trail.directory, *read.start(), heads.collect()) {
            Ok(verified) => {
                if let Some(finding) = verified.findings.first() {
                    self.note(trail, finding.to_string());
                }
            }
            Err(error) => self.note_damage(trail, &error),
        }
    }

    fn note_damage(&mut self, trail: &Trail, error: &keyward_audit::ReadError) {
        self.note(trail, keyward_model::describe(error));
    }

    fn note(&mut self, trail: &Trail, damage: String) {
        let all = if trail.is_earlier { &mut self.damaged_earlier } else { &mut self.damaged };
        all.entry(trail.directory.clone()).or_insert(damage);
    }

    /// Adds a successful change. `is_late` says that it came after the newest known state.
    fn add(&mut self, record: &Value, time: i64, is_late: bool, restored: &State) {
        let name = record["eventName"].as_str().unwrap_or_default();
        let arn = record["resources"][0]["ARN"].as_str().and_then(|it| it.rsplit_once(":key/"));
        let key: Option<KeyId> = arn.and_then(|(_, id)| id.parse().ok());
        let exists = key.is_some_and(|key| restored.key(&key).is_some());
        match key {
            Some(key) if name == "CreateKey" && !exists && restored.tombstone(&key).is_none() => {
                self.keys.insert(key);
            }
            Some(key) if name == "DeleteKey" => drop(self.deleted.insert(key)),
            Some(key) if is_late && exists && NEW_MATERIAL.contains(&name) => {
                let last = self.materials.entry(key).or_insert(time);
                *last = time.max(*last);
            }
            _ => {}
        }
        let is_off = OUT_OF_USE.contains(&name);
        if let Some(key) = key
            && is_late
            && (is_off || name == "EnableKey")
        {
            let last = self.switched.entry(key).or_default();
            *last = (time, is_off).max(*last);
        }
        // A new IAM entity restricts nobody, but a new version of a policy can.
        let is_iam_change = record["eventSource"] == "iam.amazonaws.com"
            && (!name.starts_with("Create") || name == "CreatePolicyVersion");
        if is_late && (exists || key.is_none()) && (is_iam_change || RESTRICTIONS.contains(&name)) {
            let parameters = || format!("{:.200}", record["requestParameters"].to_string());
            let subject = key.map_or_else(parameters, |key| key.to_string());
            let name = name.escape_debug().to_string();
            let last = self.restrictions.entry((name, subject)).or_insert(time);
            *last = time.max(*last);
        }
    }
}
