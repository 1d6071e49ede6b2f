//! The leader's dealings with the backup jobs about trails: it notes how far these are stored, and hands each search of
//! a store to a job. So no node needs a credential for the store (`docs/decisions/0045-stored-trails.md`).

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_audit::stored::ANSWER_BYTES_MAX;
use keyward_model::{AccountId, ErrorCode, KmsError, NodeId};
use keyward_raft::NodeEnv;
use keyward_state::{Command, RegionVersion, STORED_TRAILS_MAX, StoredTrail};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::Trails;
use crate::access::call::{OperatorCall, require_job};
use crate::messages::{StoreAnswer, StoreRequest, TrailRequest, TrailResponse};

/// How long a job's call waits for a search.
const SERVE_WAIT: Duration = Duration::from_secs(2);
/// How long a search waits for a job, if none has called lately. One that runs finds a new leader in this time.
const JOB_WAIT: Duration = Duration::from_secs(3);
/// How long the leader takes a job for present, or for absent.
const MEMORY: Duration = Duration::from_secs(15);
/// The most open searches of one account, or of the operators.
const SEARCHES_MAX: usize = 256;
const NOTE_TIMEOUT: Duration = Duration::from_secs(2);

struct Search {
    account: Option<AccountId>,
    /// `None` once a job has taken it.
    query: Option<Vec<u8>>,
    answer: Vec<u8>,
    done: oneshot::Sender<Vec<u8>>,
}

#[derive(Default)]
struct Open {
    /// The reports that the state may not have yet.
    reports: BTreeMap<NodeId, StoredTrail>,
    searches: BTreeMap<u64, Search>,
    /// Whose search a job has taken last. The accounts take turns.
    served: Option<AccountId>,
    /// When a job has last called, and when a search has last found none.
    job_seen: Option<Duration>,
    job_missed: Option<Duration>,
}

impl Open {
    fn take_search(&mut self) -> Option<(u64, Vec<u8>)> {
        self.searches.retain(|_, it| !it.done.is_closed());
        let waiting = self.searches.iter_mut().filter(|(_, it)| it.query.is_some());
        let (id, search) = waiting.min_by_key(|(_, it)| (it.account <= self.served, it.account))?;
        self.served = search.account;
        Some((*id, search.query.take()?))
    }

    fn add(&mut self, StoreAnswer { id, bytes, continues }: StoreAnswer) {
        let Some(mut search) = self.searches.remove(&id) else { return };
        search.answer.extend(bytes);
        match continues {
            _ if search.answer.len() > ANSWER_BYTES_MAX => {}
            true => drop(self.searches.insert(id, search)),
            false => drop(search.done.send(search.answer)),
        }
    }
}

/// What is under way between the leader and the jobs.
#[derive(Default)]
pub(super) struct StoreDesk {
    open: Mutex<Open>,
    asked: Notify,
}

impl<E: NodeEnv> Trails<E> {
    /// Tells the leader how far a job has stored the trails.
    pub async fn report_stored_trails(
        &self,
        call: OperatorCall,
        reports: Vec<StoredTrail>,
    ) -> Result<(), KmsError> {
        if reports.len() > STORED_TRAILS_MAX {
            return Err(KmsError::validation(format!(
                "Trails has over {STORED_TRAILS_MAX} entries"
            )));
        }
        self.call_for_job(&call, StoreRequest::Report(reports)).await.map(drop)
    }

    /// Delivers a job's answer, and returns the id and the query of its next search.
    pub async fn serve_stored_trails(
        &self,
        call: OperatorCall,
        answer: Option<StoreAnswer>,
    ) -> Result<Option<(u64, Vec<u8>)>, KmsError> {
        self.call_for_job(&call, StoreRequest::Serve(answer)).await
    }

    async fn call_for_job(
        &self,
        call: &OperatorCall,
        request: StoreRequest,
    ) -> Result<Option<(u64, Vec<u8>)>, KmsError> {
        call.state.version().require(RegionVersion::STORED_TRAILS, "following the audit trails")?;
        require_job(call)?;
        self.call_desk(request, self.host.remaining(call.deadline)).await
    }

