//! Callers whose access is given and revoked repeatedly, while they use a key on all nodes.
//! `invariants/revoked_access.rs` checks their responses.
//!
//! A change with an unknown outcome may take effect at any time, so it excuses all later responses
//! that fit it. Therefore the run continues with another principal after such a change.

use std::convert::identity;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_api::{
    ActionRequest, CreateGrantRequest, CreateKeyRequest, EncryptRequest, PutKeyPolicyRequest,
    Request, Response, RevokeGrantRequest,
};
use keyward_check::{History, OperationOutcome};
use keyward_model::{ErrorCode, KmsError};
use keyward_service::{AccessKeyScope, Call, Caller, Trace};
use parking_lot::Mutex;

use crate::cluster::{Running, access_caller, client, operator};
use crate::invariants::{AccessKind, ObservedResponse};
use crate::plan::{Deletions, Plan};
use crate::rng::SimRng;
use crate::runtime::{HARNESS, JoinHandle};
use crate::simulation::{Simulation, described_key};
use crate::sleep;

/// The number of principals for each kind of access.
const PRINCIPALS: usize = 10;
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
const ALLOW_ENCRYPT: &str =
    r#"{"Statement":{"Effect":"Allow","Action":"kms:Encrypt","Resource":"*"}}"#;

/// A call that changes access.
pub enum AccessChange {
    Key(Box<Request>),
    Action(Arc<Caller>, ActionRequest),
    CreateOutsideUser { arn: String },
    CreateAccessKey { principal: String },
    EndSession { id: String },
}

impl AccessChange {
    pub fn key(request: impl Into<Request>) -> Self {
        Self::Key(Box::new(request.into()))
    }

    fn action(caller: Arc<Caller>, name: &str, parameters: &[(&str, &str)]) -> Self {
        let action = Action::named(name).expect("a known action");
        let parameters = parameters.iter().map(|&(name, value)| (name.into(), value.into()));
        Self::Action(caller, ActionRequest { action, parameters: parameters.collect() })
    }

    pub fn iam(name: &str, parameters: &[(&str, &str)]) -> Self {
        Self::action(operator(), name, parameters)
    }

    pub fn allow_encrypt(action: &str, entity: (&str, &str)) -> Self {
        Self::iam(action, &[entity, ("PolicyName", "use"), ("PolicyDocument", ALLOW_ENCRYPT)])
    }

    /// Makes the call on the given node. Returns the id of the new key, grant, session or access
    /// key, or else an empty string. Returns `None` if the process died.
    pub async fn send(
        self,
        sim: &Arc<Simulation>,
        (index, running): (usize, Running),
        timeout: Duration,
    ) -> Option<Result<String, KmsError>> {
        let (this, process) = (Arc::clone(sim), running.process);
        let call = async move {
            let kms = &running.kms;
            Some(match self {
                Self::Key(request) => {
                    let call = this.call(*request, timeout);
                    this.send((index, &running), call, identity)
                        .await?
                        .map(|response| new_id(&response))
                }
                Self::Action(caller, request) => {
                    let trace = Trace { client: None, request_id: kms.audit().next_request_id() };
                    let result = kms.call_action(&caller, &request, &trace, timeout).await;
                    result.map(|response| {
                        response.0["Credentials"]["AccessKeyId"]
                            .as_str()
                            .unwrap_or_default()
                            .to_owned()
                    })
                }
                Self::CreateOutsideUser { arn } => {
                    let kinds = ["user".to_owned()];
                    kms.operate("CreatePrincipal", &operator(), timeout, |call| {
                        kms.identities.create_principal(call, &arn, &kinds, None, None)
                    })
                    .await
                    .map(|_| String::new())
                }
                Self::CreateAccessKey { principal } => {
                    let scope = AccessKeyScope::Local;
                    kms.operate("CreateAccessKey", &operator(), timeout, |call| {
                        kms.identities.create_access_key(call, &principal, scope)
                    })
                    .await
                    .map(|(id, _)| id)
                }
                Self::EndSession { id } => kms
                    .operate("DeleteAccessKey", &operator(), timeout, |call| {
                        kms.identities.delete_access_key(call, id)
                    })
                    .await
                    .map(|_| String::new()),
            })
        };
        sim.cluster.world.spawn_in(process, call).await.ok().flatten()
    }

