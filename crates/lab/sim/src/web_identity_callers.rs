//! Workloads that get sessions for tokens, while their provider is deleted and created again.
//!
//! **No call succeeds with a session whose provider was deleted before the call began** (invariant
//! 3), and no token gets a session then. Until a deletion begins, the sessions work.
//!
//! A change with an unknown outcome may take effect at any time. So after one, the run continues
//! with another issuer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_api::{ActionRequest, CreateKeyRequest, EncryptRequest, Response};
use keyward_check::Step;
use keyward_model::{ErrorCode, KmsError};
use keyward_oidc::Issuer;
use keyward_oidc::mint::{Signer, claims, discovery, key_set};
use keyward_raft::BoxFuture;
use keyward_service::{Call, Caller, FetchError, IssuerClient, IssuerRequest, Trace};
use parking_lot::Mutex;

use crate::access_callers::{AccessChange, is_unavailable};
use crate::cluster::access_caller;
use crate::rng::SimRng;
use crate::runtime::{HARNESS, JoinHandle};
use crate::simulation::Simulation;
use crate::sleep;

const ISSUERS: usize = 20;
const ROLE: &str = "workload";
const AUDIENCE: &str = "sts.amazonaws.com";
const TIMEOUT: Duration = Duration::from_secs(3);
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

fn signer() -> Signer {
    Signer::new(0, "simulation")
}

fn issuer(number: usize) -> Issuer {
    Issuer::from_name(&format!("issuer-{number}.example")).expect("an issuer")
}

fn provider_arn(issuer: &Issuer) -> String {
    format!("arn:aws:iam::111122223333:oidc-provider/{}", issuer.name())
}

/// Serves the documents of every issuer.
pub struct SimulatedIssuers;

impl IssuerClient for SimulatedIssuers {
    fn get<'a>(
        &'a self,
        request: &'a IssuerRequest<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, FetchError>> {
        Box::pin(async move {
            sleep(Duration::from_millis(20)).await;
            let document = match request.url.as_str().strip_suffix(DISCOVERY_PATH) {
                Some(issuer) => discovery(&Issuer::parse(issuer).expect("an issuer")),
                None => key_set(&[&signer()]).to_json(),
            };
            Ok(document.into_bytes())
        })
    }
}

/// What the callers know of the deletion of a session's provider.
#[derive(Clone, Copy, Debug)]
enum Deletion {
    NotBegun,
    Possible,
    Acknowledged(Step),
}

struct Session {
    caller: Arc<Caller>,
    deletion: Arc<Mutex<Deletion>>,
}

struct Workloads {
    sim: Arc<Simulation>,
    key: String,
    signer: Signer,
    /// All sessions, the newest last.
    sessions: Mutex<Vec<Arc<Session>>>,
    ended: Arc<AtomicBool>,
}

/// Creates the role and the key before any fault. Returns the tasks of the callers, which run until
/// `ended` is set.
pub async fn start(
    sim: &Arc<Simulation>,
    mut rng: SimRng,
    ended: &Arc<AtomicBool>,
) -> Result<Vec<JoinHandle<()>>, String> {
    let providers: Vec<_> = (0..ISSUERS).map(|number| provider_arn(&issuer(number))).collect();
    let trust = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"Federated":{providers:?}}},"Action":"sts:AssumeRoleWithWebIdentity"}}}}"#
    );
    let role = ("RoleName", ROLE);
    let create = AccessChange::iam("CreateRole", &[role, ("AssumeRolePolicyDocument", &trust)]);
    create.set_up(sim).await?;
    AccessChange::allow_encrypt("PutRolePolicy", role).set_up(sim).await?;
    let workloads = Arc::new(Workloads {
        sim: Arc::clone(sim),
        key: AccessChange::key(CreateKeyRequest::default()).set_up(sim).await?,
        signer: signer(),
        sessions: Mutex::default(),
        ended: Arc::clone(ended),
    });
    let world = &sim.cluster.world;
    Ok(vec![
        world.spawn_in(HARNESS, Arc::clone(&workloads).use_sessions(rng.fork())),
        world.spawn_in(HARNESS, workloads.replace_providers(rng)),
    ])
}

impl Workloads {
    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    fn violation(&self, text: String) {
        self.sim.model.lock().add_violation(text);
    }

    async fn replace_providers(self: Arc<Self>, mut rng: SimRng) {
        for number in 0..ISSUERS {
            while self.create_and_delete(&issuer(number), &mut rng).await.is_some() {}
        }
    }

    /// Runs the life of one provider. Returns `None` if an outcome is unknown, or the run has ended.
    async fn create_and_delete(self: &Arc<Self>, issuer: &Issuer, rng: &mut SimRng) -> Option<()> {
        let keys = key_set(&[&self.signer]).to_json();
        let mut create = vec![("Url", issuer.url()), ("ClientIDList.member.1", AUDIENCE)];
        // Half of the providers get a key set. For the others, nodes fetch the keys.
        create.extend(rng.permille(500).then_some(("KeySet", keys.as_str())));
        self.change("CreateOpenIDConnectProvider", &create, rng).await?;
        // The sessions of the last provider with this ARN must not come back.
        self.use_newest();
        let deletion = Arc::new(Mutex::new(Deletion::NotBegun));
        for _ in 0..2 {
            if let Some(caller) = self.assume_role(issuer, rng).await {
                let deletion = Arc::clone(&deletion);
                self.sessions.lock().push(Arc::new(Session { caller, deletion }));
                self.use_newest();
            }
        }
        sleep(rng.between_ms(100, 600)).await;
        *deletion.lock() = Deletion::Possible;
        let arn = provider_arn(issuer);
        let delete = [("OpenIDConnectProviderArn", arn.as_str())];
        self.change("DeleteOpenIDConnectProvider", &delete, rng).await?;
        *deletion.lock() = Deletion::Acknowledged(self.sim.cluster.world.step());
        self.use_newest();
        if self.assume_role(issuer, rng).await.is_some() {
            self.violation(format!("A DELETED PROVIDER GIVES A SESSION: {arn}"));
        }
        Some(())
    }

