//! Compares what a job finds in its store with what the Region knows.

use std::sync::atomic::Ordering;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{BackupCommand, HistoryId, JournalPosition, Lookup, Place, State, StoreRecord};

use super::Cluster;
use super::last_backup::check_text;
use crate::access::call::OperatorCall;
use crate::errors::invalid_state;

const HISTORIES_MAX: usize = 256;
const SNAPSHOT_NAME_BYTES_MAX: usize = 256;
/// The most unmerged ends that the Region remembers of one store. One is enough for the finding.
const UNMERGED_MAX: usize = 16;

/// The last state that a store has of one history.
#[derive(Clone, Debug)]
pub struct StoredHistory {
    /// The name of its last snapshot.
    pub snapshot: String,
    /// The number of the last change in that snapshot.
    pub snapshot_number: u64,
    /// Where its parts end.
    pub end: Place,
    /// A later position that the store once had.
    pub former_end: Option<JournalPosition>,
    /// Absent before Region version 18.
    pub rank: Option<u64>,
}

impl StoredHistory {
    fn is_in(&self, state: &State) -> bool {
        let former = self.former_end.map(|position| Place { position, stretch: None, ..self.end });
        former.iter().chain([&self.end]).any(|place| state.includes(place))
    }
}

/// How a store differs from the Region.
#[derive(Clone, Debug)]
pub struct StoreComparison {
    /// Whether the store has lost the last snapshot that its job has reported.
    pub has_lost_backups: bool,
    /// The snapshots of the histories that have changes which the Region lacks.
    pub unmerged: Vec<String>,
    /// Whether the Region's lineage has changed, so that a job must take its snapshot again.
    pub has_noted_history: bool,
    /// Whether the Region runs on old disks, and has only learned that now.
    pub began_history: bool,
}

fn validate(store: &str, histories: &[StoredHistory]) -> Result<(), KmsError> {
    check_text("Store", store)?;
    let is_valid = |it: &StoredHistory| it.snapshot.len() <= SNAPSHOT_NAME_BYTES_MAX;
    if histories.len() > HISTORIES_MAX || !histories.iter().all(is_valid) {
        return Err(KmsError::validation(format!(
            "there can be {HISTORIES_MAX} Histories, each with a Snapshot of at most \
             {SNAPSHOT_NAME_BYTES_MAX} bytes"
        )));
    }
    histories.iter().try_for_each(|it| check_text("Snapshot", &it.snapshot))
}

impl<E: NodeEnv> Cluster<E> {
    /// Records the histories that the caller has found in a store.
    pub async fn report_store(
        &self,
        call: OperatorCall,
        store: &str,
        histories: Vec<StoredHistory>,
    ) -> Result<StoreComparison, KmsError> {
        validate(store, &histories)?;
        self.host.until_recovered(call.deadline).await?;
        let began_history = self.notice_old_disks(&call, &histories).await?;
        let (state, job) =
            (self.host.state_after_change(call.deadline).await?, &call.caller.principal);
        let known = state.store_records().iter().find(|it| it.store == store && it.job == *job);
        let stored = |id: HistoryId| {
            histories.iter().find(|it| it.end.history == id).map(|it| it.snapshot_number)
        };
        let (current, reached) = (state.history_id(), known.and_then(|it| it.reached));
        let is_lost = reached.is_some_and(|(history, number)| stored(history) < Some(number))
            && !on(Bug::EmptyStoreAccepted);
        let now_reached = stored(current).filter(|_| !is_lost).map(|number| (current, number));

        let others = || histories.iter().filter(|it| it.end.history != current);
        let (mut passed, mut lacked) = (Vec::new(), Vec::new());
        for other in others().filter(|it| !it.is_in(&state) && !on(Bug::UnmergedEndUnnoticed)) {
            let found = match other.end.stretch {
                Some(_) => Lookup::Unknown,
                None => self.look_up(&call, other.end.position).await?,
            };
            match found {
                Lookup::Passed(_) => passed.push(other.end.position),
                Lookup::Forgotten | Lookup::Unknown => lacked.push(other),
            }
        }
        // A store that has lost its backups says nothing about the ends that it had.
        let earlier = known.filter(|_| is_lost).into_iter().flat_map(|it| &it.unmerged);
        let earlier = earlier.filter(|(_, end)| stored(end.history).is_none()).cloned();
        let unmerged = lacked.iter().map(|it| (it.snapshot.clone(), it.end)).chain(earlier);
        let record = StoreRecord {
            store: store.to_owned(),
            job: job.clone(),
            reached: now_reached.or(reached),
            is_lost,
            unmerged: unmerged.take(UNMERGED_MAX).collect(),
        };
        // So the history that has last written to a store is the base of its restores.
        let rank = others().filter_map(|it| it.rank).max().map_or(0, |it| it.saturating_add(1));
        let has_noted_history = began_history || !passed.is_empty() || Some(rank) > state.rank();
        if has_noted_history || known != Some(&record) {
            let command = BackupCommand::RecordStore { record, passed, rank };
            self.host.change_backup(call.deadline, command).await?;
        }
        let unmerged = lacked.into_iter().map(|it| it.snapshot.clone()).collect();
        Ok(StoreComparison {
            has_lost_backups: is_lost,
            unmerged,
            has_noted_history,
            began_history,
        })
    }

