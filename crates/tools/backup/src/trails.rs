//! Copies the new audit records of every member.
//!
//! Only committed records are copied. They are on the node's disk, so a power cut cannot give their
//! sequence numbers to other records, and a head covers each of them.
//!
//! A run copies with this file, and joins pieces with `joining.rs`. Between runs, `follow.rs` stores pieces, and
//! `serve.rs` answers the Region with `search.rs`. `objects.rs` has the names.

pub(crate) mod follow;
pub mod joining;
pub mod objects;
pub mod search;
pub(crate) mod serve;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::{ChainHash, ChainHead, CommittedHeads, Filter, Verification};
use keyward_backup_file::AuditPosition;
use keyward_client::Client;
use keyward_commands::audit::remote::{NodeRecords, RegionHeads, about_node};
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::Failure;

use self::joining::Joined;
use self::objects::{Folders, Listing, Writer};
use crate::layout;
use crate::layout::{TrailName, newest_trail};
use crate::manifest::Manifest;
use crate::run::Report;
use crate::store::{Object, Store};

/// A node commits a head at least once a second.
const COMMIT_POLL: Duration = Duration::from_millis(200);
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// The most trails in a report to the Region.
const REPORTED_MAX: usize = 1000;
/// How many times a copy resumes after files that another job has stored first.
const CONTINUATIONS: u32 = 3;

fn newest(heads: &CommittedHeads) -> u64 {
    heads.heads.iter().map(|head| head.sequence).max().unwrap_or(0)
}

/// Returns the heads, once they cover the records that preceded the snapshot.
pub async fn heads_after(
    client: &Client,
    ends: &[AuditPosition],
    timeout: Duration,
    report: &mut Report,
) -> Result<RegionHeads, Failure> {
    let deadline = RealEnv.boot_now() + timeout;
    loop {
        let heads = RegionHeads::fetch(client).await?;
        let is_behind = |end: &&AuditPosition| {
            let committed = heads.chains.get(&end.node).map_or(0, newest);
            heads.members.contains(&end.node)
                && end.next_sequence.is_some_and(|next| committed + 1 < next)
        };
        let behind: Vec<_> = ends.iter().filter(is_behind).map(|end| end.node).collect();
        if behind.is_empty() || RealEnv.boot_now() >= deadline {
            let problem = |node| format!("node {node} has not committed its newest audit records");
            report.problems.extend(behind.into_iter().map(problem));
            return Ok(heads);
        }
        RealEnv.sleep(COMMIT_POLL).await;
    }
}

/// Joins the pieces of all trails into files.
async fn join_all(store: &Store, heads: &RegionHeads, report: &mut Report) -> Result<(), Failure> {
    for (trail, objects) in &objects::list(store, Folders::OF_STORE).await? {
        // A member gives the earlier records itself.
        let is_member = heads.members.contains(&trail.node);
        if is_member && objects.files.is_empty() && objects.end().is_none() {
            continue;
        }
        let put = async |file: objects::Finished| {
            joining::put_file(store, *trail, &file).await?;
            report.audit_records += file.records;
            Ok(())
        };
        // The copy from a member makes up for a failure, and the pieces stay.
        let flaw = match joining::join(store, (*trail, objects), put).await {
            Ok(Joined::All | Joined::Outdated) => None,
            Ok(Joined::Some(flaw)) => Some(flaw),
            Err(failure) => Some(failure.to_string()),
        };
        report.warnings.extend(flaw.filter(|_| !is_member));
    }
    Ok(())
}

/// Notes what the store has of a former member.
fn note_former(
    listing: &Listing,
    (node, committed): (NodeId, &CommittedHeads),
    manifest: &mut Manifest,
    report: &mut Report,
) {
    let Some((name, objects)) = objects::newest(listing).remove(&node) else { return };
    let (record, end) = (manifest.trails.entry(name.to_string()).or_default(), objects.last_file());
    let (known, end) =
        (newest(&record.heads), end.map_or(0, |it| it.last).max(newest(&record.heads)));
    if record.heads.first == 0 {
        record.heads.first = objects.files.keys().next().copied().unwrap_or_default();
    }
    record
        .heads
        .heads
        .extend(committed.heads.iter().filter(|it| (known + 1..=end).contains(&it.sequence)));
    if record.committed < newest(committed) && end < newest(committed) {
        report.warnings.push(format!(
            "node {node} has left the Region before its audit records {} to {} were copied: keep its audit directory",
            end + 1,
            newest(committed)
        ));
    }
    record.committed = record.committed.max(newest(committed));
}