    pub(super) async fn call_desk(
        &self,
        request: StoreRequest,
        timeout: Duration,
    ) -> Result<Option<(u64, Vec<u8>)>, KmsError> {
        let no_leader = || {
            KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "the Region has no leader: try again",
            )
        };
        let leader = self.host.node.leader_id().ok_or_else(no_leader)?;
        match Box::pin(self.read_trail(leader, TrailRequest::Store(request), timeout)).await? {
            TrailResponse::Store(found) => Ok(found),
            _ => Err(super::queries::wrong_response(leader)),
        }
    }

    /// Serves a request as the leader.
    pub(super) async fn serve_desk(
        &self,
        request: StoreRequest,
        timeout: Duration,
    ) -> Result<Option<(u64, Vec<u8>)>, KmsError> {
        // The rest is for the way back.
        let timeout = timeout * 9 / 10;
        match request {
            StoreRequest::Report(reports) => {
                let (state, mut open) = (self.host.node.state(), self.desk.open.lock());
                let news = reports.into_iter().filter(|it| state.extends_stored_trail(it));
                let room = STORED_TRAILS_MAX.saturating_sub(open.reports.len());
                open.reports.extend(news.take(room).map(|it| (it.node, it)));
                Ok(None)
            }
            StoreRequest::Ask(account, query) => self.ask_job(account, query, timeout).await,
            StoreRequest::Serve(answer) => {
                Ok(self.next_search(answer, timeout.min(SERVE_WAIT)).await)
            }
        }
    }

    async fn next_search(
        &self,
        answer: Option<StoreAnswer>,
        wait: Duration,
    ) -> Option<(u64, Vec<u8>)> {
        let continues = answer.as_ref().is_some_and(|it| it.continues);
        {
            let mut open = self.desk.open.lock();
            (open.job_seen, open.job_missed) = (Some(self.host.boot_now()), None);
            answer.into_iter().for_each(|it| open.add(it));
        }
        if continues {
            return None;
        }
        let next = async {
            loop {
                let asked = self.desk.asked.notified();
                if let Some(found) = self.desk.open.lock().take_search() {
                    return found;
                }
                asked.await;
            }
        };
        self.host.env().timeout(wait, next).await
    }

    /// Returns `None` unless a job answers in time.
    async fn ask_job(
        &self,
        account: Option<AccountId>,
        query: Vec<u8>,
        timeout: Duration,
    ) -> Result<Option<(u64, Vec<u8>)>, KmsError> {
        let (env, began) = (self.host.env(), self.host.boot_now());
        let is_recent = |at: Option<Duration>| at.is_some_and(|at| began < at + MEMORY);
        // An answer that is meant for an earlier leader must not fit.
        let mut id = [0; 8];
        self.host.entropy.fill(&mut id);
        let (id, (done, mut answer)) = (u64::from_be_bytes(id), oneshot::channel());
        {
            let mut open = self.desk.open.lock();
            open.searches.retain(|_, it| !it.done.is_closed());
            if is_recent(open.job_missed) {
                return Ok(None);
            }
            if open.searches.values().filter(|it| it.account == account).count() >= SEARCHES_MAX {
                let why = "too many searches wait for the backup job: try again";
                return Err(KmsError::new(ErrorCode::ThrottlingException, why));
            }
            open.searches
                .insert(id, Search { account, query: Some(query), answer: Vec::new(), done });
        }
        self.desk.asked.notify_one();
        let mut answered = env.timeout(timeout.min(JOB_WAIT), &mut answer).await;
        if answered.is_none() && is_recent(self.desk.open.lock().job_seen) {
            answered = env.timeout(self.host.remaining(began + timeout), answer).await;
        } else if answered.is_none() && timeout >= JOB_WAIT {
            self.desk.open.lock().job_missed = Some(self.host.boot_now());
        }
        Ok(answered.and_then(Result::ok).map(|answer| (id, answer)))
    }

    /// Commits what jobs have reported to this node. If that fails, their next reports make up for it.
    pub(super) async fn note_stored_trails(&self) {
        let reports =
            Vec::from_iter(std::mem::take(&mut self.desk.open.lock().reports).into_values());
        if !reports.is_empty() {
            let deadline = self.host.boot_now() + NOTE_TIMEOUT;
            drop(self.host.change(deadline, Command::NoteStoredTrails(reports)).await);
        }
    }

    /// Returns the age of this node's oldest committed record that is in no store.
    #[must_use]
    pub fn unstored_for(&self) -> Duration {
        let since = self.host.node.state().unstored_since(self.host.node.id());
        let age_ms = since.map_or(0, |since| self.host.node.region_now().0.saturating_sub(since.0));
        Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
    }
}
