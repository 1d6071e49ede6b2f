//! Compares what a job finds in its store with what the Region knows.

use keyward_env::Env;
use keyward_model::{ErrorCode, KmsError};
use keyward_state::{
    BackupCommand, HistoryId, Journal, JournalPosition, Lookup, RegionVersion, StoreRecord,
};

use super::Cluster;
use super::last_backup::check_text;
use crate::access::call::OperatorCall;
use crate::errors::internal_error;

const HISTORIES_MAX: usize = 256;
const SNAPSHOT_NAME_BYTES_MAX: usize = 256;
/// The most unmerged ends that the Region remembers of one store. One is enough for the finding.
const UNMERGED_MAX: usize = 16;

/// The last state that a store has of one history.
#[derive(Clone, Debug)]
pub struct StoredHistory {
    /// The id of the history.
    pub history: HistoryId,
    /// The name of its last snapshot.
    pub snapshot: String,
    /// The number of the last change in that snapshot.
    pub snapshot_number: u64,
    /// Where its parts end, and then perhaps a later position that the store once had.
    pub ends: Vec<JournalPosition>,
}

/// How a store differs from the Region.
#[derive(Clone, Debug)]
pub struct StoreComparison {
    /// Whether the store has lost the last snapshot that its job has reported.
    pub has_lost_backups: bool,
    /// The snapshots of the histories that have changes which the Region lacks.
    pub unmerged: Vec<String>,
    /// Whether the Region has noted that it has all changes of a further history.
    pub has_noted_history: bool,
}

fn validate(store: &str, histories: &[StoredHistory]) -> Result<(), KmsError> {
    check_text("Store", store)?;
    let is_valid = |it: &StoredHistory| {
        it.snapshot.len() <= SNAPSHOT_NAME_BYTES_MAX && (1..=2).contains(&it.ends.len())
    };
    if histories.len() > HISTORIES_MAX || !histories.iter().all(is_valid) {
        return Err(KmsError::validation(format!(
            "there can be {HISTORIES_MAX} Histories, each with one or two Ends, and a Snapshot of at \
             most {SNAPSHOT_NAME_BYTES_MAX} bytes"
        )));
    }
    histories.iter().try_for_each(|it| check_text("Snapshot", &it.snapshot))
}

impl<E: Env> Cluster<E> {
    /// Records the histories that the caller has found in a store.
    pub async fn report_store(
        &self,
        call: OperatorCall,
        store: &str,
        histories: Vec<StoredHistory>,
    ) -> Result<StoreComparison, KmsError> {
        let (state, job) = (&call.state, &call.caller.principal);
        state.version().require(RegionVersion::STORE_RECORDS, "reporting a store")?;
        validate(store, &histories)?;
        let known = state.store_records().iter().find(|it| it.store == store && it.job == *job);
        let stored = |id| histories.iter().find(|it| it.history == id).map(|it| it.snapshot_number);
        let (current, reached) = (state.history_id(), known.and_then(|it| it.reached));
        let is_lost = reached.is_some_and(|(history, number)| stored(history) < Some(number));
        let now_reached = stored(current).filter(|_| !is_lost).map(|number| (current, number));

        let mut others = histories;
        others
            .retain(|it| it.history != current && !it.ends.iter().any(|end| state.includes(*end)));
        let (passed, lacked) = self.split_by_journal(others).await?;
        let unmerged = lacked.iter().take(UNMERGED_MAX).map(|it| (it.snapshot.clone(), it.ends[0]));
        let record = StoreRecord {
            store: store.to_owned(),
            job: job.clone(),
            reached: now_reached.or(reached),
            is_lost,
            unmerged: unmerged.collect(),
        };
        let has_noted_history = !passed.is_empty();
        if has_noted_history || known != Some(&record) {
            self.host
                .change_backup(call.deadline, BackupCommand::RecordStore(record, passed))
                .await?;
        }
        let unmerged = lacked.into_iter().map(|it| it.snapshot).collect();
        Ok(StoreComparison { has_lost_backups: is_lost, unmerged, has_noted_history })
    }

    /// Returns the ends that the journal has, and the histories of which it has none.
    async fn split_by_journal(
        &self,
        histories: Vec<StoredHistory>,
    ) -> Result<(Vec<JournalPosition>, Vec<StoredHistory>), KmsError> {
        let split = self.host.node.read_consistent(move |rows, _| {
            let (mut passed, mut lacked) = (Vec::new(), Vec::new());
            for history in histories {
                match Journal::look_up(rows, history.ends[0])? {
                    Lookup::Passed(_) => passed.push(history.ends[0]),
                    Lookup::Forgotten | Lookup::Unknown => lacked.push(history),
                }
            }
            Ok((passed, lacked))
        });
        split.await.map_err(|error| internal_error("failed to read the journal", &error))
    }

    /// Forgets what jobs have reported of a store.
    pub async fn adopt_store(&self, call: OperatorCall, store: &str) -> Result<(), KmsError> {
        call.state.version().require(RegionVersion::STORE_RECORDS, "adopting a store")?;
        check_text("Store", store)?;
        if call.state.store_records().iter().all(|it| it.store != store) {
            let why = format!("no job has reported the store {store}: see `keyward backup status`");
            return Err(KmsError::new(ErrorCode::NotFoundException, why));
        }
        self.host
            .change_backup(call.deadline, BackupCommand::ForgetStore(store.to_owned()))
            .await?;
        tracing::warn!(by = %call.caller.principal, store, "a backup store was adopted as new");
        Ok(())
    }
}
