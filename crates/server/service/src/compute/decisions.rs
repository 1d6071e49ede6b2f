//! The budgets and queues of decisions that are too costly for an async thread. Parsing a large
//! policy uses the same threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_model::{AccountId, ErrorCode, KmsError};
use keyward_policy::PolicyKind;
use keyward_state::Document;
use parking_lot::Mutex;

use super::queues::Pool;

/// The rate at which a budget refills: 50 million steps a second.
const NANOSECONDS_PER_STEP: u64 = 20;
/// A full budget has the steps of this time.
const BURST: Duration = Duration::from_secs(2);
/// How long a call waits for its budget. The wait also slows down callers that retry at once.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The most calls that wait for one budget.
const CALLS_OF_BUDGET_MAX: usize = 256;
/// The most calls that wait for all budgets of an account.
const CALLS_OF_ACCOUNT_MAX: usize = 2 * CALLS_OF_BUDGET_MAX;
/// The largest policy that is parsed on an async thread, in bytes. A byte takes up to 200 ns.
const INLINE_POLICY_BYTES_MAX: usize = 2048;

/// Whose budget a decision uses. Each of the two accounts can make a decision costly. So each pair
/// has a budget, and neither account can use up what the other needs for anything else.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Parties {
    pub(crate) caller: AccountId,
    /// The account that owns the resource.
    pub(crate) owner: AccountId,
}

/// When a budget is full again, in boot time. The calls queue for its lock.
type FullAt = Arc<tokio::sync::Mutex<Duration>>;

/// The costly decisions of one node.
pub(crate) struct CostlyDecisions {
    budgets: Mutex<BTreeMap<AccountId, BTreeMap<AccountId, FullAt>>>,
    pool: Pool,
}

impl Default for CostlyDecisions {
    fn default() -> Self {
        Self { budgets: Mutex::default(), pool: Pool::one_at_a_time() }
    }
}

impl CostlyDecisions {
    /// Runs `work` on a blocking thread, and charges the steps that it returns.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        env: &impl Env,
        parties: Parties,
        work: impl FnOnce() -> (T, usize) + Send + 'static,
    ) -> Result<T, KmsError> {
        let budget = self.join_queue(parties, env.boot_now()).ok_or_else(|| refusal(parties))?;
        let wait_for_steps = async {
            let full_at = budget.lock_owned().await;
            let wait = full_at.saturating_sub(env.boot_now() + BURST);
            if !wait.is_zero() {
                env.sleep(wait).await;
            }
            full_at
        };
        let mut full_at =
            env.timeout(WAIT_MAX, wait_for_steps).await.ok_or_else(|| refusal(parties))?;
        let turns = self.pool.enter(parties.caller).await;
        metrics::counter!("keyward_costly_decisions_total", "outcome" => "decided").increment(1);
        let began = env.boot_now();
        // The thread charges the steps, so a caller that gives up pays too.
        let work = move || {
            let _turns = turns;
            let (result, steps) = work();
            *full_at =
                began.max(*full_at) + Duration::from_nanos(steps as u64 * NANOSECONDS_PER_STEP);
            result
        };
        Ok(env.blocking(work).await)
    }

    /// Like [`Document::parse`]. A large policy waits for the account's turn on a blocking thread.
    pub(crate) async fn parse(
        &self,
        env: &impl Env,
        payer: AccountId,
        (kind, name, text): (PolicyKind, &str, &str),
    ) -> Result<Document, KmsError> {
        if text.len() <= INLINE_POLICY_BYTES_MAX {
            return Document::parse(kind, name, text);
        }
        let turns = self.pool.enter(payer).await;
        let (name, text) = (name.to_owned(), text.to_owned());
        let work = move || {
            let _turns = turns;
            Document::parse(kind, &name, &text)
        };
        env.blocking(work).await
    }

    /// Returns the budget, unless too many calls wait. A call counts while it holds the result.
    fn join_queue(&self, Parties { caller, owner }: Parties, now: Duration) -> Option<FullAt> {
        let calls = |budget: &FullAt| Arc::strong_count(budget) - 1;
        let mut budgets = self.budgets.lock();
        if !budgets.get(&caller).is_some_and(|all| all.contains_key(&owner)) {
            budgets.retain(|_, all| {
                all.retain(|_, one| calls(one) > 0 || one.try_lock().is_ok_and(|at| *at > now));
                !all.is_empty()
            });
        }
        let all = budgets.entry(caller).or_default();
        let has_room = all.values().map(calls).sum::<usize>() < CALLS_OF_ACCOUNT_MAX;
        let budget = all.entry(owner).or_default();
        (has_room && calls(budget) < CALLS_OF_BUDGET_MAX).then(|| Arc::clone(budget))
    }
}

