//! Finds the audit trails of a restore, and in each the record from which on it can show a lost change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::{ChainHash, ChainHead, Filter, RealFiles, node_of};
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_model::NodeId;
use keyward_state::{State, TrailEnd};

use super::sources::{Origin, Sources};

/// How long after a change its node can record it: the longest time that a call may take.
pub const CALL_MS_MAX: i64 = 60_000;

/// One chain of a node's records in a store.
pub struct StoredTrail {
    /// The node.
    pub node: NodeId,
    /// The directory that holds the trail's files, or to which they are downloaded.
    pub directory: PathBuf,
    /// The last record that the store says it has.
    pub copied: Option<TrailEnd>,
    /// The head that the Region signed when the job last copied this chain.
    pub signed: Option<ChainHead>,
    /// Downloads the files from the one with this record on, and at least the last. Returns those that it
    /// cannot read.
    pub fetch: Box<dyn Fn(u64) -> LocalBoxFuture<'static, Vec<UnreadFile>>>,
}

/// A file of a [`StoredTrail`] that cannot be read.
pub struct UnreadFile {
    /// The cause.
    pub why: String,
    /// Its last record, if the store knows that.
    pub last: Option<u64>,
}

/// A trail that is on this machine.
pub struct Trail {
    pub directory: PathBuf,
    pub node: Option<NodeId>,
    /// The records up to this one are of changes that the restore has, or that an earlier one has reported.
    pub known: u64,
    /// The time up to which the restore has all changes. Used only for records whose place in the
    /// journal is missing or inconclusive.
    pub known_until_ms: i64,
    /// Whether its node had left before the backup, and no source has it either.
    pub is_earlier: bool,
    /// What its node has committed, according to the backup and the sources.
    pub heads: Vec<ChainHead>,
    /// Why records are missing, and whether each cause may hide a loss.
    pub unread: Vec<(String, bool)>,
}

/// The states that are available to a restore: the backup and the further sources.
pub struct Known<'a> {
    pub backup: &'a State,
    /// When the backup's snapshot was taken.
    pub backup_ms: i64,
    pub sources: &'a Sources,
}