    /// Makes a change through random nodes, until it is acknowledged or its outcome is unknown.
    async fn change(&self, action: &str, input: &[(&str, &str)], rng: &mut SimRng) -> Option<()> {
        while !self.has_ended() {
            sleep(Duration::from_millis(50)).await;
            let index = rng.pick(&self.sim.cluster.members());
            let Some(running) = self.sim.cluster.running(index) else { continue };
            let change = AccessChange::iam(action, input);
            match change.send(&self.sim, (index, running), TIMEOUT).await? {
                Ok(_) => return Some(()),
                Err(error) if error.outcome_unknown => break,
                Err(error) if is_unavailable(&error) => {}
                Err(error) => {
                    self.violation(format!("AN UNEXPECTED ERROR of {action}: {error:?}"));
                    break;
                }
            }
        }
        None
    }

    /// Asks a random node for a session, once.
    async fn assume_role(&self, issuer: &Issuer, rng: &mut SimRng) -> Option<Arc<Caller>> {
        let cluster = &self.sim.cluster;
        let running = cluster.running(rng.pick(&cluster.members()))?;
        let (kms, role) = (running.kms, access_caller(&format!("role/{ROLE}")).principal.clone());
        let token = self.signer.sign(&claims(issuer, "pod", AUDIENCE, kms.node().region_now()));
        let parameters =
            [("RoleArn", role.as_str()), ("RoleSessionName", "pod"), ("WebIdentityToken", &token)];
        let request = ActionRequest {
            action: Action::named("AssumeRoleWithWebIdentity").expect("a known action"),
            parameters: parameters.map(|(name, value)| (name.into(), value.into())).into(),
        };
        let call = cluster.world.spawn_in(running.process, async move {
            let trace = Trace { client: None, request_id: kms.audit().next_request_id() };
            kms.assume_role_with_web_identity(&request, &trace, TIMEOUT).await
        });
        let response = call.await.ok()?.ok()?;
        let id = response.0["Credentials"]["AccessKeyId"].as_str()?;
        Some(Arc::new(Caller::of_access_key(role, id)))
    }

    /// Uses the newest session, and sometimes an older one.
    async fn use_sessions(self: Arc<Self>, mut rng: SimRng) {
        while !self.has_ended() {
            sleep(rng.between_ms(40, 140)).await;
            let sessions = self.sessions.lock();
            let Some(newest) = sessions.last() else { continue };
            let any = &sessions[rng.index(sessions.len())];
            self.use_everywhere(if rng.permille(700) { newest } else { any });
        }
    }

    fn use_newest(self: &Arc<Self>) {
        if let Some(session) = self.sessions.lock().last() {
            self.use_everywhere(session);
        }
    }

    /// Uses the key on every node that runs, and checks the responses as they leave.
    fn use_everywhere(self: &Arc<Self>, session: &Arc<Session>) {
        let cluster = &self.sim.cluster;
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let (this, session) = (Arc::clone(self), Arc::clone(session));
            drop(cluster.world.spawn_in(running.process, async move {
                let (key_id, plaintext) = (this.key.clone(), vec![1]);
                let request = EncryptRequest { key_id, plaintext, ..Default::default() };
                let call = Call::new(Arc::clone(&session.caller), request.into(), TIMEOUT);
                let sim = Arc::clone(&this.sim);
                let began = sim.cluster.world.step();
                let check = move |result| this.check(&session, index, began, result);
                sim.send((index, &running), call, check).await;
            }));
        }
    }

    fn check(
        &self,
        session: &Session,
        index: usize,
        began: Step,
        result: Result<Response, KmsError>,
    ) {
        let (cluster, error) = (&self.sim.cluster, result.err());
        cluster.world.add_to_trace(u64::from(error.is_none()));
        if error.as_ref().is_some_and(is_unavailable) {
            return;
        }
        let (mut model, deletion) = (self.sim.model.lock(), *session.deletion.lock());
        let has_ended = matches!(deletion, Deletion::Acknowledged(at) if at < began);
        let rule = match (error.as_ref().map(|error| error.code), deletion) {
            (None, _) if has_ended => "A SESSION OUTLIVES ITS PROVIDER",
            (None, _) => return model.counters.web_sessions_used += 1,
            (Some(_), Deletion::NotBegun) => "A VALID SESSION IS REJECTED",
            (Some(ErrorCode::UnrecognizedClientException), _) => {
                return model.counters.web_sessions_ended += u64::from(has_ended);
            }
            (Some(_), _) => "AN UNEXPECTED ERROR",
        };
        let node = cluster.id(index);
        model.add_violation(format!("{rule}: node {node}, step {began}, {deletion:?}, {error:?}"));
    }
}
