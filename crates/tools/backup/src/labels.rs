//! A *label* is an empty object whose name says where a snapshot stands. So a job reads each header once,
//! and an archived snapshot keeps its place.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use keyward_backup_file::{Branch, Standing};
use keyward_model::lineage::{HistoryId, JournalPosition};
use keyward_terminal::Failure;

use crate::catalog::StoreCatalog;
use crate::manifest::add_once;
use crate::store::Store;

const LABELS: &str = "labels";
/// How many labels are written or deleted at once.
const WRITES: usize = 8;

/// The labels of a store, by the names of their snapshots.
pub struct Labels(BTreeMap<String, Vec<Standing>>);

fn object_name(snapshot: &str, standing: &Standing) -> String {
    let position = standing.position.into_iter().flat_map(|it| [it.number, it.mark]);
    let branch = standing.branch.into_iter().flat_map(|it| [it.rank, it.stretch]);
    let numbers = [standing.applied].into_iter().chain(position).chain(branch);
    let numbers: Vec<String> = numbers.map(|number| format!("{number:x}")).collect();
    format!("{LABELS}/{snapshot}.{}-{}", hex::encode(standing.history), numbers.join("-"))
}

fn parse(name: &str) -> Option<(&str, Standing)> {
    let (snapshot, fields) = name.strip_prefix(LABELS)?.strip_prefix('/')?.rsplit_once('.')?;
    let mut fields = fields.split('-');
    let history = hex::decode(fields.next()?).ok()?.try_into().ok()?;
    let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
    let standing = Standing {
        history,
        applied: next()?,
        position: next().zip(next()).map(|(number, mark)| JournalPosition { number, mark }),
        branch: next().zip(next()).map(|(rank, stretch)| Branch { rank, stretch }),
    };
    (object_name(snapshot, &standing) == name).then_some((snapshot, standing))
}

impl Labels {
    pub async fn read(store: &Store) -> Result<Self, Failure> {
        let mut labels = BTreeMap::<_, Vec<_>>::new();
        for object in store.list(LABELS).await? {
            if let Some((snapshot, standing)) = parse(&object.name) {
                labels.entry(snapshot.to_owned()).or_default().push(standing);
            }
        }
        Ok(Self(labels))
    }

    /// Returns where a snapshot stands, unless its labels contradict each other.
    pub fn of(&self, snapshot: &str) -> Option<Standing> {
        let [only] = self.0.get(snapshot)?[..] else { return None };
        Some(only)
    }

    /// Returns the last position that a snapshot of this history has had, even if it is gone.
    pub fn last_of(&self, history: &HistoryId) -> Option<JournalPosition> {
        let own = self.0.values().flatten().filter(|standing| standing.history == *history);
        own.filter_map(|standing| standing.position).max()
    }
}

impl StoreCatalog {
    /// Labels the snapshots that have no label.
    pub async fn add_labels(&self, store: &Store) -> Result<(), Failure> {
        let new =
            self.snapshots().iter().filter(|it| !self.labels.0.contains_key(it.object.name()));
        let names = new.filter_map(|it| Some(object_name(it.object.name(), &it.standing?)));
        let add = async |name: String| add_once(store, &name, b"").await;
        stream::iter(names).map(Ok).try_for_each_concurrent(WRITES, add).await
    }

    /// Deletes the labels of snapshots that are gone. The last one of a history stays while the history does.
    pub async fn delete_labels(&self, store: &Store) -> Result<(), Failure> {
        let present: BTreeSet<_> = self.snapshots().iter().map(|it| it.object.name()).collect();
        let gone = self.labels.0.iter().filter(|(name, _)| !present.contains(name.as_str()));
        let gone = gone.flat_map(|(name, all)| all.iter().map(move |standing| (name, standing)));
        let names = gone.filter_map(|(name, standing)| {
            let last = self.order.of_history(&standing.history).last();
            last.is_none_or(|it| it.number() >= standing.number())
                .then(|| object_name(name, standing))
        });
        let delete = async |name: String| store.delete(&name).await;
        stream::iter(names).map(Ok).try_for_each_concurrent(WRITES, delete).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_of_labels() {
        let sample = |numbers| format!("{LABELS}/a.snapshot.{}-{numbers}", "0a".repeat(16));
        crate::fuzz::fuzz(&["2a", "2a-3-ff", "2a-3-ff-1-9"].map(sample), |bytes| {
            let name = String::from_utf8_lossy(bytes);
            let Some((snapshot, standing)) = parse(&name) else { return false };
            assert!(name.contains(snapshot));
            assert!(standing.position.is_some() || standing.branch.is_none());
            true
        });
    }
}