/// Copies what it can, notes it in the manifest, and tells the Region.
pub async fn copy_all(
    (client, store): (&Client, &Store),
    (heads, signed): (&RegionHeads, Option<&str>),
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<(), Failure> {
    join_all(store, heads, report).await?;
    let trails = layout::trails(store, Some(manifest)).await?;
    let (members, former): (Vec<_>, Vec<_>) =
        heads.chains.iter().partition(|it| heads.members.contains(it.0));
    for (&node, committed) in members {
        let name = newest_trail(&trails, node).unwrap_or(TrailName { node, part: 1 });
        let mut copy = NodeCopy { client, store, name, committed, signed, manifest, report };
        if let Err(failure) = copy.run_beside_others(trails.get(&name).cloned()).await {
            report.problems.push(about_node(node, &failure.to_string()));
        }
    }
    let mut listing = objects::list(store, Folders::OF_STORE).await?;
    let tidied = joining::tidy(store, &mut listing).await;
    for (&node, committed) in former {
        note_former(&listing, (node, committed), manifest, report);
    }
    manifest.write(store).await?;
    let ends = objects::newest(&listing)
        .into_iter()
        .rev()
        .filter_map(|(node, (_, it))| Some((node, it.end()?.0)));
    follow::report(client, ends.take(REPORTED_MAX)).await;
    tidied
}

struct NodeCopy<'a> {
    client: &'a Client,
    store: &'a Store,
    name: TrailName,
    committed: &'a CommittedHeads,
    signed: Option<&'a str>,
    manifest: &'a mut Manifest,
    report: &'a mut Report,
}