fn refusal(Parties { caller, .. }: Parties) -> KmsError {
    metrics::counter!("keyward_costly_decisions_total", "outcome" => "refused").increment(1);
    KmsError::new(
        ErrorCode::ThrottlingException,
        format!(
            "account {caller} has used up its budget for costly policy decisions on this node: \
             try again later, or use fewer conditions and wildcards in the policies"
        ),
    )
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use keyward_env::RealEnv;

    use super::*;

    fn parties(caller: &str, owner: &str) -> Parties {
        let [caller, owner] = [caller, owner].map(|digit| digit.repeat(12).parse().unwrap());
        Parties { caller, owner }
    }

    #[tokio::test]
    async fn a_spent_budget_refuses_only_its_own_pair_of_accounts() {
        let decisions = CostlyDecisions::default();
        let run = |parties, steps| decisions.run(&RealEnv, parties, move || ((), steps));
        let an_hour = 3600 * 100_000_000;
        run(parties("1", "2"), an_hour).await.unwrap();
        for others in [parties("1", "1"), parties("2", "2"), parties("2", "1"), parties("3", "2")] {
            run(others, 1).await.unwrap();
        }
        let refused = run(parties("1", "2"), 1).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::ThrottlingException);
    }

    #[tokio::test]
    async fn only_large_policies_wait_for_the_turn_of_their_account() {
        let (decisions, Parties { caller: busy, owner: other }) =
            (CostlyDecisions::default(), parties("1", "2"));
        let [small, large] = [1, INLINE_POLICY_BYTES_MAX].map(|bytes| {
            let id = "a".repeat(bytes);
            format!(r#"{{"Id":"{id}","Statement":{{"Effect":"Deny","Principal":"*"}}}}"#)
        });
        let parse =
            |payer, text| decisions.parse(&RealEnv, payer, (PolicyKind::Key, "policy", text));
        let turns = decisions.pool.enter(busy).await;
        parse(busy, &small).now_or_never().unwrap().unwrap();
        let mut waiting = Box::pin(parse(busy, &large));
        assert!((&mut waiting).now_or_never().is_none());
        parse(other, &large).await.unwrap();
        assert!((&mut waiting).now_or_never().is_none());
        drop(turns);
        assert_eq!(waiting.await.unwrap().text(), large);
    }

    #[test]
    fn the_queues_are_bounded() {
        let decisions = CostlyDecisions::default();
        let join = |caller, owner| decisions.join_queue(parties(caller, owner), Duration::ZERO);
        let fill = |owner| Vec::from_iter((0..1000).map_while(|_| join("1", owner)));
        let waiting = ["1", "2", "3"].map(fill);
        assert_eq!(waiting.each_ref().map(Vec::len), [CALLS_OF_BUDGET_MAX, CALLS_OF_BUDGET_MAX, 0]);
        assert!(join("2", "1").is_some());
        drop(waiting);
        assert!(join("1", "4").is_some());
        assert_eq!(
            decisions.budgets.lock().values().flatten().count(),
            1,
            "full budgets are removed"
        );
    }
}