    /// Makes the call before any fault.
    pub async fn set_up(self, sim: &Arc<Simulation>) -> Result<String, String> {
        let running = sim.cluster.running(0).ok_or("the node is down")?;
        let result = self.send(sim, (0, running), SETUP_TIMEOUT).await.ok_or("the node died")?;
        result.map_err(|error| format!("{error:?}"))
    }
}

/// Returns the id of a new grant or key, or else an empty string.
fn new_id(response: &Response) -> String {
    match response {
        Response::CreateGrant(grant) => grant.grant_id.clone(),
        other => described_key(other).map(|key| key.key_id.clone()).unwrap_or_default(),
    }
}

/// The only permission of one caller to use a key.
struct Permission {
    kind: AccessKind,
    /// The name of the user or role.
    name: String,
    caller: Arc<Caller>,
    key: String,
    /// Whether the permission is in force.
    history: Mutex<History<bool>>,
}

impl Permission {
    /// Creates the principal, and everything else that the permission needs.
    async fn set_up(
        sim: &Arc<Simulation>,
        kind: AccessKind,
        name: String,
        mut key: String,
    ) -> Result<Self, String> {
        let (user, role) = (("UserName", name.as_str()), ("RoleName", name.as_str()));
        let mut caller = if kind == AccessKind::Session {
            let trust = format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"sts:AssumeRole"}}}}"#,
                client().principal
            );
            AccessChange::iam("CreateRole", &[role, ("AssumeRolePolicyDocument", &trust)])
                .set_up(sim)
                .await?;
            AccessChange::allow_encrypt("PutRolePolicy", role).set_up(sim).await?;
            access_caller(&format!("role/{name}"))
        } else {
            let caller = access_caller(&format!("user/{name}"));
            let arn = caller.principal.to_string();
            AccessChange::CreateOutsideUser { arn }.set_up(sim).await?;
            let policy = ("PolicyArn", "arn:aws:iam::aws:policy/KeywardKeyUser");
            AccessChange::iam("DetachUserPolicy", &[user, policy]).set_up(sim).await?;
            caller
        };
        if kind == AccessKind::KeyPolicy {
            // A late PutKeyPolicy must not replace the policy of the next principal.
            key = AccessChange::key(CreateKeyRequest::default()).set_up(sim).await?;
        }
        if kind == AccessKind::AccessKey {
            AccessChange::allow_encrypt("PutUserPolicy", user).set_up(sim).await?;
            let principal = caller.principal.to_string();
            let id = AccessChange::CreateAccessKey { principal }.set_up(sim).await?;
            caller = Arc::new(Caller::of_access_key(caller.principal.clone(), &id));
        }
        let history = Mutex::new(History::new(kind == AccessKind::AccessKey));
        Ok(Self { kind, name, caller, key, history })
    }

    /// Returns the permission of a new session of this role.
    fn of_session(&self, id: &str, history: History<bool>) -> Self {
        Self {
            kind: self.kind,
            name: self.name.clone(),
            caller: Arc::new(Caller::of_access_key(self.caller.principal.clone(), id)),
            key: self.key.clone(),
            history: Mutex::new(history),
        }
    }

    /// Returns the call that gives or revokes the permission. `id` is the grant or session to revoke.
    fn change(&self, gives: bool, id: &str) -> AccessChange {
        let (key_id, arn) = (self.key.clone(), self.caller.principal.to_string());
        let user = ("UserName", self.name.as_str());
        match (self.kind, gives) {
            (AccessKind::KeyPolicy, _) => {
                let others = if gives { format!(r#","{arn}""#) } else { String::new() };
                let policy = format!(
                    r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":["{}"{others}]}},"Action":"kms:*","Resource":"*"}}}}"#,
                    client().principal
                );
                AccessChange::key(PutKeyPolicyRequest { key_id, policy, ..Default::default() })
            }
            (AccessKind::IamPolicy, true) => AccessChange::allow_encrypt("PutUserPolicy", user),
            (AccessKind::IamPolicy, false) => {
                AccessChange::iam("DeleteUserPolicy", &[user, ("PolicyName", "use")])
            }
            (AccessKind::Grant, true) => AccessChange::key(CreateGrantRequest {
                key_id,
                grantee_principal: arn,
                // Without a name, the id is 32 random bytes, which `no_secrets.rs` takes for a key.
                name: Some(self.name.clone()),
                operations: vec!["Encrypt".to_owned()],
                ..Default::default()
            }),
            (AccessKind::Grant, false) => AccessChange::key(RevokeGrantRequest {
                key_id,
                grant_id: id.to_owned(),
                dry_run: false,
            }),
            (AccessKind::Session, true) => {
                let parameters = [("RoleArn", arn.as_str()), ("RoleSessionName", "simulation")];
                AccessChange::action(client(), "AssumeRole", &parameters)
            }
            (AccessKind::Session, false) => AccessChange::EndSession { id: id.to_owned() },
            (AccessKind::AccessKey, _) => {
                let id = String::from_utf8_lossy(&self.caller.serial);
                let status = if gives { "Active" } else { "Inactive" };
                AccessChange::iam(
                    "UpdateAccessKey",
                    &[user, ("AccessKeyId", &id), ("Status", status)],
                )
            }
        }
    }

    /// Uses the key on every node that runs, and checks the responses as they leave.
    fn use_everywhere(self: &Arc<Self>, sim: &Arc<Simulation>, rng: &mut SimRng) {
        for index in sim.cluster.machines() {
            let Some(running) = sim.cluster.running(index) else { continue };
            // A frozen process gets fewer calls, so that fewer pile up.
            if sim.cluster.is_frozen(index) && rng.permille(800) {
                continue;
            }
            let timeout = Duration::from_millis(rng.pick(&[200, 1000, 4000]));
            let process = running.process;
            let call = Arc::clone(self).use_key(Arc::clone(sim), (index, running), timeout);
            drop(sim.cluster.world.spawn_in(process, call));
        }
    }

    async fn use_key(
        self: Arc<Self>,
        sim: Arc<Simulation>,
        (index, running): (usize, Running),
        timeout: Duration,
    ) {
        let request =
            EncryptRequest { key_id: self.key.clone(), plaintext: vec![1], ..Default::default() };
        let call = Call::new(Arc::clone(&self.caller), request.into(), timeout);
        let (this, node, began) =
            (Arc::clone(&sim), running.kms.node().id(), sim.cluster.world.step());
        let check = move |result: Result<Response, KmsError>| {
            let (world, error) = (&this.cluster.world, result.err());
            world.add_to_trace(u64::from(error.is_none()));
            if error.as_ref().is_some_and(is_unavailable) {
                return;
            }
            let source = format!("{} on node {node}, error {error:?}", self.name);
            let observed =
                ObservedResponse { began, ended: world.step(), node: Some(node), source };
            let mut model = this.model.lock();
            if error.as_ref().is_none_or(|error| self.is_denial(error.code)) {
                model.check_access(self.kind, &self.history.lock(), error.is_none(), &observed);
            } else {
                model.add_access_violation("AN UNEXPECTED ERROR", self.kind, &observed.source);
            }
        };
        sim.send((index, &running), call, check).await;
    }

    fn is_denial(&self, code: ErrorCode) -> bool {
        match self.kind {
            AccessKind::Session if code == ErrorCode::ExpiredTokenException => true,
            AccessKind::Session | AccessKind::AccessKey => {
                code == ErrorCode::UnrecognizedClientException
            }
            _ => code == ErrorCode::AccessDeniedException,
        }
    }
}

/// Returns whether a node could not serve a call, because of a fault.
pub fn is_unavailable(error: &KmsError) -> bool {
    matches!(error.code, ErrorCode::DependencyTimeoutException | ErrorCode::KeyUnavailableException)
}

/// The callers with one kind of access.
struct AccessCallers {
    sim: Arc<Simulation>,
    /// The permissions that callers use, the newest last.
    in_use: Mutex<Vec<Arc<Permission>>>,
    /// Whether time jumps by days in this run, so that a session may expire at any moment.
    time_jumps: bool,
    ended: Arc<AtomicBool>,
}

/// Creates the principals and keys before any fault. Returns the tasks of the callers, which run
/// until `ended` is set.
pub async fn start(
    sim: &Arc<Simulation>,
    mut rng: SimRng,
    plan: &Plan,
    ended: &Arc<AtomicBool>,
) -> Result<Vec<JoinHandle<()>>, String> {
    let key = AccessChange::key(CreateKeyRequest::default()).set_up(sim).await?;
    let mut tasks = Vec::new();
    for kind in AccessKind::ALL {
        let mut permissions = Vec::new();
        for number in 0..PRINCIPALS {
            let name = format!("{kind:?}-{number}");
            permissions.push(Arc::new(Permission::set_up(sim, kind, name, key.clone()).await?));
        }
        let callers = Arc::new(AccessCallers {
            sim: Arc::clone(sim),
            in_use: Mutex::default(),
            time_jumps: matches!(plan.deletions, Deletions::ClockAdvanced | Deletions::LongOutage),
            ended: Arc::clone(ended),
        });
        let world = &sim.cluster.world;
        tasks.push(world.spawn_in(HARNESS, Arc::clone(&callers).use_keys(rng.fork())));
        tasks.push(world.spawn_in(HARNESS, callers.give_and_revoke(permissions, rng.fork())));
    }
    Ok(tasks)
}

impl AccessCallers {
    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Uses the newest permission, and sometimes an older one.
    async fn use_keys(self: Arc<Self>, mut rng: SimRng) {
        while !self.has_ended() {
            sleep(rng.between_ms(40, 140)).await;
            let in_use = self.in_use.lock();
            let Some(newest) = in_use.last() else { continue };
            let chosen = if rng.permille(800) { newest } else { &in_use[rng.index(in_use.len())] };
            chosen.use_everywhere(&self.sim, &mut rng);
        }
    }

    /// Gives and revokes each permission, until one of its changes has an unknown outcome.
    async fn give_and_revoke(self: Arc<Self>, permissions: Vec<Arc<Permission>>, mut rng: SimRng) {
        for permission in permissions {
            if permission.kind != AccessKind::Session {
                self.in_use.lock().push(Arc::clone(&permission));
            }
            while permission.history.lock().is_certain() {
                let Some(id) = self.change(&permission, true, "", &mut rng).await else { break };
                let given = match permission.kind {
                    AccessKind::Session => self.add_session(&permission, &id),
                    _ => Arc::clone(&permission),
                };
                given.use_everywhere(&self.sim, &mut rng);
                if self.change(&given, false, &id, &mut rng).await.is_none() {
                    break;
                }
                given.use_everywhere(&self.sim, &mut rng);
            }
        }
    }

    /// Adds a session that has just begun. It takes over the history of its AssumeRole call.
    fn add_session(&self, role: &Permission, id: &str) -> Arc<Permission> {
        let mut history = std::mem::replace(&mut *role.history.lock(), History::new(false));
        if self.time_jumps {
            history.begin(false, 0);
        }
        let session = Arc::new(role.of_session(id, history));
        self.in_use.lock().push(Arc::clone(&session));
        session
    }

    /// Pauses, and then gives or revokes a permission through random nodes. Returns the result of
    /// [`AccessChange::send`] once the change is acknowledged, and `None` after giving up.
    async fn change(
        &self,
        permission: &Permission,
        gives: bool,
        id: &str,
        rng: &mut SimRng,
    ) -> Option<String> {
        let cluster = &self.sim.cluster;
        let mut pause = rng.between_ms(100, 800);
        while !self.has_ended() {
            sleep(std::mem::replace(&mut pause, Duration::from_millis(50))).await;
            let index = rng.pick(&cluster.members());
            let Some(running) = cluster.running(index) else { continue };
            let timeout = Duration::from_millis(rng.pick(&[1000, 2000, 5000]));
            let write = permission.history.lock().begin(gives, cluster.world.step());
            let result =
                permission.change(gives, id).send(&self.sim, (index, running), timeout).await;
            let mut model = self.sim.model.lock();
            let mut history = permission.history.lock();
            let acknowledged = OperationOutcome::Acknowledged(cluster.world.step());
            match result {
                Some(Ok(id)) => {
                    history.ended(write, acknowledged);
                    return Some(id);
                }
                Some(Err(error)) if !error.outcome_unknown => {
                    history.ended(write, OperationOutcome::Rejected);
                    if is_unavailable(&error) {
                        continue;
                    }
                    // An earlier attempt may have removed the policy, grant or session. Then this
                    // error promises the same as an acknowledgement.
                    if !gives && !history.is_certain() && error.code == ErrorCode::NotFoundException
                    {
                        history.ended(write, acknowledged);
                        return Some(String::new());
                    }
                    let details = format!("a change of {}: {error:?}", permission.name);
                    model.add_access_violation("AN UNEXPECTED ERROR", permission.kind, &details);
                    return None;
                }
                _ => {
                    model.counters.access_unknown += 1;
                    // This call could take effect after any revocation, so none could be checked.
                    if gives {
                        return None;
                    }
                }
            }
        }
        None
    }
}