impl NodeCopy<'_> {
    async fn run_beside_others(
        &mut self,
        mut files: Option<BTreeMap<u64, Object>>,
    ) -> Result<(), Failure> {
        let last =
            |files: &Option<BTreeMap<u64, Object>>| files.as_ref()?.keys().next_back().copied();
        for _ in 0..CONTINUATIONS {
            let Err(failure) = self.run(files.as_ref()).await else { return Ok(()) };
            let now = layout::trails(self.store, None)
                .await
                .ok()
                .and_then(|mut all| all.remove(&self.name));
            if last(&now) <= last(&files) {
                return Err(failure);
            }
            files = now;
        }
        self.run(files.as_ref()).await
    }

    async fn run(&mut self, files: Option<&BTreeMap<u64, Object>>) -> Result<(), Failure> {
        let (stored, node, end) = (self.name, self.name.node, newest(self.committed));
        let last = match self.position(files).await {
            Ok(last) => last,
            Err(failure) => {
                if let Some(record) = self.manifest.trails.get_mut(&self.name.to_string()) {
                    record.committed = record.committed.max(end);
                }
                return Err(failure);
            }
        };
        let oldest = files.filter(|_| self.name == stored).and_then(|files| files.keys().next());
        let record = self.manifest.trails.entry(self.name.to_string()).or_default();
        if record.heads.first == 0 {
            record.heads.first = oldest.copied().unwrap_or(last.sequence + 1);
        }
        record.committed = record.committed.max(end);
        let last = self.copy(last, end).await?;
        if last < end {
            let missing = format!("node {node} lacks its audit records {} to {end}", last + 1);
            self.report.problems.push(missing);
        }
        let record = self.manifest.trails.entry(self.name.to_string()).or_default();
        // The Region thins its heads, and a restore takes it back to earlier ones.
        let later = record.heads.heads.iter().filter(|head| head.sequence > end);
        record.heads.heads = self.committed.heads.iter().chain(later).copied().collect();
        record.signed = self.signed.map(str::to_owned).or(record.signed.take());
        Ok(())
    }

    /// Returns the record after which the copy continues. Begins a further trail if the node's
    /// records do not continue the stored ones.
    async fn position(
        &mut self,
        files: Option<&BTreeMap<u64, Object>>,
    ) -> Result<ChainHead, Failure> {
        let Some(file) = files.and_then(|files| files.values().next_back()) else {
            return self.before_oldest().await;
        };
        let (content, flaw) = match objects::read(self.store, &file.name).await {
            Err(failure) if crate::store::is_archived(&failure) => (None, "archived"),
            read => (read?, "damaged"),
        };
        let (node, url) = (self.name.node, self.store.url(&file.name));
        let why = match content.and_then(|it| it.last()) {
            None => format!("{url} is {flaw}"),
            Some(last) => match self.record(last.sequence).await? {
                Some(own) if ChainHash::stated_in(own.json.as_bytes()) == last.hash => {
                    return Ok(last);
                }
                Some(_) => format!("record {} of node {node} differs from {url}", last.sequence),
                None => match self.before_oldest().await? {
                    start if start == last => return Ok(last),
                    start if start.sequence > last.sequence => format!(
                        "node {node} has removed its audit records {} to {} before they were copied",
                        last.sequence + 1,
                        start.sequence
                    ),
                    _ => format!("node {node} lacks record {} of {url}", last.sequence),
                },
            },
        };
        let start = self.before_oldest().await?;
        self.name.part = self.name.part.saturating_add(1);
        let folder = self.store.url(&self.name.folder());
        self.report.problems.push(format!("{why}: the copy begins again in {folder}"));
        Ok(start)
    }

    /// Returns the head before the node's oldest record.
    async fn before_oldest(&self) -> Result<ChainHead, Failure> {
        if self.record(1).await?.is_some() {
            return Ok(ChainHead::default());
        }
        // Only the header of the oldest segment has that hash.
        let request = v1::VerifyAuditTrailRequest { node_id: self.name.node, previous: None };
        let call = self.client.call(request);
        let found: Verification =
            serde_json::from_str(&call.await?.json).map_err(Failure::from_error)?;
        Ok(found.start.unwrap_or_default())
    }

    /// Returns a record, if the node has it. Fails only if the node does not respond.
    async fn record(&self, sequence: u64) -> Result<Option<v1::AuditRecord>, Failure> {
        let sequences = v1::SequenceRange { start: sequence, end: sequence.saturating_add(1) };
        let request = v1::QueryAuditTrailRequest {
            node_id: self.name.node,
            sequences: Some(sequences),
            limit: Some(1),
            ..v1::QueryAuditTrailRequest::default()
        };
        let call = self.client.call(request);
        Ok(call.await.map_err(|error| Failure::new(&error.message))?.records.pop())
    }

    /// Copies the records after `last`, up to `end`, and returns the last one. A record that breaks
    /// the chain is reported, and copied as it is: it is evidence, and later records count too.
    async fn copy(&mut self, last: ChainHead, end: u64) -> Result<u64, Failure> {
        let node = self.name.node;
        if last.sequence >= end {
            return Ok(last.sequence);
        }
        let sequences = Some(last.sequence + 1..end + 1);
        let mut records = NodeRecords::new(node, Filter { sequences, ..Filter::default() });
        let heads = self.committed.heads.iter().map(|head| (head.sequence, head.hash));
        let heads = Arc::new(BTreeMap::from_iter(heads));
        let (mut writer, mut broken) = (Writer::after(node, last), None);
        loop {
            records.fill(self.client).await;
            let (page, heads) = (std::mem::take(&mut records.page), Arc::clone(&heads));
            let is_last = page.is_empty();
            let add = move |writer: &mut Writer| {
                let mut broken = None;
                for v1::AuditRecord { sequence, json } in page {
                    let continues = Writer::continues(writer.last, sequence, json.as_bytes());
                    writer.push(sequence, &json)?;
                    let fits = heads.get(&sequence).is_none_or(|head| *head == writer.last.hash);
                    broken = broken.or((!continues || !fits).then_some(sequence));
                }
                if is_last { writer.close().map(|()| broken) } else { Ok(broken) }
            };
            broken = broken.or(writer.with(add).await?);
            for file in writer.take() {
                joining::put_file(self.store, self.name, &file).await?;
                self.report.audit_records += file.records;
            }
            if is_last {
                break;
            }
        }
        let last = writer.last;
        self.report.problems.extend(broken.map(|sequence| broken_at(node, sequence)));
        match records.problems.pop_first() {
            Some(problem) if last.sequence < end => return Err(Failure::new(problem)),
            problem => self.report.problems.extend(problem),
        }
        Ok(last.sequence)
    }
}

fn broken_at(node: NodeId, sequence: u64) -> String {
    format!(
        "the audit chain of node {node} is broken at record {sequence}: run `keyward audit verify`"
    )
}
