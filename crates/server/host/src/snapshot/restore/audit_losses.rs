//! Finds in audit trails the changes that neither the backup nor a source has. Whoever can write
//! to the store can forge records, so they at most disable a key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use keyward_audit::{ChainHash, Filter, Order, RealFiles, Verification, event_time};
use keyward_model::KeyId;
use keyward_state::{GrantId, HistoryId, Place, State, TrailEnd};
use serde_json::Value;

use super::trails::{CALL_MS_MAX, Trail};

const NEW_MATERIAL: [&str; 3] = ["RotateKey", "RotateKeyOnDemand", "ImportKeyMaterial"];
const OUT_OF_USE: [&str; 3] = ["DeleteKey", "DisableKey", "ScheduleKeyDeletion"];

/// The events of KMS and of operators that can take access away.
const RESTRICTIONS: [&str; 26] = [
    "DeleteAccessKey",
    "DeleteAlias",
    "DeleteImportedKeyMaterial",
    "DeleteKey",
    "DestroyObject",
    "DisableKey",
    "DisablePrincipal",
    "ForgetRegion",
    "PutKeyPolicy",
    "RemoveAuthority",
    "RemoveHsm",
    "RemoveKmipClient",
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

/// A successful change in a trail.
struct Change {
    record: Value,
    time: i64,
    /// Absent before Region version 18.
    place: Option<Place>,
    /// Whether the change is missing from all merged states.
    is_lost: bool,
    /// Whether that is in doubt, because only its time tells.
    may_be_lost: bool,
}

impl Change {
    fn read(line: &str, time: i64, trail: &Trail, whole: &[State]) -> Option<Self> {
        // Most records are of calls that change nothing.
        let record: Value =
            serde_json::from_str(line.contains("\"readOnly\":false").then_some(line)?).ok()?;
        let place = record["additionalEventData"]["keyward"]["place"].as_str();
        let place = place.and_then(Place::from_label);
        let (is_lost, may_be_lost) = match place {
            Some(place) if whole.iter().any(|it| it.includes(&place)) => (false, false),
            Some(place) if whole.iter().all(|it| it.lacks(&place)) => (true, true),
            _ => (time > trail.known_until_ms, time >= trail.known_until_ms - 2 * CALL_MS_MAX),
        };
        record["errorCode"].is_null().then_some(Self { record, time, place, is_lost, may_be_lost })
    }

    /// Returns its history, and what orders it among the changes of that history.
    fn order(&self) -> (Option<HistoryId>, i128) {
        self.place
            .map_or((None, self.time.into()), |it| (Some(it.history), it.position.number.into()))
    }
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
    /// Like `damaged`, for nodes that had left before the backup. Their records cannot show a later
    /// change.
    pub damaged_earlier: BTreeMap<PathBuf, String>,
    /// Keys that were created, and that the restored Region does not know.
    pub keys: BTreeSet<KeyId>,
    /// Keys that got material which the restored Region lacks, with the time of the last one.
    pub materials: BTreeMap<KeyId, i64>,
    /// Objects that were created or brought back, and that the restored Region lacks or would purge.
    pub objects: BTreeSet<(KeyId, String)>,
    /// Changes that may have taken access away, by event and subject, with the time of the last one.
    pub restrictions: BTreeMap<(String, String), i64>,
    /// The grants that these changes have ended.
    pub revoked_grants: BTreeSet<(KeyId, GrantId)>,
    /// The read errors of files that cannot contain evidence of a loss.
    pub unread: Vec<String>,
    /// The last record of each trail that was read without a flaw.
    pub ends: Vec<TrailEnd>,
    deleted: BTreeSet<KeyId>,
    /// The last lost change of each key's state in each history, and whether it took the key out of use.
    switched: BTreeMap<(KeyId, Option<HistoryId>), (i128, bool)>,
}

fn time_of(line: &str) -> Option<i64> {
    let time: prost_types::Timestamp = event_time(line)?.parse().ok()?;
    time.seconds.checked_mul(1000)?.checked_add(i64::from(time.nanos / 1_000_000))
}

/// Returns the grant that a call has ended. If the call had only a token, the node has added the id.
fn grant_of(record: &Value) -> Option<GrantId> {
    let ids = ["requestParameters", "additionalEventData"].map(|it| record[it]["grantId"].as_str());
    hex::decode(ids.into_iter().flatten().next()?).ok()?.try_into().ok()
}

impl AuditLosses {
    /// Reads the end of each trail, and compares it with the `restored` state. `whole` are the merged states
    /// that lack none of their changes. Blocks.
    pub fn find(trails: &[Trail], restored: &State, whole: &[State]) -> Self {
        let mut losses = Self::default();
        for trail in trails {
            losses.read(trail, restored, whole);
        }
        // Keys that were deleted on purpose do not count as lost.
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
        let off = self.switched.iter().filter(|(_, (_, is_off))| *is_off).map(|((key, _), _)| key);
        off.chain(self.materials.keys().filter(|key| !has_replica(key))).copied().collect()
    }

    fn read(&mut self, trail: &Trail, restored: &State, whole: &[State]) {
        for (why, may_hide) in &trail.unread {
            match may_hide {
                true => self.note(trail, why.clone()),
                false => self.unread.push(why.clone()),
            }
        }
        if !trail.directory.is_dir() {
            return;
        }
        let filter = Filter { order: Order::NewestFirst, ..Filter::default() };
        let entries = match keyward_audit::read(Arc::new(RealFiles), &trail.directory, filter) {
            Ok(entries) => entries,
            Err(error) => return self.note_damage(trail, &error),
        };
        let (mut last, mut first) = (None, 0);
        for entry in entries {
            let (line, sequence) = match entry {
                Ok(entry) => (entry.line, entry.sequence),
                Err(error) => {
                    self.note_damage(trail, &error);
                    continue;
                }
            };
            let time = time_of(&line);
            if last.is_none() {
                last = Some((sequence, ChainHash::stated_in(line.as_bytes()).0));
                self.newest_ms = self.newest_ms.max(time);
            }
            first = sequence;
            if sequence <= trail.known {
                break;
            }
            if let Some(change) = time.and_then(|time| Change::read(&line, time, trail, whole)) {
                self.add(&change, restored);
            }
        }
        let Some((sequence, hash)) = last else { return };
        self.trails += 1;
        self.verify(trail, &(first..=sequence));
        if sequence > trail.known
            && trail.unread.is_empty()
            && !self.damaged.contains_key(&trail.directory)
        {
            self.ends.extend(trail.node.map(|node| TrailEnd { node, sequence, hash }));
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

    fn add(&mut self, change: &Change, restored: &State) {
        let Change { ref record, time, is_lost, may_be_lost, .. } = *change;
        let name = record["eventName"].as_str().unwrap_or_default();
        let arn = record["resources"][0]["ARN"].as_str().and_then(|it| it.rsplit_once(":key/"));
        let key: Option<KeyId> = arn.and_then(|(_, id)| id.parse().ok());
        let exists = key.is_some_and(|key| restored.key(&key).is_some());
        let object = record["requestParameters"]["objectId"].as_str();
        if let Some((key, id)) = key.filter(|_| exists).zip(object) {
            let is_missing = match restored.object(key, id) {
                None => name == "CreateObject" && may_be_lost,
                Some(object) => name == "RestoreObject" && is_lost && object.is_destroyed(),
            };
            self.objects.extend(
                is_missing.then(|| (key, format!("{:.300}", id.escape_debug().to_string()))),
            );
        }
        match key {
            Some(key) if name == "CreateKey" && may_be_lost && !exists => {
                self.keys.extend(restored.tombstone(&key).is_none().then_some(key));
            }
            Some(key) if name == "DeleteKey" => drop(self.deleted.insert(key)),
            Some(key) if is_lost && exists && NEW_MATERIAL.contains(&name) => {
                let last = self.materials.entry(key).or_insert(time);
                *last = time.max(*last);
            }
            _ => {}
        }
        let is_off = OUT_OF_USE.contains(&name);
        if let Some(key) = key
            && is_lost
            && (is_off || name == "EnableKey")
        {
            let (history, order) = change.order();
            let last = self.switched.entry((key, history)).or_default();
            *last = (order, is_off).max(*last);
        }
        // A new IAM entity restricts nobody, but a new version of a policy can.
        let is_iam_change = record["eventSource"] == "iam.amazonaws.com"
            && (!name.starts_with("Create") || name == "CreatePolicyVersion");
        let is_revocation = name == "UpdateObject"
            && matches!(
                record["requestParameters"]["state"].as_str(),
                Some("Deactivated" | "Compromised")
            );
        if is_lost
            && (exists || key.is_none())
            && (is_iam_change || is_revocation || RESTRICTIONS.contains(&name))
        {
            let parameters = || format!("{:.200}", record["requestParameters"].to_string());
            let mut subject = key.map_or_else(parameters, |key| key.to_string());
            let grant = grant_of(record).filter(|_| key.is_some());
            self.revoked_grants.extend(key.zip(grant));
            subject.extend(grant.map(|id| format!(" {}", hex::encode(id))));
            subject
                .extend(object.map(|id| format!(" object {:.300}", id.escape_debug().to_string())));
            let name = name.escape_debug().to_string();
            let last = self.restrictions.entry((name, subject)).or_insert(time);
            *last = time.max(*last);
        }
    }
}
