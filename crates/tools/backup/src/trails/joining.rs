//! Joins the pieces of a trail into files, and keeps the labels in order. No object is replaced for that.

use keyward_audit::{ChainHash, ChainHead, CopyContent, SegmentCopy};
use keyward_terminal::Failure;

use super::objects::{self, Finished, Folders, Listing, Span, TrailObjects, Writer};
use crate::layout::TrailName;
use crate::manifest::add_once;
use crate::store::{Store, is_archived};

/// How many files of earlier releases get their labels in one run, the newest first.
const LABELS_MAX: usize = 500;

/// Stores a file, and then its label. Fails if the file exists.
pub async fn put_file(store: &Store, trail: TrailName, file: &Finished) -> Result<(), Failure> {
    store
        .put(&format!("{}/{}", trail.folder(), SegmentCopy::name(file.first)), &file.bytes)
        .await?;
    let label = file.span.map(|it| it.label(Folders::OF_STORE, trail, file.bytes.len() as u64));
    if let Some(label) = label { add_once(store, &label, b"").await } else { Ok(()) }
}

/// Adds the new records of a piece, if they continue the chain. Returns whether they do.
fn append(writer: &mut Writer, piece: &CopyContent) -> Result<bool, Failure> {
    let new = writer.last.sequence.saturating_add(1)..u64::MAX;
    let end = piece.records(new.clone()).try_fold(writer.last, |last, (sequence, line)| {
        Writer::continues(last, sequence, line)
            .then(|| ChainHead { sequence, hash: ChainHash::stated_in(line) })
    });
    if !piece.is_intact || end.is_none() {
        return Ok(false);
    }
    piece
        .records(new)
        .try_for_each(|(sequence, line)| writer.push(sequence, &String::from_utf8_lossy(line)))?;
    Ok(true)
}

/// How joining has ended.
pub enum Joined {
    /// No piece is left.
    All,
    /// The later pieces do not continue the chain, for this reason.
    Some(String),
    /// A run has joined the pieces since the listing.
    Outdated,
}

/// Passes `store_file` the files that the pieces after the last file give.
pub async fn join(
    store: &Store,
    (trail, objects): (TrailName, &TrailObjects),
    mut store_file: impl AsyncFnMut(Finished) -> Result<(), Failure>,
) -> Result<Joined, Failure> {
    let end = objects.last_file().map_or(0, |it| it.last);
    if objects.pieces.iter().all(|(span, _)| span.last <= end) {
        return Ok(Joined::All);
    }
    let mut writer = None;
    if let Some(file) = objects.files.values().next_back() {
        let Some(last) = objects::read(store, &file.name).await?.and_then(|it| it.last()) else {
            return Ok(Joined::Some(format!("{} is damaged", store.url(&file.name))));
        };
        writer = Some(Writer::after(trail.node, last));
    }
    let mut flaw = None;
    for (span, piece) in &objects.pieces {
        let last = writer.as_ref().map(|it| it.last.sequence);
        if last.is_some_and(|last| span.last <= last) {
            continue;
        }
        if let Some(last) = last.filter(|last| span.first > last + 1) {
            flaw.get_or_insert(format!(
                "{trail} lacks its audit records {} to {}",
                last + 1,
                span.first - 1
            ));
            break;
        }
        let Some(content) = objects::read(store, &piece.name).await? else {
            return Ok(Joined::Outdated);
        };
        let before = ChainHead { sequence: span.first - 1, hash: content.previous };
        let writer = writer.get_or_insert_with(|| Writer::after(trail.node, before));
        // A piece of another job may have the same records.
        let is_added = writer.with(move |it| append(it, &content)).await?;
        flaw = (!is_added).then(|| {
            format!("{} is damaged, or does not continue the chain", store.url(&piece.name))
        });
        for file in writer.take() {
            store_file(file).await?;
        }
    }
    if let Some(mut writer) = writer {
        writer.with(Writer::close).await?;
        for file in writer.take() {
            store_file(file).await?;
        }
    }
    Ok(flaw.map_or(Joined::All, Joined::Some))
}

/// Labels the files that have no label, and deletes the pieces and labels that nothing needs. Updates `listing`.
pub async fn tidy(store: &Store, listing: &mut Listing) -> Result<(), Failure> {
    for (trail, objects) in listing.iter_mut() {
        let unlabelled =
            objects.files.iter().rev().filter(|(first, _)| !objects.spans.contains_key(first));
        for (first, file) in Vec::from_iter(unlabelled.take(LABELS_MAX)) {
            let content = match objects::read(store, &file.name).await {
                // Archives begin with the oldest files. A search reads a file without a label, and names its failure.
                Err(failure) if is_archived(&failure) => break,
                content => content.unwrap_or_default(),
            };
            if let Some(span) =
                content.as_ref().and_then(Span::of).map(|it| Span { first: *first, ..it })
            {
                add_once(store, &span.label(Folders::OF_STORE, *trail, file.bytes), b"").await?;
                objects.spans.insert(*first, span);
            }
        }
    }
    let unneeded = listing.values().flat_map(|objects| {
        let is_in_file = |sequence| {
            objects.spans.range(..=sequence).next_back().is_some_and(|(_, it)| sequence <= it.last)
        };
        let joined = objects
            .pieces
            .iter()
            .filter(move |(it, _)| is_in_file(it.first) && is_in_file(it.last));
        joined.map(|(_, piece)| &piece.name).chain(&objects.stale_labels)
    });
    // A store may forbid deleting an object.
    drop(store.delete_all(unneeded).await);
    Ok(())
}
