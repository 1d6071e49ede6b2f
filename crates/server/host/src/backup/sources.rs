//! Finds all that stores have for a restore besides its base: the ends of their histories, and the last
//! audit records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use keyward_backup::catalog::{Snapshot, StoreCatalog, Trust};
use keyward_backup::layout::TrailName;
use keyward_backup::signed_heads::Witnesses;
use keyward_backup::store::Store;
use keyward_backup::{earlier, parts};
use keyward_model::Timestamp;
use keyward_snapshot::Header;
use keyward_state::{Place, Precedence, TrailEnd, sort_by_precedence};
use keyward_terminal::Failure;

use super::chain::{Chain, Choice, Gaps};
use super::contents::{Contents, fetch_trail};
use crate::snapshot::{FetchedEnd, StoreContents, StoredEnd, StoredTrail, UnreadFile};

/// A store that a restore reads.
pub struct StoreSource {
    pub store: Store,
    pub contents: Contents,
}

impl StoreSource {
    pub async fn read(store: Store) -> Result<Rc<Self>, Failure> {
        Ok(Rc::new(Self { contents: Contents::read(&store, Trust::Headers).await?, store }))
    }

    pub fn with_catalog(&self) -> (&Store, &StoreCatalog) {
        (&self.store, &self.contents.catalog)
    }

    pub fn newest(&self) -> Option<&Snapshot> {
        self.contents.catalog.snapshots().last()
    }

    /// Fails unless the store is that of the Region, or is empty.
    pub fn check_region(&self, region_id: &str) -> Result<(), Failure> {
        let snapshots = self.contents.catalog.snapshots();
        let is_own = match &self.contents.manifest {
            Some(manifest) => manifest.region_id == region_id,
            None => snapshots.is_empty() || snapshots.iter().any(|it| it.object.is_of(region_id)),
        };
        is_own.ok_or_else(|| {
            let store = self.store.url("");
            Failure::new(format!(
                "{store} has the backups of another Region than the other sources"
            ))
            .next("pass only the stores, snapshots and data directories of one Region")
        })
    }

    /// Returns whether a snapshot may be the last one of a history: it is the newest, or the
    /// manifest lists it as kept. If its history is unknown, a restore must then report it as a
    /// loss.
    pub fn may_be_an_end(&self, snapshot: &Snapshot) -> bool {
        let kept = self.contents.manifest.as_ref().map(|manifest| &manifest.kept);
        kept.is_some_and(|kept| kept.contains(&snapshot.object.object.name))
            || self.newest().is_some_and(|newest| std::ptr::eq(newest, snapshot))
    }

