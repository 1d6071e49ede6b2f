//! Invalid requests: Decrypt calls that must fail, malformed input, and operators who request
//! invalid quotas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{
    DescribeKeyRequest, Request, ScheduleKeyDeletionRequest, UpdateKeyDescriptionRequest,
};
use keyward_model::KmsError;
use keyward_quota::{Limit, Quota, QuotaName, Scope, Window};
use keyward_service::Kms;

use crate::cluster::{client, operator, quota_caller};
use crate::env::SimEnv;
use crate::invariants::{invalid_decrypts, invalid_input};
use crate::rng::SimRng;
use crate::simulation::{Simulation, decrypt};
use crate::sleep;
use invalid_decrypts::DecryptMistake;
use invalid_input::{InvalidInput, InvalidQuota};

/// How long an invalid call may take.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// The number of a caller whose principal does not exist.
const UNKNOWN_CALLER: u8 = 99;
/// One character more than a description may have.
const DESCRIPTION_TOO_LONG: usize = 8193;

/// What is wrong with a request.
#[derive(Clone, Copy, Debug)]
enum InvalidRequest {
    Decrypt(DecryptMistake),
    Input(InvalidInput),
}

/// Sends invalid requests until `ended`.
pub async fn send_invalid_requests(sim: Arc<Simulation>, mut rng: SimRng, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(50, 350)).await;
        let index = rng.pick(&sim.cluster.members());
        let Some(running) = sim.cluster.running(index) else { continue };
        let Some((request_kind, request)) = choose(&sim, &mut rng) else { continue };
        let (this, process) = (Arc::clone(&sim), running.process);
        drop(sim.cluster.world.spawn_in(process, async move {
            let call = this.call(request, TIMEOUT);
            let sim = Arc::clone(&this);
            let note = move |result| {
                let checked = match request_kind {
                    InvalidRequest::Decrypt(wrong) => invalid_decrypts::check(wrong, &result),
                    InvalidRequest::Input(invalid) => invalid_input::check(invalid, &result),
                };
                let mut model = sim.model.lock();
                model.counters.invalid_requests += 1;
                if let Err(why) = checked {
                    model.add_violation(format!("{why}, on node {}", sim.cluster.id(index)));
                }
            };
            this.send((index, &running), call, note).await
        }));
    }
}

fn choose(sim: &Simulation, rng: &mut SimRng) -> Option<(InvalidRequest, Request)> {
    let model = sim.model.lock();
    let keys = model.keys.len();
    let key_id = model.keys[rng.index(keys)].id.clone();
    let input = |invalid, request| Some((InvalidRequest::Input(invalid), request));
    let which = rng.below(7);
    let wrong = match which {
        0 => {
            let word = rng.next_u64();
            let key_id = format!("{:08x}-0000-4000-8000-{:012x}", word >> 32, word & 0xffff_ffff);
            return input(
                InvalidInput::UnknownKey,
                DescribeKeyRequest { key_id, ..Default::default() }.into(),
            );
        }
        1 => {
            let key_id = rng.pick(&["none", "key/", "1234abcd-12ab", "*"]).to_owned();
            return input(
                InvalidInput::MalformedId,
                DescribeKeyRequest { key_id, ..Default::default() }.into(),
            );
        }
        2 => {
            let description = "x".repeat(DESCRIPTION_TOO_LONG);
            return input(
                InvalidInput::LongDescription,
                UpdateKeyDescriptionRequest { key_id, description }.into(),
            );
        }
        3 => {
            let pending_window_in_days = Some(rng.pick(&[-7, 0, 6, 31, 1000]));
            let request = ScheduleKeyDeletionRequest { key_id, pending_window_in_days };
            return input(InvalidInput::WaitingPeriod, request.into());
        }
        4 => DecryptMistake::Context,
        5 => DecryptMistake::Key,
        _ => DecryptMistake::Bit,
    };
    if model.samples.is_empty() {
        return None;
    }
    let sample = &model.samples[rng.index(model.samples.len())];
    let mut request = decrypt(sample);
    match wrong {
        DecryptMistake::Context => {
            let value = rng.pick(&["Simulation", "simulation ", ""]).to_owned();
            request.encryption_context.insert("purpose".to_owned(), value);
        }
        DecryptMistake::Key => {
            let other = (sample.key + 1 + rng.index(keys - 1)) % keys;
            request.key_id = Some(model.keys[other].id.clone());
        }
        DecryptMistake::Bit => {
            let bit = rng.index(request.ciphertext_blob.len() * 8);
            request.ciphertext_blob[bit / 8] ^= 1 << (bit % 8);
        }
    }
    Some((InvalidRequest::Decrypt(wrong), request.into()))
}

// --- Quotas.

