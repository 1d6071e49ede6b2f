//! Callers that retry changes as an SDK does: with one invocation id, on any node, after an error or
//! a lost response, and while an earlier attempt is still in progress. `invariants/retries.rs` checks
//! their responses.

use std::convert::identity;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_api::{
    ActionRequest, CreateAliasRequest, CreateGrantRequest, CreateKeyRequest, DeleteAliasRequest,
    Request, RotateKeyOnDemandRequest,
};
use keyward_service::{Call, InvocationId, Trace};
use parking_lot::Mutex;

use crate::cluster::{client, operator};
use crate::invariants::retries;
use crate::rng::SimRng;
use crate::runtime::JoinHandle;
use crate::simulation::{Simulation, described_key};
use crate::sleep;

/// Keeps the users and groups within the limits of an account.
const ROUNDS_MAX: usize = 100;
/// The changes of one round, in order. A second execution of each would show: it creates something
/// more, or fails.
const STEPS: [&str; 9] = [
    "CreateKey",
    "CreateGrant",
    "RotateKeyOnDemand",
    "CreateAlias",
    "DeleteAlias",
    "CreateUser",
    "CreateAccessKey",
    "CreateGroup",
    "DeleteGroup",
];

/// One call, and what its attempts have returned.
pub struct RetriedCall {
    sim: Arc<Simulation>,
    operation: &'static str,
    /// The name of everything that the round creates.
    name: String,
    /// The round's key, once it is known.
    key: Mutex<String>,
    /// The first response, even if the client has not received it.
    response: Mutex<Option<String>>,
}

impl RetriedCall {
    pub fn new(sim: &Arc<Simulation>, operation: &'static str, name: &str, key: &str) -> Arc<Self> {
        Arc::new(Self {
            sim: Arc::clone(sim),
            operation,
            name: name.to_owned(),
            key: Mutex::new(key.to_owned()),
            response: Mutex::new(None),
        })
    }

    /// Returns `None` for an action of IAM.
    fn request(&self) -> Option<Request> {
        let (key_id, alias_name) = (self.key.lock().clone(), format!("alias/{}", self.name));
        Some(match self.operation {
            "CreateKey" => {
                CreateKeyRequest { description: Some(self.name.clone()), ..Default::default() }
                    .into()
            }
            "CreateGrant" => CreateGrantRequest {
                key_id,
                grantee_principal: client().principal.to_string(),
                operations: vec!["Encrypt".to_owned()],
                ..Default::default()
            }
            .into(),
            "RotateKeyOnDemand" => RotateKeyOnDemandRequest { key_id, ..Default::default() }.into(),
            "CreateAlias" => CreateAliasRequest { alias_name, target_key_id: key_id }.into(),
            "DeleteAlias" => DeleteAliasRequest { alias_name }.into(),
            _ => return None,
        })
    }

    fn action(&self) -> ActionRequest {
        let parameter = if self.operation.ends_with("Group") { "GroupName" } else { "UserName" };
        ActionRequest {
            action: Action::named(self.operation).expect("a known action"),
            parameters: [(parameter.to_owned(), self.name.clone())].into(),
        }
    }

    /// Starts an attempt on a machine, if its node runs. The task returns whether it succeeded.
    pub fn attempt(
        self: &Arc<Self>,
        machine: usize,
        timeout: Duration,
    ) -> Option<JoinHandle<bool>> {
        let (this, running) = (Arc::clone(self), self.sim.cluster.running(machine)?);
        Some(self.sim.cluster.world.spawn_in(running.process, async move {
            let (sim, kms) = (&this.sim, &running.kms);
            // All calls of a round have the same id: their requests tell them apart.
            let invocation_id = InvocationId::of(this.name.as_bytes());
            let result = match this.request() {
                Some(request) => {
                    let call = Call { invocation_id, ..sim.call(request, timeout) };
                    let Some(result) = sim.send((machine, &running), call, identity).await else {
                        return false;
                    };
                    if let Some(key) = result.as_ref().ok().and_then(described_key) {
                        retries::check_visible(&sim.cluster, &mut sim.model.lock(), &key.key_id);
                        this.key.lock().clone_from(&key.key_id);
                    }
                    result.map(|response| format!("{response:?}"))
                }
                None => {
                    let trace = Trace { client: None, request_id: kms.audit().next_request_id() };
                    let (caller, request) = (operator(), this.action());
                    let call = kms.invoke_action(&caller, &request, &trace, timeout, invocation_id);
                    call.await.map(|response| response.0.to_string())
                }
            };
            let (succeeded, call) = (result.is_ok(), format!("{} {}", this.operation, this.name));
            let (mut model, mut first) = (sim.model.lock(), this.response.lock());
            model.counters.repeated_responses += u64::from(succeeded && first.is_some());
            retries::check_attempt(&mut model, &call, &mut first, result);
            succeeded
        }))
    }

    /// Retries until the client has a response. Returns false if the run ends first.
    async fn complete(self: &Arc<Self>, rng: &mut SimRng, ended: &AtomicBool) -> bool {
        while !ended.load(Ordering::Relaxed) {
            let timeout = Duration::from_millis(rng.pick(&[20, 300, 2000]));
            let attempt = self.attempt(rng.pick(&self.sim.cluster.members()), timeout);
            // The client may give up on an attempt at once, or lose its response.
            if let Some(attempt) = attempt.filter(|_| rng.permille(700))
                && attempt.await.unwrap_or(false)
                && rng.permille(500)
            {
                return true;
            }
            sleep(rng.between_ms(0, 40)).await;
        }
        false
    }
}

/// Makes rounds of changes, until the run ends. Then checks that each was made once.
pub async fn retry_changes(sim: Arc<Simulation>, mut rng: SimRng, ended: Arc<AtomicBool>) {
    let mut names = Vec::new();
    'rounds: for round in 0..ROUNDS_MAX {
        let (name, mut key) = (format!("retried-{round}"), String::new());
        names.push(name.clone());
        for operation in STEPS {
            let call = RetriedCall::new(&sim, operation, &name, &key);
            if !call.complete(&mut rng, &ended).await {
                break 'rounds;
            }
            key = call.key.lock().clone();
        }
    }
    for running in sim.cluster.machines().filter_map(|machine| sim.cluster.running(machine)) {
        for name in &names {
            retries::check_made_once(&running.kms.node().state(), &mut sim.model.lock(), name);
        }
    }
}
