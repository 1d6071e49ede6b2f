//! Reads all that a store has for a restore besides its base: the ends of its histories, and the last
//! audit records.

use std::collections::BTreeMap;
use std::path::Path;

use keyward_node::{StoreContents, StoredEnd};
use keyward_object_store::{Store, file_failure};
use keyward_snapshot::Header;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

use super::chain::{Chain, Choice, Gaps};
use super::contents::{Contents, fetch_trail};
use super::layout::{StoredSnapshot, Trails};
use super::lineage::{End, Lineage};

/// How far a store's clock may be behind that of the node which took the snapshot.
const STORE_CLOCK_BEHIND_MS: i64 = 3_600_000;

pub fn download_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::TempDir::with_prefix("keyward-restore-")
        .map_err(file_failure("create a directory in", &std::env::temp_dir()))
}

/// `base` describes the state that is restored. `fetched` is a snapshot that the restore has already,
/// with all its parts.
pub async fn read(
    store: &Store,
    (base, fetched): (&Header, Option<&StoredSnapshot>),
    downloads: &Path,
) -> Result<StoreContents, Failure> {
    let (Contents { manifest, snapshots, trails }, url) =
        (Contents::read(store).await?, store.url(""));
    let newest = snapshots.iter().rfind(|snapshot| snapshot.is_of(&base.region_id));
    let is_foreign = match &manifest {
        Some(manifest) => manifest.region_id != base.region_id,
        None => newest.is_none() && !snapshots.is_empty(),
    };
    if is_foreign {
        return Err(Failure::new(format!("{url} has the backups of another Region"))
            .next("pass --store what this Region's `keyward backup run` had as --to"));
    }
    let (mut known, kept) = manifest.map(|it| (it.lineage, it.kept)).unwrap_or_default();
    let Lineage { ends, unplaced, orphans } =
        Lineage::read(store, &base.region_id, &mut known).await?;
    let newest_ms = newest.map(|it| it.taken_ms);
    let is_newest = |snapshot: &StoredSnapshot| Some(snapshot.taken_ms) == newest_ms;
    let mut found = StoreContents { url, newest_ms, ..StoreContents::default() };
    for end in ends.iter().filter(|end| fetched.is_none_or(|it| it.name() != end.snapshot.name())) {
        let is_newest = is_newest(&end.snapshot);
        if is_needed(end, base, is_newest) {
            found.ends.push(download(store, end, is_newest, downloads).await);
        }
    }
    let unreadable = |name: &str, is_newest, why: String| StoredEnd {
        name: name.to_owned(),
        positions: Vec::new(),
        is_newest,
        file: None,
        flaw: Some(why),
    };
    for (snapshot, why) in unplaced {
        if is_newest(&snapshot) || kept.contains(&snapshot.object.name) {
            found.ends.push(unreadable(snapshot.name(), is_newest(&snapshot), why.to_string()));
        } else {
            found.unread_snapshots.push(why.to_string());
        }
    }
    // Earlier ones are left from a snapshot that a person has deleted.
    for part in orphans.into_iter().filter(|part| Some(part.taken_ms) > newest_ms) {
        let end = unreadable(&part.name, true, "its snapshot is missing".to_owned());
        found.ends.push(StoredEnd { positions: vec![part.end], ..end });
    }
    read_trails(store, trails, base, downloads, &mut found).await;
    Ok(found)
}

/// Returns whether an end may have something that the base lacks.
fn is_needed(end: &End, base: &Header, is_newest: bool) -> bool {
    if !end.positions.is_empty() {
        return base.position().is_none_or(|at| !end.positions.contains(&at));
    }
    // Before Region version 11, nothing says whether an earlier history was merged. Here times decide.
    if end.history != base.history && !is_newest {
        errln!(
            "warning: {} ends an earlier history from before Region version 11. Unless it was restored \
             or merged, it may have further keys and revocations: fetch it, and pass it as --merge",
            end.snapshot.name()
        );
        return false;
    }
    end.snapshot.taken_ms > base.taken_ms
}

async fn download(store: &Store, end: &End, is_newest: bool, downloads: &Path) -> StoredEnd {
    let (name, positions) = (end.snapshot.name().to_owned(), end.positions.clone());
    let path = downloads.join(&name);
    let written = async {
        let chain = Chain::find(store, Choice { name: Some(&name), at: None }, &path).await?;
        chain.write(&path, Gaps::Stop).await
    };
    let (file, flaw) = match written.await {
        Ok(joined) => (Some(path), joined.gap),
        Err(failure) => (None, Some(failure.message().to_owned())),
    };
    StoredEnd { name, positions, is_newest, file, flaw }
}

/// Finds the trails. From S3, downloads the end of each.
async fn read_trails(
    store: &Store,
    trails: Trails,
    base: &Header,
    downloads: &Path,
    found: &mut StoreContents,
) {
    let since_ms = base.taken_ms.saturating_sub(STORE_CLOCK_BEHIND_MS);
    for (name, mut files) in trails {
        let Some(last) = files.keys().next_back().copied() else { continue };
        if let Some(directory) = store.local_path(&name.folder()) {
            found.trails.push(directory);
            continue;
        }
        let recent = files.iter().find(|(_, file)| file.modified.0 >= since_ms).map(|(at, _)| *at);
        let (directory, mut is_read) = (downloads.join(name.to_string()), false);
        for file in files.split_off(&recent.unwrap_or(last)) {
            match fetch_trail(store, &BTreeMap::from([file]), &directory).await {
                Ok(()) => is_read = true,
                Err(why) => found.unread_records.push((why.message().to_owned(), recent.is_some())),
            }
        }
        found.trails.extend(is_read.then_some(directory));
    }
}