/// A call about quotas.
#[derive(Clone, Debug)]
enum QuotaCall {
    Put(Quota),
    /// By a caller who is not an operator.
    PutByClient(Quota),
    Delete(QuotaName),
    Profile(&'static str),
}

impl QuotaCall {
    async fn send(self, kms: &Kms<SimEnv>) -> Result<(), KmsError> {
        match self {
            Self::Put(quota) => kms
                .operate("SetQuota", &operator(), TIMEOUT, |call| kms.quotas.put_quota(call, quota))
                .await
                .map(drop),
            Self::PutByClient(quota) => kms
                .operate("SetQuota", &client(), TIMEOUT, |call| kms.quotas.put_quota(call, quota))
                .await
                .map(drop),
            Self::Delete(name) => {
                kms.operate("DeleteQuota", &operator(), TIMEOUT, |call| {
                    kms.quotas.delete_quota(call, name)
                })
                .await
            }
            Self::Profile(name) => kms
                .operate("ApplyQuotaProfile", &operator(), TIMEOUT, |call| {
                    kms.quotas.apply_quota_profile(call, name)
                })
                .await
                .map(drop),
        }
    }
}

/// Requests invalid quotas for callers who already have a quota, until `ended`.
pub async fn send_invalid_quotas(sim: Arc<Simulation>, mut rng: SimRng, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(50, 500)).await;
        let index = rng.pick(&sim.cluster.members());
        let Some(running) = sim.cluster.running(index) else { continue };
        let invalid = rng.pick(&InvalidQuota::ALL);
        let name = {
            let meters = sim.invariants.meters();
            meters.names[rng.index(meters.names.len())].clone()
        };
        let call = invalid_quota(invalid, name, &mut rng);
        let this = Arc::clone(&sim);
        drop(sim.cluster.world.spawn_in(running.process, async move {
            let result = call.clone().send(&running.kms).await;
            let mut model = this.model.lock();
            model.counters.invalid_requests += 1;
            if let Err(why) = invalid_input::check(InvalidInput::Quota(invalid), &result) {
                model.add_violation(format!("{why}, on node {}: {call:?}", this.cluster.id(index)));
            }
        }));
    }
}

fn invalid_quota(invalid: InvalidQuota, name: QuotaName, rng: &mut SimRng) -> QuotaCall {
    let limit = |window, limit, burst| Limit { window, limit, burst };
    let valid = 20 + rng.below(100);
    let long_window = rng.pick(&[Window::Minute, Window::Day]);
    let limits = match invalid {
        InvalidQuota::Empty => vec![],
        InvalidQuota::Zero => vec![limit(rng.pick(&Window::ALL), 0, 0)],
        InvalidQuota::ZeroBurst => vec![limit(Window::Second, valid, 0)],
        InvalidQuota::Absurd => {
            let absurd = rng.pick(&[1_000_000_000_001, u64::MAX - 1, u64::MAX]);
            vec![limit(rng.pick(&Window::ALL), absurd, valid)]
        }
        InvalidQuota::AbsurdBurst => {
            vec![limit(Window::Second, valid, rng.pick(&[10_000_001, u64::MAX]))]
        }
        InvalidQuota::SmallBurst => vec![limit(Window::Second, valid * 20 + 1, valid)],
        InvalidQuota::LongBurst => vec![limit(long_window, valid, 1)],
        InvalidQuota::Twice => {
            let window = rng.pick(&Window::ALL);
            let burst = if window == Window::Second { valid } else { 0 };
            vec![limit(window, valid, burst), limit(window, valid + rng.below(2), burst)]
        }
        InvalidQuota::Conflict => {
            vec![limit(long_window, valid - 1, 0), limit(Window::Second, valid, valid)]
        }
        InvalidQuota::NeverReached => {
            let reachable = valid * long_window.seconds() + valid;
            vec![limit(Window::Second, valid, valid), limit(long_window, reachable + 1, 0)]
        }
        InvalidQuota::UnknownProfile => {
            return QuotaCall::Profile(rng.pick(&["", "aws", "us-moon-1", "*"]));
        }
        InvalidQuota::UnknownPrincipal | InvalidQuota::UnknownQuota | InvalidQuota::NoOperator => {
            vec![limit(Window::Second, valid, valid)]
        }
    };
    let unknown = || {
        let scope = Scope::Principal(quota_caller(UNKNOWN_CALLER).principal.clone());
        QuotaName { scope, ..name.clone() }
    };
    match invalid {
        InvalidQuota::UnknownQuota => QuotaCall::Delete(unknown()),
        InvalidQuota::UnknownPrincipal => QuotaCall::Put(unchecked(unknown(), limits)),
        InvalidQuota::NoOperator => QuotaCall::PutByClient(unchecked(name, limits)),
        _ => QuotaCall::Put(unchecked(name, limits)),
    }
}

/// Creates a quota without the checks of `Quota::new`.
fn unchecked(name: QuotaName, limits: Vec<Limit>) -> Quota {
    Quota { name, limits, profile: None, revision: 0 }
}