impl Known<'_> {
    /// Returns the states that lack none of their changes.
    pub fn whole(&self) -> impl Iterator<Item = &State> {
        let sources = self.sources.with_origins().filter(|it| !matches!(it.1, Origin::Incomplete));
        sources.map(|it| it.0).chain([self.backup])
    }

    /// Returns the trails in the data directories, and the copies in each store.
    pub async fn trails(&self, stores: &[Vec<StoredTrail>]) -> Vec<Trail> {
        let mut trails = Vec::new();
        for (state, origin) in self.sources.with_origins() {
            let Origin::Directory(data) = origin else { continue };
            let directory = data.join("audit");
            if directory.is_dir() {
                let node = node_of(&RealFiles, &directory).ok().flatten();
                let mut trail = self.trail(directory, node, &[state]);
                trail.known_until_ms += CALL_MS_MAX;
                for end in self.ends(node) {
                    if has_record(&trail.directory, end).await {
                        trail.known = end.sequence;
                        break;
                    }
                }
                trails.push(trail);
            }
        }
        for all in stores {
            for (at, stored) in all.iter().enumerate() {
                let has_node =
                    |others: &[StoredTrail]| others.iter().any(|it| it.node == stored.node);
                trails.push(
                    self.download(stored, has_node(&all[..at]), has_node(&all[at + 1..])).await,
                );
            }
        }
        trails
    }

    /// Downloads as much of a chain as the restore needs. A node has several if its records did not continue the stored ones.
    async fn download(&self, stored: &StoredTrail, has_earlier: bool, has_later: bool) -> Trail {
        let states = Vec::from_iter(self.sources.states().chain([self.backup]));
        let node = stored.node;
        let is_only_chain = !has_earlier && !has_later && !self.is_in_siblings(node);
        let witnesses = if is_only_chain { &states[..] } else { &[] };
        let mut trail = self.trail(stored.directory.clone(), Some(node), witnesses);
        let lacks_node =
            |it: &&State| it.roots_of(node).next().is_none() || self.backup.succeeds(it);
        trail.is_earlier = self.backup.was_removed(node) && states.iter().all(lacks_node);
        let ends = self.ends(Some(node));
        let mut unread = None;
        for end in &ends {
            let files = (stored.fetch)(end.sequence).await;
            if is_only_chain || !files.is_empty() || has_record(&stored.directory, *end).await {
                (trail.known, unread) = (end.sequence, Some(files));
                break;
            }
        }
        let unread = match unread {
            Some(files) => files,
            None => (stored.fetch)(0).await,
        };
        // After a start from old disks, a state has the heads of a chain that the job may not have copied yet.
        if let Some(head @ ChainHead { sequence, hash: ChainHash(hash) }) = stored.signed
            && has_record(&stored.directory, TrailEnd { node, sequence, hash }).await
        {
            trail.heads.retain(|it| it.sequence > sequence);
            trail.heads.insert(0, head);
        }
        if let Some(end) = stored.copied.filter(|it| it.sequence > trail.known && unread.is_empty())
            && !has_record(&stored.directory, end).await
        {
            let why = format!(
                "the trail of node {node} ends before its record {}, or has another in its place",
                end.sequence
            );
            trail.unread.push((why, true));
        }
        let may_hide = |file: &UnreadFile| {
            !self.backup.was_removed(node)
                && !has_later
                && file.last.is_none_or(|last| last > trail.known)
        };
        trail.unread.extend(unread.iter().map(|file| (file.why.clone(), may_hide(file))));
        trail
    }

    /// Returns whether a node is a member of two states of which neither has followed from the other. It
    /// may then have written two chains with the same sequence numbers.
    fn is_in_siblings(&self, node: NodeId) -> bool {
        let states = Vec::from_iter(self.whole().filter(|it| it.roots_of(node).next().is_some()));
        let lacks = |own: &State, other: &State| other.place().is_some_and(|it| own.lacks(&it));
        states.iter().any(|one| states.iter().any(|other| lacks(one, other) && lacks(other, one)))
    }

    /// Returns the records of a node at which a restore can stop, the last first.
    fn ends(&self, node: Option<NodeId>) -> Vec<TrailEnd> {
        let all =
            self.whole().flat_map(|state| node.into_iter().flat_map(|it| state.trail_ends(it)));
        let mut all = Vec::from_iter(all);
        all.sort_unstable_by_key(|end| std::cmp::Reverse((end.sequence, end.hash)));
        all.dedup();
        all
    }

    fn trail(&self, directory: PathBuf, node: Option<NodeId>, witnesses: &[&State]) -> Trail {
        let chains = witnesses.iter().filter_map(|state| state.audit_chains().get(&node?));
        let heads = chains.flat_map(|chain| &chain.heads);
        let heads = heads.map(|it| ChainHead { sequence: it.sequence, hash: ChainHash(it.hash) });
        Trail {
            directory,
            node,
            known: 0,
            known_until_ms: self.until_ms(node),
            is_earlier: false,
            heads: heads.collect(),
            unread: Vec::new(),
        }
    }

    /// Returns the time up to which the backup and the sources have a node's changes. Only sources
    /// that know the node count, since a state says nothing about the nodes of another history.
    fn until_ms(&self, node: Option<NodeId>) -> i64 {
        let has_left =
            |state: &State, node| state.was_removed(node) && !state.lost.contains_key(&node);
        let with_node = self.sources.with_origins().filter(|(state, _)| {
            node.is_some_and(|it| state.roots_of(it).next().is_some() || has_left(state, it))
        });
        let times = with_node.map(|(state, origin)| match origin {
            Origin::Snapshot { taken_ms } => *taken_ms,
            Origin::Incomplete => self.backup_ms,
            Origin::Directory(_) => state.date().0 - state.clock_offset_ms,
        });
        times.fold(self.backup_ms, i64::max)
    }
}

async fn has_record(directory: &Path, end: TrailEnd) -> bool {
    let directory = directory.to_owned();
    let find = move || {
        let sequences = Some(end.sequence..end.sequence.saturating_add(1));
        let filter = Filter { sequences, ..Filter::default() };
        let entries = keyward_audit::read(Arc::new(RealFiles), &directory, filter);
        let mut entries = entries.into_iter().flatten().flatten();
        entries.any(|it| ChainHash::stated_in(it.line.as_bytes()) == ChainHash(end.hash))
    };
    RealEnv.blocking(find).await
}
