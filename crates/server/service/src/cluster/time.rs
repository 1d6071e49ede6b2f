//! The operators' calls that move Region time.

use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::{Command, Reply, TimeCommand};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::errors::internal_error;

impl<E: NodeEnv> Cluster<E> {
    /// Advances the Region's clock, for rehearsals. Returns the total offset in milliseconds.
    pub async fn advance_clock(
        &self,
        call: OperatorCall,
        milliseconds: i64,
    ) -> Result<i64, KmsError> {
        match self.host.change(call.deadline, Command::AdvanceClock { milliseconds }).await? {
            Reply::ClockOffset(offset) => {
                tracing::warn!(by = %call.caller.principal, milliseconds, offset, "the Region's clock was advanced");
                Ok(offset)
            }
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Declares the lead of Region time over the clocks a gap, and waits until the leader has returned
    /// across it. Returns that lead in milliseconds.
    pub async fn reset_time(&self, call: OperatorCall) -> Result<i64, KmsError> {
        let node = &self.host.node;
        let lead_ms = node.time_lead_ms();
        if lead_ms <= 0 {
            return Ok(0);
        }
        self.host.change(call.deadline, Command::Time(TimeCommand::Lead(lead_ms))).await?;
        match node.wait_for(self.host.remaining(call.deadline), |_| node.time_lead_ms() == 0).await
        {
            true => Ok(lead_ms),
            false => Err(KmsError::unknown_outcome(
                "Region time returns once most clocks have agreed for 15 s: see `keyward cluster status`",
            )),
        }
    }
}
