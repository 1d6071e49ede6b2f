//! Retries of changes whose outcome is unknown (`docs/decisions/0023-safe-retries.md`).

use std::future::Future;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::limits::{INVOCATION_ID_HEADER, RETRY_WINDOW_MS};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{Client, DetailedError, Retry};

/// No retry begins later than this, so each one arrives while the Region still remembers the call.
const RETRY_TIME_MAX: Duration = Duration::from_millis(RETRY_WINDOW_MS.unsigned_abs() / 2);

fn new_invocation_id() -> AsciiMetadataValue {
    let mut bytes = [0; 16];
    RealEnv.entropy().fill(&mut bytes);
    let id = format!("{:032x}", u128::from_be_bytes(bytes));
    id.parse().expect("digits are a valid header value")
}

impl Client {
    /// Like [`Self::run`], for the key service and for actions. A change has an invocation id. If
    /// its outcome is unknown, and the timeout has not passed, it is retried.
    pub(super) async fn invoke<In, Out, F, Fut>(
        &self,
        retry: Retry,
        message: In,
        call: F,
    ) -> Result<Out, DetailedError>
    where
        In: Clone,
        F: Fn(Channel, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        self.renew_session().await?;
        let id = (retry == Retry::IfUnsent).then(new_invocation_id);
        let call = |channel, mut request: Request<In>| {
            if let Some(id) = &id {
                request.metadata_mut().insert(INVOCATION_ID_HEADER, id.clone());
            }
            call(channel, request)
        };
        let attempt = |node| self.call_node(node, message.clone(), &call);
        let end = RealEnv.boot_now() + self.timeout.min(RETRY_TIME_MAX);
        let first = match self.with_failover(retry, attempt).await {
            Err(error) if id.is_some() && error.outcome_unknown => error,
            result => return result,
        };
        let in_time = || RealEnv.boot_now() + self.timeout / 10 < end;
        if !in_time() {
            return Err(first);
        }
        let retried = self.with_failover(Retry::Safe, |node| {
            let sent = in_time().then(|| attempt(node));
            async move {
                match sent {
                    Some(response) => response.await,
                    None => Err(Status::deadline_exceeded("no time is left for a retry").into()),
                }
            }
        });
        retried.await.map_err(|last| after_unknown_outcome(first, last))
    }
}

/// Returns the error of a change whose retry has failed too. The outcome is still unknown.
fn after_unknown_outcome(first: DetailedError, mut last: DetailedError) -> DetailedError {
    if last.code.is_none() || last.retryable {
        return first;
    }
    last.0.error.message += " (an earlier attempt may have taken effect)";
    last.0.error.outcome_unknown = true;
    last
}
