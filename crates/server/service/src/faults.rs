//! Fault rules: operators add them, and each node selects its own calls. `pipeline/faults.rs` gives
//! them their effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyward_api::{KeyName, Operation};
use keyward_model::limits::{FAULT_DELAY_MS_MAX, FAULT_RULE_SECONDS_MAX};
use keyward_model::{ErrorCode, KeyId, KmsError, PrincipalArn, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, FaultEffect, FaultRule, State};
use parking_lot::Mutex;

use crate::access::call::{Call, OperatorCall};
use crate::digest::sha256;
use crate::errors::not_initialized;
use crate::host::Host;
use crate::resolve::{KeyResolver, principal_arn};

const MILLION: u32 = 1_000_000;

/// A rule as an operator asks for it. `AddFaultRuleRequest` describes the fields.
#[derive(Clone)]
#[allow(missing_docs)]
pub struct NewFaultRule {
    pub effect: String,
    pub delay_ms: Option<u32>,
    pub error: Option<String>,
    pub principal: Option<String>,
    pub key: Option<String>,
    pub operations: Vec<String>,
    pub per_million: Option<u32>,
    pub count: Option<u64>,
    pub seed: u64,
    pub seconds: u32,
}

impl NewFaultRule {
    fn effect(&self) -> Result<FaultEffect, KmsError> {
        Ok(match (self.effect.as_str(), self.delay_ms, &self.error) {
            ("delay", Some(ms), None) => {
                FaultEffect::Delay(within("the delay in ms", ms, FAULT_DELAY_MS_MAX)?)
            }
            ("error", None, Some(name)) => {
                let code = ErrorCode::ALL.into_iter().find(|code| code.name() == name);
                FaultEffect::Error(code.ok_or_else(|| {
                    KmsError::validation(format!(
                        "KMS has no error '{name:.64}': use a name such as ThrottlingException"
                    ))
                })?)
            }
            ("hang", None, None) => FaultEffect::Hang,
            ("reset", None, None) => FaultEffect::Reset,
            ("lose-response", None, None) => FaultEffect::LoseResponse,
            _ => {
                return Err(KmsError::validation(
                    "Effect must be delay with DelayMs, error with Error, hang, reset or lose-response",
                ));
            }
        })
    }
}

fn within(name: &str, value: u32, max: u32) -> Result<u32, KmsError> {
    match (1..=max).contains(&value) {
        true => Ok(value),
        false => Err(KmsError::validation(format!("{name} is {value}: use 1 to {max}"))),
    }
}

/// What a rule has seen on this node.
#[derive(Default)]
struct Tally {
    matched: u64,
    selected: u64,
}

impl Tally {
    /// Decides about the next matching call. The same seed selects the same ones.
    fn selects(&mut self, rule: &FaultRule) -> bool {
        let [a, b, c, d, ..] =
            sha256([rule.seed, self.matched].map(u64::to_be_bytes).as_flattened());
        let selects = u32::from_be_bytes([a, b, c, d]) % MILLION < rule.per_million
            && rule.count.is_none_or(|count| self.selected < count);
        self.matched += 1;
        self.selected += u64::from(selects);
        selects
    }
}

/// The fault rules on one node.
pub struct Faults<E: NodeEnv> {
    host: Arc<Host<E>>,
    is_allowed: AtomicBool,
    tallies: Mutex<BTreeMap<String, Tally>>,
}

