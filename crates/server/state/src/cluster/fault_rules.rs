//! Rules that make calls of KMS fail on purpose (`docs/test/fault-rules.md`).

use std::fmt;
use std::sync::Arc;

use keyward_model::limits::{CLOCK_OFFSET_MAX_MS, FAULT_RULES_MAX};
use keyward_model::{ErrorCode, KeyId, KmsError, PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterPart;
use crate::codec;
use crate::outcome::{Outcome, Reply};
use crate::tables::meta_row;
use crate::tx::Tx;

/// What happens to a call that a rule selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultEffect {
    /// The call is served, and its response is delayed by this many milliseconds.
    Delay(u32),
    /// The call is not served, and fails with this error.
    Error(ErrorCode),
    /// The call is not served, and gets no response while the rule lasts.
    Hang,
    /// The call is not served, and its connection is closed.
    Reset,
    /// The call is served, and its connection is closed before the response.
    LoseResponse,
}

impl FaultEffect {
    /// Returns the name in requests, records and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Delay(_) => "delay",
            Self::Error(_) => "error",
            Self::Hang => "hang",
            Self::Reset => "reset",
            Self::LoseResponse => "lose-response",
        }
    }
}

/// A rule. It selects the calls that match all its criteria.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct FaultRule {
    #[serde(with = "codec::Requires::<13>")]
    pub id: String,
    pub effect: FaultEffect,
    pub principal: Option<PrincipalArn>,
    pub key: Option<KeyId>,
    /// The operations that the rule matches. If empty, it matches all.
    pub operations: Vec<String>,
    /// The share of the matching calls that it selects.
    pub per_million: u32,
    /// The most calls that it selects on each node.
    pub count: Option<u64>,
    pub seed: u64,
    /// Both times are without the offset of a development Region's clock.
    pub added: Timestamp,
    pub expires: Timestamp,
}

impl FaultRule {
    /// Returns whether the rule applies now.
    #[must_use]
    pub fn is_active(&self, now: Timestamp) -> bool {
        (self.added.0.saturating_sub(CLOCK_OFFSET_MAX_MS)..self.expires.0).contains(&now.0)
    }
}

impl fmt::Display for FaultRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.effect {
            FaultEffect::Delay(ms) => write!(f, "a delay of {ms} ms"),
            FaultEffect::Error(code) => write!(f, "{code}"),
            other => f.write_str(other.name()),
        }?;
        write!(f, " for {} % of ", f64::from(self.per_million) / 10_000.0)?;
        match self.operations.is_empty() {
            true => f.write_str("all calls"),
            false => f.write_str(&self.operations.join(", ")),
        }?;
        self.principal.iter().try_for_each(|arn| write!(f, " by {arn}"))?;
        self.key.iter().try_for_each(|key| write!(f, " on key {key}"))?;
        self.count.iter().try_for_each(|count| write!(f, ", at most {count} on each node"))
    }
}

/// All rules, oldest first. Some may have expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRules {
    #[serde(with = "codec::Requires::<13>")]
    all: Vec<Arc<FaultRule>>,
}

meta_row! {
    FaultRulesRow: "fault_rules" in cluster::ClusterPart, since FAULT_RULES, backup AtOnce;
    fn put_fault_rules(FaultRules) = |part, row| part.rows.fault_rules = Arc::new(row)
}

impl FaultRules {
    /// Returns whether there is certainly no active rule.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<FaultRule>> {
        self.all.iter()
    }

    /// Returns the rules that apply now.
    pub fn active(&self, now: Timestamp) -> impl Iterator<Item = &Arc<FaultRule>> {
        self.all.iter().filter(move |rule| rule.is_active(now))
    }
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn add_fault_rule(&mut self, rule: &Arc<FaultRule>) -> Outcome {
        let all: Vec<_> =
            self.state.fault_rules.active(rule.added).chain([rule]).cloned().collect();
        if all.len() > FAULT_RULES_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "the Region has {FAULT_RULES_MAX} fault rules, the most allowed: clear one"
            )));
        }
        self.put_fault_rules(FaultRules { all });
        Ok(Reply::Done)
    }

    /// Removes one rule, or all.
    pub(crate) fn clear_fault_rules(&mut self, id: Option<&str>) -> Outcome {
        if !self.state.fault_rules.is_empty() {
            let mut all = self.state.fault_rules.all.clone();
            all.retain(|rule| id.is_some_and(|id| id != rule.id));
            self.put_fault_rules(FaultRules { all });
        }
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::clock::TimeCommand;

    use crate::store::Batch;

    #[test]
    fn a_rule_does_not_begin_again_after_time_has_returned() {
        let (added, expires) = (Timestamp(7_200_000), Timestamp(7_500_000));
        let rule = FaultRule {
            id: "a".into(),
            effect: FaultEffect::Hang,
            principal: None,
            key: None,
            operations: Vec::new(),
            per_million: 1,
            count: None,
            seed: 0,
            added,
            expires,
        };
        let (state, batch) = (&mut crate::State::default(), &mut Batch::default());
        let mut tx = Tx::new(state, batch, added);
        tx.cluster().add_fault_rule(&Arc::new(rule)).unwrap();
        assert_eq!([added, expires].map(|at| tx.state.fault_rules.active(at).count()), [1, 0]);
        tx.run_time_command(TimeCommand::Return).unwrap();
        assert_eq!(tx.state.fault_rules.active(added).count(), 0);
    }
}