    /// Describes a snapshot with its parts up to `at`, which can then be downloaded to `path`.
    fn offer(
        self: &Rc<Self>,
        (name, places): (String, Vec<Place>),
        at: Option<Timestamp>,
        path: PathBuf,
    ) -> StoredEnd {
        let (source, own) = (Rc::clone(self), name.clone());
        let fetch = move || -> keyward_env::LocalBoxFuture<'static, _> {
            let (source, path, name) = (Rc::clone(&source), path.clone(), own.clone());
            Box::pin(async move { source.download(Choice { name: Some(&name), at }, path).await })
        };
        StoredEnd { name, places, is_newest: false, fetch: Box::new(fetch) }
    }

    /// Describes a trail. From S3, a restore downloads only its end.
    fn offer_trail(
        self: &Rc<Self>,
        name: TrailName,
        base: &Header,
        downloads: &Path,
    ) -> StoredTrail {
        let local = self.store.local_path(&name.folder());
        let target = local.is_none().then(|| downloads.join(name.to_string()));
        let (source, directory) = (Rc::clone(self), local.or(target.clone()).unwrap_or_default());
        let fetch = move |from| -> keyward_env::LocalBoxFuture<'static, _> {
            let (source, target) = (Rc::clone(&source), target.clone());
            Box::pin(async move {
                match target {
                    Some(target) => source.download_trail(name, from, &target).await,
                    None => Vec::new(),
                }
            })
        };
        let copied = self.last_copied(name);
        let record =
            self.contents.manifest.as_ref().and_then(|it| it.trails.get(&name.to_string()));
        let signed = record.and_then(|it| Witnesses(Some(base)).heads(name.node, it, false).pop());
        StoredTrail { node: name.node, directory, copied, signed, fetch: Box::new(fetch) }
    }

    /// Returns the last record that a trail has according to the manifest, unless retention has removed it.
    fn last_copied(&self, name: TrailName) -> Option<TrailEnd> {
        let heads = &self.contents.manifest.as_ref()?.trails.get(&name.to_string())?.heads;
        let kept = heads.heads.iter().filter(|head| head.sequence >= heads.first);
        let last = kept.max_by_key(|head| head.sequence)?;
        Some(TrailEnd { node: name.node, sequence: last.sequence, hash: last.hash.0 })
    }

    /// Returns the trails that have files, or must have some.
    fn trail_names(&self) -> BTreeSet<TrailName> {
        let stored = self.contents.trails.iter().filter(|(_, files)| !files.is_empty());
        let recorded = self.contents.manifest.iter().flat_map(|it| it.trails.keys());
        let recorded = recorded.filter_map(|name| TrailName::parse(name));
        let recorded = recorded.filter(|name| self.last_copied(*name).is_some());
        stored.map(|(name, _)| *name).chain(recorded).collect()
    }

    async fn download_trail(&self, name: TrailName, from: u64, target: &Path) -> Vec<UnreadFile> {
        let Some(files) = self.contents.trails.get(&name) else { return Vec::new() };
        let copied = self.last_copied(name).map(|end| end.sequence);
        let start = files.range(..=from).next_back().map_or(0, |(first, _)| *first);
        let (mut needed, mut unread) = (files.range(start..).peekable(), Vec::new());
        while let Some((first, object)) = needed.next() {
            let file = BTreeMap::from([(*first, object.clone())]);
            if let Err(failure) = fetch_trail(&self.store, &file, target).await {
                let last =
                    needed.peek().map(|(next, _)| *next - 1).or(copied.filter(|it| it >= first));
                unread.push(UnreadFile { why: failure.message().to_owned(), last });
            }
        }
        unread
    }

    async fn download(&self, choice: Choice<'_>, path: PathBuf) -> FetchedEnd {
        let written = async {
            Chain::find(self.with_catalog(), choice, &path).await?.write(&path, Gaps::Stop).await
        };
        match written.await {
            Ok(joined) => FetchedEnd { file: Some(path), flaw: joined.gap },
            Err(failure) => FetchedEnd { file: None, flaw: Some(failure.message().to_owned()) },
        }
    }
}

/// Sorts stores by their last states, the newest first.
pub fn sort(stores: &mut [Rc<StoreSource>]) {
    let history = |source: &StoreSource| Some(source.newest()?.standing?.history);
    let number = |source: &StoreSource| {
        let parts =
            source.contents.catalog.last_parts().filter(|it| Some(it.history) == history(source));
        parts.map(|part| part.end.number).chain(source.newest().map(Snapshot::number)).max()
    };
    sort_by_precedence(stores, |source| {
        let (newest, number) = (source.newest(), number(source).unwrap_or(0));
        let own = newest.and_then(|it| it.standing?.precedence());
        (own.map(|it| Precedence { number, ..it }), newest.map_or(i64::MIN, |it| it.taken_ms))
    });
    stores.reverse();
    let newest = stores.first().and_then(|source| history(source));
    stores.sort_by_key(|it| std::cmp::Reverse((history(it) == newest).then(|| number(it))));
}

/// Returns the store that has the last state from that time or earlier. `stores` are sorted, and not empty.
pub async fn closest(stores: &[Rc<StoreSource>], at: Timestamp) -> Result<&StoreSource, Failure> {
    let mut best = (None, &*stores[0]);
    for source in stores.iter().filter(|_| stores.len() > 1) {
        let Some(snapshot) = source.contents.catalog.order.at(at.0) else { continue };
        let mut last_ms = snapshot.taken_ms;
        if let Some(standing) = snapshot.standing {
            parts::scan(&source.store, Some(&standing.history), |part| {
                if part.taken_ms <= at.0 {
                    last_ms = last_ms.max(part.taken_ms);
                }
            })
            .await?;
        }
        if Some(last_ms) > best.0 {
            best = (Some(last_ms), source);
        }
    }
    Ok(best.1)
}

