//! Commits the head of this node's audit chain through Raft
//! (`docs/decisions/0021-audit-chain.md`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_audit::{ChainHash, ChainHead, Filter, ReadError, Value, event_time};
use keyward_model::{KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{AuditChain, AuditCommit, AuditHead, Command};
use keyward_trail::{Trail, TrailCheckpoint};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Trails;
use crate::errors::internal_error;

/// Time between two commits. The rest of the promised second is for the sync and the commit.
const COMMIT_INTERVAL: Duration = Duration::from_millis(750);
/// Time between two checks for a lease, while the node has none.
const LEASE_INTERVAL: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops tries to commit.
const STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// What this run found at its start, and what it has committed since.
#[derive(Clone, Default)]
pub(crate) struct ChainProgress {
    oldest: u64,
    /// The sequence numbers of committed heads that the files do not match.
    pub(super) unmatched: Vec<u64>,
    pub(super) broken: bool,
    committed: TrailCheckpoint,
    /// The value for [`AuditCommit::adopted_calls`].
    adopted_calls: Option<(Timestamp, Timestamp)>,
}

pub(super) const fn chain_head(head: &AuditHead) -> ChainHead {
    ChainHead { sequence: head.sequence, hash: ChainHash(head.hash) }
}

/// Compares the files with what earlier runs have committed. Blocks on the disk.
fn compare(trail: &Trail, chain: &AuditChain) -> Result<ChainProgress, ReadError> {
    let mut progress = ChainProgress { oldest: trail.oldest()?, ..ChainProgress::default() };
    let Some(last) = chain.heads.last() else { return Ok(progress) };
    // A delayed commit can follow a higher one.
    let highest = chain.heads.iter().max_by_key(|head| head.sequence).unwrap_or(last);
    for head in chain.heads.iter().filter(|head| head.sequence >= chain.first) {
        if (head.pinned || head == last || head == highest) && !trail.has_head(chain_head(head))? {
            progress.unmatched.push(head.sequence);
        }
    }
    progress.broken = progress.oldest > chain.first || !progress.unmatched.is_empty();
    progress.committed.head = chain_head(last);
    Ok(progress)
}

/// Returns the times of the first and the last call of KMS that earlier runs recorded after the record
/// `committed`. Reads one page: any further records count as calls until `now`. Blocks on the disk.
fn calls_after(
    trail: &Trail,
    committed: u64,
    now: Timestamp,
) -> Result<Option<(Timestamp, Timestamp)>, ReadError> {
    let sequences = committed + 1..trail.opened_at();
    if sequences.is_empty() {
        return Ok(None);
    }
    let page =
        trail.query(&Filter { sequences: Some(sequences), ..Filter::default() }, &|| true)?;
    let is_call = |line: &&str| {
        line.contains("\"eventSource\":\"kms.") && line.contains("\"eventType\":\"AwsApiCall\"")
    };
    let time = |line: &str| {
        let time = OffsetDateTime::parse(event_time(line)?, &Rfc3339).ok()?;
        Some(Timestamp(time.unix_timestamp() * 1000 + i64::from(time.millisecond())))
    };
    let lines = page.records.iter().map(|record| record.line.as_str());
    let calls = lines.filter(|line| page.remaining.is_some() || is_call(line));
    let times: Vec<_> =
        calls.filter_map(time).chain(page.remaining.as_ref().map(|_| now)).collect();
    Ok(times.iter().copied().min().zip(times.iter().copied().max()))
}

impl<E: NodeEnv> Trails<E> {
    /// Returns whether the files contradicted the committed heads when this node started.
    #[must_use]
    pub fn is_chain_broken(&self) -> bool {
        self.chain.lock().as_ref().is_some_and(|progress| progress.broken)
    }

    /// Returns the number of records that no committed head covers.
    #[must_use]
    pub fn uncommitted_records(&self) -> u64 {
        let Some(trail) = &self.host.audit.trail else { return 0 };
        let covered = self.chain.lock().as_ref().map(|progress| progress.committed.head.sequence);
        (trail.next_sequence() - 1).saturating_sub(covered.unwrap_or(trail.opened_at() - 1))
    }

    /// Commits new heads until the node stops. This is a task of its own, because a round of
    /// housekeeping can take longer than a second.
    pub(crate) async fn run_audit_commits(self: Arc<Self>) {
        let Some(trail) = self.host.audit.trail.as_ref() else { return };
        let (env, is_starting) = (self.host.env(), &self.host.audit.unreported.is_starting);
        is_starting.store(true, Ordering::Release);
        while !self.host.node.is_stopped() {
            let began = env.boot_now();
            // With a lease, the state has the heads of earlier runs.
            if !self.host.node.admit_now().is_ok_and(|state| state.region.is_some()) {
                env.sleep(LEASE_INTERVAL).await;
                continue;
            }
            let commit = async {
                self.check_chain_once(trail).await?;
                self.commit_head(trail, COMMIT_TIMEOUT).await
            };
            match commit.await {
                Ok(()) => is_starting.store(false, Ordering::Release),
                Err(error) => {
                    tracing::debug!(%error, "failed to commit the head of the audit chain")
                }
            }
            self.note_stored_trails().await;
            // Removal follows the applied state, so it never overtakes this node's own heads.
            if let Some(chain) = self.host.node.state().audit_chains().get(&self.host.node.id()) {
                trail.allow_removal(chain.first);
            }
            env.sleep((began + COMMIT_INTERVAL).saturating_sub(env.boot_now())).await;
        }
    }

    /// Commits the last records before the node stops.
    pub(crate) async fn commit_last_audit_head(&self) {
        let Some(trail) = &self.host.audit.trail else { return };
        trail.append_waiting();
        let has_authors =
            self.host.node.state().authored_after(self.committed_changes()).next().is_some();
        if self.uncommitted_records() == 0 && !has_authors && !self.has_news_of_usage() {
            return;
        }
        let (env, flushed) = (self.host.env(), Arc::clone(trail));
        let commit = async {
            env.blocking(move || flushed.flush()).await;
            self.commit_head(trail, STOP_TIMEOUT).await
        };
        if !matches!(env.timeout(STOP_TIMEOUT, commit).await, Some(Ok(()))) {
            tracing::info!("the next start of this node commits its last audit records");
        }
    }

    /// Returns the last authored change that this node's committed records cover.
    pub(super) fn committed_changes(&self) -> u64 {
        let node = &self.host.node;
        node.state().audit_chains().get(&node.id()).map_or(0, |chain| chain.recorded_changes)
    }

    /// Returns whether the Region has an outdated view of the calls that this node has not sent.
    fn has_news_of_usage(&self) -> bool {
        let state = self.host.node.state();
        let known = state.unsent_calls().find(|(node, _)| *node == self.host.node.id());
        // A paused Region can be too old to note that.
        !state.is_paused() && known.map(|(_, since)| since) != self.host.audit.unreported.since()
    }

    /// Checks that the trail continues the committed chain. The node serves in any case.
    async fn check_chain_once(&self, trail: &Arc<Trail>) -> Result<(), KmsError> {
        if self.chain.lock().is_some() {
            return Ok(());
        }
        let (env, files) = (self.host.env(), Arc::clone(trail));
        let chain = self
            .host
            .node
            .state()
            .audit_chains()
            .get(&self.host.node.id())
            .cloned()
            .unwrap_or_default();
        let now = self.host.node.record_time();
        let compared = env.blocking(move || {
            let progress = compare(&files, &chain)?;
            let adopted_calls = calls_after(&files, progress.committed.head.sequence, now)?;
            Ok::<_, ReadError>(ChainProgress { adopted_calls, ..progress })
        });
        let compared = compared.await;
        let progress =
            compared.map_err(|e| internal_error("failed to read the audit trail", &e))?;
        let (committed, found) = (progress.committed.head.sequence, trail.opened_at() - 1);
        let int = |number| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
        let details = [("committedSequence", int(committed)), ("foundSequence", int(found))];
        if progress.broken {
            tracing::error!(
                committed,
                found,
                "the audit trail does not match its committed heads: run `keyward audit verify`"
            );
            self.host.audit.event("DetectBrokenAuditChain", now, "", &details);
        } else if committed < found {
            // Nothing proves that this node wrote these records.
            self.host.audit.event("AdoptAuditRecords", now, "", &details);
        }
        *self.chain.lock() = Some(progress);
        Ok(())
    }

    async fn commit_head(&self, trail: &Trail, timeout: Duration) -> Result<(), KmsError> {
        let checkpoint @ TrailCheckpoint { head, keep_from } = trail.checkpoint();
        let Some(progress) = self.chain.lock().clone() else { return Ok(()) };
        let ChainProgress { oldest, unmatched, committed, adopted_calls, .. } = progress;
        let recorded_changes = self.authors.lock().covered_by(head.sequence);
        let is_known = head == committed.head
            && keep_from <= committed.keep_from
            && recorded_changes <= self.committed_changes();
        if head.sequence == 0 || (is_known && !self.has_news_of_usage()) {
            return Ok(());
        }
        let commit = AuditCommit {
            node: self.host.node.id(),
            run: self.host.audit.boot,
            sequence: head.sequence,
            hash: head.hash.0,
            oldest,
            keep_from,
            unmatched,
            unsent_since: self.host.audit.unreported.since(),
            adopted_calls,
            recorded_changes,
        };
        self.host.change(self.host.boot_now() + timeout, Command::CommitAuditHead(commit)).await?;
        if let Some(progress) = &mut *self.chain.lock() {
            progress.committed = checkpoint;
        }
        Ok(())
    }
}
