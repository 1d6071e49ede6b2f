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
use keyward_snapshot::Header;
use keyward_state::{JournalPosition, Place, State};

use super::RestoreArgs;
use super::sources::{Source, Sources};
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
    /// A state that includes one of these places needs nothing of the end. Empty before Region version 11.
    pub places: Vec<Place>,
    /// Whether it is the newest state of the stores.
    pub is_newest: bool,
    /// Downloads it. A restore does that only if it needs the end.
    pub fetch: Box<dyn Fn() -> LocalBoxFuture<'static, FetchedEnd>>,
}

/// What could be read of an end.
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

/// What has become of the ends.
#[derive(Default)]
pub struct Ends {
    /// The names of those that are merged.
    pub merged: Vec<String>,
    pub unmerged: Vec<Unmerged>,
    /// The positions of those that a named source has passed.
    pub passed: Vec<JournalPosition>,
    /// Keys that one history has deleted, and that another one still has. They come back disabled.
    pub contested: BTreeSet<KeyId>,
}

/// What the newest state so far knows about the signers of ends.
struct Trust {
    state: State,
    /// Its authorities, including the former ones.
    authorities: Vec<Vec<u8>>,
}

impl Trust {
    fn of(state: &State, header: &Header) -> Self {
        let authorities = header.authorities.iter().flat_map(hex::decode).collect();
        Self { state: state.clone(), authorities }
    }

    /// Returns the header of a file, if its signer counts. A removed node knows the key of a former
    /// authority, so that counts only for a state which the Region has merged before.
    async fn check(&self, file: &Path) -> Result<Option<Header>, RestoreError> {
        let reader = open(file, "checking the signature")?;
        let header = reader.header().clone();
        let trailer = RealEnv.blocking(move || reader.skip()).await?;
        let is_vouched = header.standing().place().is_some_and(|it| self.state.includes(&it));
        let current = self.state.region.iter().map(|facts| &facts.ca_certificate);
        let mut signers = current.chain(self.authorities.iter().filter(|_| is_vouched));
        let is_signed = signers.any(|it| verify_signer(&header, &trailer, it).is_ok());
        Ok(is_signed.then_some(header))
    }
}

impl Ends {
    /// Adds to `sources` each end that neither they nor the backup include.
    pub async fn merge(
        stored: &[StoredEnd],
        (args, offline_hsm): (&RestoreArgs, &OfflineHsm),
        (backup, header): (&State, &Header),
        sources: &mut Sources,
    ) -> Result<Self, RestoreError> {
        let (mut ends, mut read) = (Self::default(), Vec::new());
        let newest = args.later.newest.as_ref().zip(sources.all.get(args.tombstones.len()));
        let mut trust = match newest {
            Some((file, source)) => Trust::of(source.state(), open(file, "reading")?.header()),
            None => Trust::of(backup, header),
        };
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
                let Some(header) = trust.check(file).await? else { return Ok(None) };
                let source = Source::read(offline_hsm, (file, false), backup.region_id()).await?;
                Ok::<_, RestoreError>(Some((header, source)))
            };
            match source.await {
                Ok(Some((header, source))) => {
                    if end.is_newest {
                        trust = Trust::of(source.state(), &header);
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
        let newest = newest.map(|(_, source)| source.state().clone());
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
        // What the operator has named decides by itself.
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

    fn leave(&mut self, end: &StoredEnd, why: String) {
        self.unmerged.push(Unmerged { name: end.name.clone(), is_newest: end.is_newest, why });
    }
}

/// Returns the keys that `state` has deleted, although it does not succeed a rival that has them.
fn contested(state: &State, rivals: &[State]) -> BTreeSet<KeyId> {
    let unordered = rivals.iter().filter(|rival| !state.succeeds(rival));
    unordered.flat_map(|rival| state.deleted_of(rival)).collect()
}
