//! Lets the nodes verify their trails, in the background.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use keyward_audit::Verification;
use keyward_client::Client;
use keyward_commands::audit::remote::{RegionHeads, verify_further};
use keyward_commands::audit::{NodeResult, not_verified};
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_terminal::Failure;
use keyward_usage::Gap;
use parking_lot::Mutex;

use crate::problem::Problem;
use crate::server::Console;
use crate::visit::Visit;

/// Searches go first, but a step does not wait longer than this.
const YIELD_TIME_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(super) enum State {
    /// The verification is running. The value is the fraction of the records that it has read.
    Running(f64),
    Done(Arc<Report>),
    Failed(Problem),
}

pub(super) struct Report {
    /// When the verification began, in Region time. Later records are not covered.
    pub began: i64,
    pub took_ms: i64,
    pub results: Vec<NodeResult>,
    pub gaps: Vec<Gap>,
}

#[derive(Default)]
pub(super) struct Verifier {
    state: Mutex<Option<State>>,
    searches: AtomicUsize,
}

/// A guard that pauses the verification while a search runs.
pub(super) struct Searching<'a>(&'a AtomicUsize);

impl Drop for Searching<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Verifier {
    pub fn searching(&self) -> Searching<'_> {
        self.searches.fetch_add(1, Ordering::Relaxed);
        Searching(&self.searches)
    }

    /// Returns the state. Begins a verification if there was none, or if `is_outdated`. At most one
    /// runs at a time.
    pub fn state(&self, visit: &Visit, is_outdated: fn(&State) -> bool) -> State {
        let mut state = self.state.lock();
        if let Some(known) =
            state.as_ref().filter(|it| matches!(it, State::Running(_)) || !is_outdated(it))
        {
            return known.clone();
        }
        let (console, began) = (Arc::clone(&visit.console), visit.now());
        RealEnv.spawn(async move {
            let result = verify(&console, began).await;
            let ended = result.map_or_else(State::Failed, |report| State::Done(Arc::new(report)));
            *console.audit.verifier.state.lock() = Some(ended);
        });
        state.insert(State::Running(0.0)).clone()
    }

    /// A node has one thread for all searches of operators. It stays free for half of the time, and
    /// while the list is searched.
    async fn give_way(&self, last_step: Duration) {
        RealEnv.sleep(last_step.min(YIELD_TIME_MAX)).await;
        let until = RealEnv.boot_now() + YIELD_TIME_MAX;
        while self.searches.load(Ordering::Relaxed) > 0 && RealEnv.boot_now() < until {
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }
}

struct Run<'a> {
    verifier: &'a Verifier,
    client: &'a Client,
    heads: &'a RegionHeads,
    /// The last record that each node has read.
    read: Mutex<BTreeMap<NodeId, u64>>,
}

impl Run<'_> {
    async fn of_node(&self, node: NodeId) -> Result<Verification, Failure> {
        let (mut previous, mut last_step) = (None, Duration::ZERO);
        loop {
            self.verifier.give_way(last_step).await;
            let began = RealEnv.boot_now();
            let step = verify_further(self.client, node, &mut previous).await;
            last_step = RealEnv.boot_now().saturating_sub(began);
            let unfinished = step.as_ref().ok().filter(|found| !found.done);
            self.note(node, unfinished.map_or(u64::MAX, |found| found.last.sequence));
            if unfinished.is_none() {
                return step;
            }
        }
    }

    fn note(&self, node: NodeId, sequence: u64) {
        let mut read = self.read.lock();
        read.insert(node, sequence);
        let (mut done, mut all) = (0, 1);
        for (node, chain) in self.heads.chains.iter().filter(|it| self.heads.members.contains(it.0))
        {
            let newest = chain.heads.last().map_or(0, |head| head.sequence);
            all += newest.saturating_sub(chain.first);
            done += read.get(node).map_or(0, |last| newest.min(*last).saturating_sub(chain.first));
        }
        *self.verifier.state.lock() = Some(State::Running(done as f64 / all as f64));
    }
}

async fn verify(console: &Console, began: i64) -> Result<Report, Problem> {
    let started = RealEnv.wall_now_ms();
    let operator = super::calls::operator(console).await?;
    let (heads, client) = (&super::heads(&operator).await?, operator.client()?);
    let run = Run { verifier: &console.audit.verifier, client, heads, read: Mutex::default() };
    let nodes: Vec<_> = heads.members.iter().map(|node| run.of_node(*node)).collect();
    let found = join_all(nodes).await;
    let results: Vec<NodeResult> = heads.members.iter().copied().zip(found).collect();
    let gaps = not_verified(client, heads, &results, true).await.map_err(|failure| {
        let title = "The Region does not respond";
        Problem::new(http::StatusCode::BAD_GATEWAY, title, failure.to_string())
    })?;
    Ok(Report { began, took_ms: RealEnv.wall_now_ms() - started, results, gaps })
}