    /// Begins a history if the store shows that the present one went on without this Region, or had a
    /// successor. Returns whether it did.
    async fn notice_old_disks(
        &self,
        call: &OperatorCall,
        histories: &[StoredHistory],
    ) -> Result<bool, KmsError> {
        let current = self.host.node.state().history_id();
        let Some(own) = histories.iter().find(|it| it.end.history == current) else {
            return Ok(false);
        };
        let found = self.look_up(call, own.end.position).await?;
        let state = self.host.node.state();
        let has_forked = found == Lookup::Unknown
            || own.end.stretch.is_some() && found == Lookup::Forgotten && !own.is_in(&state);
        let is_successor = |it: &StoredHistory| it.rank > state.rank() && !it.is_in(&state);
        if state.history_id() != current
            || !(has_forked || own.rank.is_some() && histories.iter().any(is_successor))
        {
            return Ok(false);
        }
        // Disks are exchanged while a node is down. So a lying job begins one history for each start.
        if !self.has_begun_history.swap(true, Ordering::Relaxed) {
            let begun = self.leave_old_disks(call.deadline).await;
            self.has_begun_history.store(begun.is_ok(), Ordering::Relaxed);
            return begun.map(|()| true);
        }
        match has_forked {
            false => Ok(false),
            true => Err(invalid_state(
                "the store has changes of this Region's history that the Region has not made: find out who \
                 else writes there. To go on with that store, restart this node"
                    .to_owned(),
            )),
        }
    }

    /// Forgets what jobs have reported of a store.
    pub async fn adopt_store(
        &self,
        call: OperatorCall,
        store: &str,
        keys_may_be_lost: bool,
    ) -> Result<(), KmsError> {
        check_text("Store", store)?;
        let records =
            Vec::from_iter(call.state.store_records().iter().filter(|it| it.store == store));
        if records.is_empty() {
            let why = format!("no job has reported the store {store}: see `keyward backup status`");
            return Err(KmsError::new(ErrorCode::NotFoundException, why));
        }
        let lacked =
            records.iter().flat_map(|it| &it.unmerged).find(|(_, end)| !call.state.includes(end));
        if let Some((snapshot, _)) = lacked.filter(|_| !keys_may_be_lost) {
            return Err(KmsError::validation(format!(
                "the Region lacks keys or revocations of {snapshot} in {store}: merge them, as \
                 `keyward backup status` says. To give them up instead, pass --keys-may-be-lost"
            )));
        }
        self.host
            .change_backup(call.deadline, BackupCommand::ForgetStore(store.to_owned()))
            .await?;
        tracing::warn!(by = %call.caller.principal, store, "a backup store was adopted as new");
        Ok(())
    }
}