impl<E: NodeEnv> Faults<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Self {
        Self {
            host: Arc::clone(host),
            is_allowed: AtomicBool::new(false),
            tallies: Mutex::default(),
        }
    }

    /// Lets this node accept and follow rules.
    pub fn allow(&self) {
        self.is_allowed.store(true, Ordering::Relaxed);
    }

    /// Returns whether a rule might apply to a call. Every call asks.
    pub(crate) fn may_apply(&self) -> bool {
        self.is_allowed.load(Ordering::Relaxed) && !self.host.node.state().fault_rules.is_empty()
    }

    /// Adds a rule.
    pub async fn add(
        &self,
        call: OperatorCall,
        mut new: NewFaultRule,
    ) -> Result<Arc<FaultRule>, KmsError> {
        new.effect()?;
        if !self.is_allowed.load(Ordering::Relaxed) {
            return Err(KmsError::unsupported(
                "this node allows no fault rules. In a Region for tests, set node.allow_fault_rules \
                 on every node, and restart them",
            ));
        }
        if let Some(name) = new.operations.iter().find(|name| Operation::named(name).is_none()) {
            let message = format!("KMS has no operation '{name:.64}': use a name such as Decrypt");
            return Err(KmsError::validation(message));
        }
        if new.count == Some(0) {
            return Err(KmsError::validation("the count is 0: use at least 1"));
        }
        new.operations.sort();
        new.operations.dedup();
        let principal = new.principal.as_deref().map(principal_arn).transpose()?;
        let owner = principal.as_ref().unwrap_or(&call.caller.principal);
        let key = new.key.as_ref().map(|name| find_key(&call.state, owner, name)).transpose()?;
        let seconds = within("the duration in seconds", new.seconds, FAULT_RULE_SECONDS_MAX)?;
        let added = self.host.now();
        let rule = Arc::new(FaultRule {
            id: hex::encode(self.host.random::<4>()),
            effect: new.effect()?,
            principal,
            key,
            operations: new.operations,
            per_million: within(
                "the share per million",
                new.per_million.unwrap_or(MILLION),
                MILLION,
            )?,
            count: new.count,
            seed: new.seed,
            added,
            expires: Timestamp(added.0 + i64::from(seconds) * 1000),
        });
        self.host.change(call.deadline, Command::AddFaultRule(Arc::clone(&rule))).await?;
        *call.issued.lock() = vec![("faultRuleId", rule.id.clone())];
        Ok(rule)
    }

    /// Removes one rule, or all. Returns how many of them were active.
    pub async fn clear(&self, call: OperatorCall, id: Option<String>) -> Result<usize, KmsError> {
        let active = call.state.fault_rules.active(self.host.now());
        let count = active.filter(|rule| id.as_ref().is_none_or(|id| *id == rule.id)).count();
        if let (Some(id), 0) = (&id, count) {
            return Err(KmsError::not_found(format!("no fault rule '{id:.64}' is active")));
        }
        if !call.state.fault_rules.is_empty() {
            self.host.change(call.deadline, Command::ClearFaultRules(id)).await?;
        }
        Ok(count)
    }

    /// Returns the oldest rule that selects a call on these keys.
    pub(crate) fn select(
        &self,
        state: &State,
        call: &Call,
        keys: &[KeyId],
    ) -> Option<Arc<FaultRule>> {
        let (now, operation) = (self.host.now(), call.request.operation().name());
        let mut matching = state.fault_rules.active(now).filter(|rule| {
            rule.principal.as_ref().is_none_or(|arn| *arn == call.caller.principal)
                && rule.key.is_none_or(|key| keys.contains(&key))
                && (rule.operations.is_empty() || rule.operations.iter().any(|it| it == operation))
        });
        let selects = |rule: &&Arc<FaultRule>| {
            let mut tallies = self.tallies.lock();
            if !tallies.contains_key(&rule.id) {
                tallies.retain(|id, _| self.is_active(id));
            }
            tallies.entry(rule.id.clone()).or_default().selects(rule)
        };
        matching.find(selects).cloned()
    }

    pub(crate) fn is_active(&self, id: &str) -> bool {
        self.host.node.state().fault_rules.active(self.host.now()).any(|rule| rule.id == id)
    }
}

/// Finds a key of any account by its id or ARN, or by an alias in the account of `owner`.
fn find_key(state: &State, owner: &PrincipalArn, text: &str) -> Result<KeyId, KmsError> {
    let region = &state.region.as_ref().ok_or_else(not_initialized)?.region;
    let resolver = KeyResolver { state, region, account: owner.account() };
    let key = match text.parse() {
        Ok(id) => state.key(&id),
        Err(_) => resolver.find(&KeyName { text, member: "keyId", alias: true })?,
    };
    key.map(|key| key.id)
        .ok_or_else(|| KmsError::not_found(format!("{region} has no key '{text:.128}'")))
}
