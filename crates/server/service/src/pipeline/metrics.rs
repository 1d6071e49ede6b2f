//! Counts and times calls, by name and outcome.

use std::sync::OnceLock;
use std::time::Duration;

use keyward_api::actions::{ACTIONS, Action};
use keyward_api::{Operation, RPCS, Rpc};
use keyward_model::ErrorCode;
use metrics::{Counter, Histogram};

/// Identifies a call in metrics by its declaration.
#[derive(Clone, Copy)]
pub(crate) enum CallName {
    Operation(Operation),
    Action(&'static Action),
    Rpc(&'static Rpc),
}

impl CallName {
    /// Returns a number that no other call has.
    pub(super) fn index(self) -> Option<usize> {
        let (operations, actions) = (Operation::ALL.len(), ACTIONS.len());
        Some(match self {
            Self::Operation(operation) => operation as usize,
            Self::Action(action) => {
                operations + ACTIONS.iter().position(|one| std::ptr::eq(one, action))?
            }
            Self::Rpc(rpc) => {
                operations + actions + RPCS.iter().position(|one| std::ptr::eq(one, rpc))?
            }
        })
    }

    /// Returns the value of the label `operation`.
    fn label(self) -> String {
        match self {
            Self::Operation(operation) => operation.name().to_owned(),
            Self::Action(action) => action.permission.to_owned(),
            Self::Rpc(rpc) => format!("operator:{}", rpc.name),
        }
    }
}

/// The metrics of all calls. Each is registered by the first call that needs it.
pub(crate) struct CallMetrics(Box<[Series]>);

struct Series {
    ok: OnceLock<Counter>,
    errors: [OnceLock<Counter>; ErrorCode::ALL.len()],
    seconds: OnceLock<Histogram>,
}

impl Default for CallMetrics {
    fn default() -> Self {
        let errors = || [const { OnceLock::new() }; ErrorCode::ALL.len()];
        let series = |_| Series { ok: OnceLock::new(), errors: errors(), seconds: OnceLock::new() };
        Self((0..Operation::ALL.len() + ACTIONS.len() + RPCS.len()).map(series).collect())
    }
}

impl CallMetrics {
    pub(crate) fn record(&self, name: CallName, error: Option<ErrorCode>, duration: Duration) {
        let Some(series) = name.index().map(|index| &self.0[index]) else { return };
        let (counter, outcome) = match error {
            Some(code) => (&series.errors[code as usize], code.name()),
            None => (&series.ok, "ok"),
        };
        let new_counter = || metrics::counter!("keyward_calls_total", "operation" => name.label(), "outcome" => outcome);
        counter.get_or_init(new_counter).increment(1);
        let new_histogram =
            || metrics::histogram!("keyward_call_seconds", "operation" => name.label());
        series.seconds.get_or_init(new_histogram).record(duration.as_secs_f64());
    }
}
