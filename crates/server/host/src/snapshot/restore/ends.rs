//! Adds the ends of a store's histories to the sources of a restore.
//!
//! Whoever can write to the store can put anything there, and nobody has named these states. So an
//! end must have the signature of an authority that counts, and its deletions destroy no key that
//! another history has kept.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_model::KeyId;
use keyward_state::{JournalPosition, Place, State};

use super::sources::{Source, Sources};
use super::{RestoreArgs, StoreContents};
use crate::snapshot::content::open;
use crate::snapshot::offline_hsm::OfflineHsm;
use crate::snapshot::recovery::verify_signer;
use crate::snapshot::restore_error::RestoreError;

const HOW_TO_NAME: &str =
    "If you trust it, fetch it with `keyward backup fetch --name`, and pass the file as --merge";

/// The last state that a store has of one history.
pub struct StoredEnd {
    /// The name of its snapshot.
    pub name: String,
    /// The places that mark this end. A state that includes one of them has nothing to merge from
    /// it. Empty before Region version 11.
    pub places: Vec<Place>,
    /// Whether it is the newest state of the stores.
    pub is_newest: bool,
    /// Downloads it. A restore does that only if it needs the end.
    pub fetch: Box<dyn Fn() -> LocalBoxFuture<'static, FetchedEnd>>,
}

/// The result of downloading the last state of a stored history.
pub struct FetchedEnd {
    /// The snapshot with its parts.
    pub file: Option<PathBuf>,
    /// Why the file is absent, or lacks changes.
    pub flaw: Option<String>,
}

/// An end whose changes the restored Region may lack.
pub struct Unmerged {
    pub name: String,
    pub is_newest: bool,
    why: String,
}

impl fmt::Display for Unmerged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ends a history that cannot be merged whole: {}", self.name, self.why)
    }
}

/// The outcome of merging the last states of the stored histories.
#[derive(Default)]
pub struct Ends {
    /// The snapshot names of the merged histories.
    pub merged: Vec<String>,
    pub unmerged: Vec<Unmerged>,
    /// The journal positions of the ends that need no merge, because a source already has their
    /// changes.
    pub passed: Vec<JournalPosition>,
    /// Keys that one history has deleted, and that another one still has. They come back disabled.
    pub contested: BTreeSet<KeyId>,
}

/// Returns whether a file's signer counts for `newest`, the newest state so far. A removed node knows the key of
/// a former authority, so any but the present one counts only for a state which the Region has merged before.
/// Such a file must still open, which needs a domain key.
async fn is_trusted(file: &Path, newest: &State) -> Result<bool, RestoreError> {
    let reader = open(file, "checking the signature")?;
    let header = reader.header().clone();
    let trailer = RealEnv.blocking(move || reader.skip()).await?;
    let is_signed_by = |authority: &[u8]| verify_signer(&header, &trailer, authority).is_ok();
    let is_vouched = header.standing().place().is_some_and(|it| newest.includes(&it));
    let mut own = header.authorities.iter().flat_map(hex::decode).filter(|_| is_vouched);
    Ok(newest.region.iter().any(|facts| is_signed_by(&facts.ca_certificate))
        || own.any(|it| is_signed_by(&it)))
}

impl Ends {
    /// Adds to `sources` each end that neither they nor the backup include.
    pub async fn merge(
        store: Option<&StoreContents>,
        (args, offline_hsm): (&RestoreArgs, &OfflineHsm),
        backup: &State,
        sources: &mut Sources,
    ) -> Result<Self, RestoreError> {
        let stored = store.map_or(&[][..], |store| &store.ends);
        let (mut ends, mut read) = (Self::default(), Vec::new());
        let newest = args.later.newest.as_ref().and(sources.all.get(args.tombstones.len()));
        let newest = newest.map(|source| source.state().clone());
        let mut trust = newest.as_ref().unwrap_or(backup).clone();
        for end in stored.iter().filter(|it| !it.places.iter().any(|at| backup.includes(at))) {
            if let Some(passed) = end.places.iter().find(|at| sources.have_passed(at)) {
                ends.passed.push(passed.position);
                continue;
            }
            let FetchedEnd { file, flaw } = (end.fetch)().await;
            let Some(file) = &file else {
                ends.leave(end, flaw.unwrap_or_default());
                continue;
            };
            let source = async {
                if !is_trusted(file, &trust).await? {
                    return Ok(None);
                }
                Source::read(offline_hsm, (file, false), backup.region_id()).await.map(Some)
            };
            match source.await {
                Ok(Some(source)) => {
                    if end.is_newest {
                        trust = source.state().clone();
                    }
                    read.push(((end, flaw), source));
                }
                Ok(None) => ends.leave(
                    end,
                    format!("the Region's present authority has not signed it. {HOW_TO_NAME}"),
                ),
                Err(error) => ends.leave(
                    end,
                    format!(
                        "{}. It may need a further --recovery-key or --roots-of",
                        keyward_model::describe(&error)
                    ),
                ),
            }
        }
        let mut rivals: Vec<State> = read.iter().map(|(_, it)| it.state().clone()).collect();
        match &newest {
            Some(newest) => rivals.push(newest.clone()),
            None if rivals.iter().any(|it| it.succeeds(backup)) => {}
            None => rivals.push(backup.clone()),
        }
        ends.contested.extend(newest.iter().flat_map(|it| contested(it, &rivals)));
        for (end, source) in read {
            ends.add(end, source, &rivals, sources);
        }
        ends.leave_reported(backup, sources);
        if newest.is_none() {
            let all =
                Vec::from_iter(stored.iter().chain(store.iter().flat_map(|it| &it.snapshots)));
            let forks = forks(&all, offline_hsm, backup, sources).await;
            sources.all.extend(forks);
        }
        // A deletion in a source that the operator has named explicitly is not contested.
        let named = &sources.all[..args.tombstones.len()];
        ends.contested.retain(|key| {
            !key.is_multi_region() && named.iter().all(|it| it.state().tombstone(key).is_none())
        });
        Ok(ends)
    }

