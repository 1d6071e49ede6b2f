//! Watches this node's audit trail.

use std::time::Duration;

use keyward_env::RealEnv;
use keyward_service::Kms;

use super::alarm::{Alarm, Line, REPEAT_FAULT, Timing};

const TIMING: Timing = Timing { delay: Duration::ZERO, repeat: REPEAT_FAULT };

#[derive(Default)]
pub struct Trail {
    failing: Alarm,
    summarizing: Alarm,
    /// The summarized calls that the log has reported.
    reported: u64,
}

impl Trail {
    pub fn update(&mut self, kms: &Kms<RealEnv>, now: Duration) {
        let why = kms.audit().failing();
        metrics::gauge!("keyward_audit_failing").set(u8::from(why.is_some()));
        match self.failing.update(why.is_some(), now, TIMING) {
            Some(Line::Raised) => {
                tracing::error!(why, "this node serves no calls: it cannot write its audit trail");
            }
            Some(Line::Cleared) => tracing::info!("this node writes its audit trail again"),
            None => {}
        }

        let summarized = kms.audit().summarized_calls();
        metrics::counter!("keyward_audit_summarized_calls_total").absolute(summarized);
        let calls = summarized - self.reported;
        if self.summarizing.update(calls > 0, now, TIMING) == Some(Line::Raised) {
            tracing::warn!(
                calls,
                "the audit trail has only summaries of some calls (SummarizeCalls)"
            );
            self.reported = summarized;
        }
    }
}