/// Describes how the base was chosen, if the lineage does not order the two newest histories. `stores` are sorted.
pub fn tie(stores: &[Rc<StoreSource>]) -> Option<String> {
    let mut ends = stores.iter().flat_map(|it| it.contents.catalog.order.ends());
    let newest = ends.next()?;
    let history = |end: &Snapshot| end.standing.map(|it| it.history);
    let rank = newest.rank()?;
    let rival = ends.find(|it| it.rank() == Some(rank) && history(it) != history(newest))?;
    Some(format!(
        "{} and {} end two histories that have never learned of each other. Keys and revocations come \
         from both, but principals and settings only from the first, which has more changes. \
         --snapshot-name chooses another.",
        newest.object.name(),
        rival.object.name()
    ))
}

fn unreadable(name: &str, places: Vec<Place>, is_newest: bool, why: &str) -> StoredEnd {
    let why = why.to_owned();
    let fetch = move || -> keyward_env::LocalBoxFuture<'static, _> {
        Box::pin(std::future::ready(FetchedEnd { file: None, flaw: Some(why.clone()) }))
    };
    StoredEnd { name: name.to_owned(), places, is_newest, fetch: Box::new(fetch) }
}

/// `stores` are sorted. `base` describes the state that is restored. `fetched` is a snapshot that the restore
/// has already, with all its parts.
pub async fn read(
    stores: &[Rc<StoreSource>],
    (base, fetched): (&Header, Option<&Snapshot>),
    downloads: &Path,
) -> Result<StoreContents, Failure> {
    let urls: Vec<_> = stores.iter().map(|source| source.store.url("")).collect();
    let mut found =
        StoreContents { url: urls.join(" and "), count: urls.len(), ..StoreContents::default() };
    for (number, source) in stores.iter().enumerate() {
        source.check_region(&base.region_id)?;
        let (store, catalog) = source.with_catalog();
        let downloads = downloads.join(number.to_string());
        std::fs::create_dir(&downloads).map_err(Failure::from_error)?;
        for (at, end) in catalog.ends(store, &base.region_id).await.into_iter().enumerate() {
            let (name, places) = (end.snapshot.object.name().to_owned(), end.places());
            let is_newest = (number, at) == (0, 0);
            found.newest_ms = found.newest_ms.or(Some(end.snapshot.taken_ms));
            let is_known = |it: &StoredEnd| !places.is_empty() && it.places == places;
            if fetched.is_some_and(|it| std::ptr::eq(it, end.snapshot))
                || found.ends.iter().any(is_known)
            {
                continue;
            }
            if let Some(why) = catalog.unreadable.get(&name) {
                match source.may_be_an_end(end.snapshot) {
                    true => found.ends.push(unreadable(&name, places, is_newest, why)),
                    false => found.unread_snapshots.push(why.clone()),
                }
                continue;
            }
            if places.is_empty() {
                let is_needed = earlier::is_needed(end.snapshot, base, at == 0);
                if !is_needed.map_err(|warning| found.guesses.push(warning)).unwrap_or(false) {
                    continue;
                }
            }
            let path = downloads.join(&name);
            found.ends.push(StoredEnd { is_newest, ..source.offer((name, places), None, path) });
        }
        for snapshot in catalog.snapshots().iter().rev() {
            let (name, at) =
                (snapshot.object.name().to_owned(), Some(Timestamp(snapshot.taken_ms)));
            let places = Vec::from_iter(snapshot.standing.and_then(|it| it.place()));
            let path = downloads.join(format!("only-{name}"));
            found.snapshots.push(source.offer((name, places), at, path));
        }
        if let Some(part) = catalog.later_orphan(store).await {
            let place = Place { history: part.history, position: part.end, stretch: None };
            found.ends.push(unreadable(&part.name, vec![place], true, "its snapshot is missing"));
        }
        let trails = source.trail_names().into_iter();
        found.trails.push(trails.map(|name| source.offer_trail(name, base, &downloads)).collect());
    }
    Ok(found)
}