    fn add(
        &mut self,
        (end, flaw): (&StoredEnd, Option<String>),
        source: Source,
        rivals: &[State],
        sources: &mut Sources,
    ) {
        let contested = contested(source.state(), rivals);
        // Other Regions know of its deletion, so such a key cannot come back closed.
        if let Some(key) = contested.iter().find(|key| key.is_multi_region()) {
            let why =
                format!("it has deleted {key}, which another history still has. {HOW_TO_NAME}");
            return self.leave(end, why);
        }
        self.contested.extend(contested);
        sources.all.push(source);
        match flaw {
            Some(flaw) => self.leave(end, flaw),
            None => self.merged.push(end.name.clone()),
        }
    }

    /// Notes the ends that a job has reported to the Region, and that no source has.
    fn leave_reported(&mut self, backup: &State, sources: &Sources) {
        let states = || sources.states().chain([backup]);
        let is_last =
            |state: &&State| !states().any(|it| it.succeeds(state) && !state.succeeds(it));
        for record in states().filter(is_last).flat_map(|it| it.store_records()) {
            for (name, place) in &record.unmerged {
                let is_known =
                    self.unmerged.iter().any(|it| it.name == *name) || self.merged.contains(name);
                if !is_known
                    && !sources.have_passed(place)
                    && !states().any(|it| it.includes(place))
                {
                    let why =
                        format!("a job has found it in {}, but no source has it", record.store);
                    self.unmerged.push(Unmerged { name: name.clone(), is_newest: false, why });
                }
            }
        }
    }

    fn leave(&mut self, end: &StoredEnd, why: String) {
        self.unmerged.push(Unmerged { name: end.name.clone(), is_newest: end.is_newest, why });
    }
}

/// Returns the stored states at which the backup and a sibling of it have parted. They show which of the two
/// has changed a key. Without them, a key that differs comes back disabled, so one that cannot be read is no loss.
async fn forks(
    stored: &[&StoredEnd],
    offline_hsm: &OfflineHsm,
    backup: &State,
    sources: &Sources,
) -> Vec<Source> {
    let mut found = Vec::new();
    for sibling in sources.states().filter(|it| !it.succeeds(backup) && !backup.succeeds(it)) {
        // An earlier state would not do: one sibling may have put back what that state had.
        let is_shared = |at: &Place| backup.parts_at(sibling, at);
        let Some(end) = stored.iter().find(|end| end.places.first().is_some_and(is_shared)) else {
            continue;
        };
        if let FetchedEnd { file: Some(file), flaw: None } = (end.fetch)().await
            && let Ok(true) = is_trusted(&file, backup).await
            && let Ok(source) = Source::read(offline_hsm, (&file, false), backup.region_id()).await
            && source.state().place().is_some_and(|at| is_shared(&at))
        {
            found.push(Source { members: Default::default(), ..source });
        }
    }
    found
}

/// Returns the keys that `state` has deleted, but that still exist in a rival state which `state`
/// neither descends from nor has merged.
fn contested(state: &State, rivals: &[State]) -> BTreeSet<KeyId> {
    let unordered = rivals.iter().filter(|rival| !state.succeeds(rival));
    unordered.flat_map(|rival| state.deleted_of(rival)).collect()
}
