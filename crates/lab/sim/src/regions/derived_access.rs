//! **Derived access ends with its source, in every Region.** Each Region issues credentials that
//! derive from others, and callers use them in the linked Regions. During the faults, an operator
//! revokes each source at home. Once `WaitForChange` has succeeded in a Region, no call with the
//! derived credential may succeed there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_api::{ActionRequest, GenerateRandomRequest, WaitForChangeRequest};
use keyward_authority::Issuer;
use keyward_model::{ErrorCode, KmsError, PrincipalArn};
use keyward_service::{AccessKeyScope, Caller, Trace};

use super::{Regions, SETUP_TIMEOUT};
use crate::cluster::{Cluster, access_caller, fixed_signing_request, operator};
use crate::rng::SimRng;
use crate::runtime::{HARNESS, JoinHandle};
use crate::sleep;

/// How long a call may take during the faults.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a certificate is valid: longer than clocks are moved ahead.
const VALID_DAYS: u32 = 90;
const ALLOW_RANDOM: &str =
    r#"{"Statement":{"Effect":"Allow","Action":"kms:GenerateRandom","Resource":"*"}}"#;

/// The kind of credential that is revoked, and from which other access was derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// The second of three roles that were assumed one after the other. It is disabled.
    MiddleRole,
    /// An access key, which has begun a session. It is deleted.
    AccessKey,
    /// A certificate that was renewed. It is revoked.
    FirstCertificate,
}

impl SourceKind {
    /// All kinds, in the order of their counters.
    pub const ALL: [Self; 3] = [Self::MiddleRole, Self::AccessKey, Self::FirstCertificate];
}

/// A source of access, and the credentials that must end with it.
pub(super) struct Source {
    kind: SourceKind,
    /// The Region that issued it.
    home: usize,
    /// The role, or the user that has the access key or the certificate.
    principal: PrincipalArn,
    /// The id of the access key, or the serial number in hexadecimal digits. Empty for a role.
    id: String,
    /// The callers, as the other Regions see them.
    callers: Vec<Arc<Caller>>,
}

/// Calls an action of IAM or STS before any fault. Returns the id of the new session, if any.
pub(super) async fn act(
    cluster: &Cluster,
    caller: Arc<Caller>,
    name: &str,
    parameters: &[(&str, &str)],
) -> Result<String, String> {
    let action = Action::named(name).ok_or("an unknown action")?;
    let parameters = parameters.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    let request = ActionRequest { action, parameters };
    let response = cluster.operate(0, |kms| async move {
        let trace = Trace { client: None, request_id: kms.audit().next_request_id() };
        kms.call_action(&caller, &request, &trace, SETUP_TIMEOUT).await
    });
    let response = response.await?;
    Ok(response.0["Credentials"]["AccessKeyId"].as_str().unwrap_or_default().to_owned())
}

/// Creates an access key that is valid in linked Regions.
async fn create_access_key(cluster: &Cluster, user: &PrincipalArn) -> Result<String, String> {
    let arn = user.to_string();
    let created = cluster.operate(0, |kms| async move {
        kms.operate("CreateAccessKey", &operator(), SETUP_TIMEOUT, |call| {
            kms.identities.create_access_key(call, &arn, AccessKeyScope::LinkedRegions)
        })
        .await
    });
    Ok(created.await?.0)
}

/// Creates a role that trusts `caller`, and returns the caller's session of it.
async fn assume_new_role(
    cluster: &Cluster,
    caller: Arc<Caller>,
    name: &str,
) -> Result<Arc<Caller>, String> {
    let (role, arn) =
        (("RoleName", name), access_caller(&format!("role/{name}")).principal.clone());
    let trust = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"sts:AssumeRole"}}}}"#,
        caller.principal
    );
    act(cluster, operator(), "CreateRole", &[role, ("AssumeRolePolicyDocument", &trust)]).await?;
    let policy = [role, ("PolicyName", "use"), ("PolicyDocument", ALLOW_RANDOM)];
    act(cluster, operator(), "PutRolePolicy", &policy).await?;
    let session = [("RoleArn", arn.as_str()), ("RoleSessionName", "simulation")];
    let id = act(cluster, caller, "AssumeRole", &session).await?;
    Ok(Arc::new(Caller::of_access_key(arn, &id)))
}

/// Issues a certificate and renews it. Returns the first serial number, and the caller with the
/// renewed certificate.
async fn renew_new_certificate(
    cluster: &Cluster,
    user: &PrincipalArn,
) -> Result<(String, Arc<Caller>), String> {
    let (arn, request) = (user.clone(), fixed_signing_request()?);
    let renewed = cluster.operate(0, |kms| async move {
        let first = kms
            .operate("IssueCertificate", &operator(), SETUP_TIMEOUT, |call| {
                kms.identities.issue_certificate(call, arn.as_str(), &request, Some(VALID_DAYS))
            })
            .await?;
        let serial = first.serial.iter().map(|byte| format!("{byte:02x}")).collect();
        let holder = Arc::new(Caller::new(arn.clone(), first.serial, first.not_after, Issuer::Own));
        let valid = Duration::from_secs(u64::from(VALID_DAYS) * 86_400);
        let (next, _) = kms
            .operate("RenewCertificate", &holder, SETUP_TIMEOUT, |call| {
                kms.certificates.renew_certificate(call, &request, valid)
            })
            .await?;
        let issuer = Issuer::Region(kms.node().state().region_id());
        Ok((serial, Arc::new(Caller::new(arn, next.serial, next.not_after, issuer))))
    });
    renewed.await
}

impl Source {
    /// Creates a user, the source, and what derives from it.
    async fn create(cluster: &Cluster, home: usize, kind: SourceKind) -> Result<Self, String> {
        let name = format!("{kind:?}-{home}");
        let user = access_caller(&format!("user/{name}")).principal.clone();
        let arn = user.to_string();
        let created = cluster.operate(0, |kms| async move {
            let kinds = ["user".to_owned()];
            kms.operate("CreatePrincipal", &operator(), SETUP_TIMEOUT, |call| {
                kms.identities.create_principal(call, &arn, &kinds, None, None)
            })
            .await
        });
        created.await?;
        let with_key = |id: &str| Arc::new(Caller::of_access_key(user.clone(), id));
        let (principal, id, callers) = match kind {
            SourceKind::MiddleRole => {
                let key = with_key(&create_access_key(cluster, &user).await?);
                let first = assume_new_role(cluster, key, &format!("first-{home}")).await?;
                let middle = assume_new_role(cluster, first, &format!("middle-{home}")).await?;
                let role = middle.principal.clone();
                let last = assume_new_role(cluster, middle, &format!("last-{home}")).await?;
                (role, String::new(), vec![last])
            }
            SourceKind::AccessKey => {
                let id = create_access_key(cluster, &user).await?;
                let session = act(cluster, with_key(&id), "GetSessionToken", &[]).await?;
                let callers = vec![with_key(&id), with_key(&session)];
                (user, id, callers)
            }
            SourceKind::FirstCertificate => {
                let (serial, renewed) = renew_new_certificate(cluster, &user).await?;
                (user, serial, vec![renewed])
            }
        };
        Ok(Self { kind, home, principal, id, callers })
    }

    /// Tries to revoke the source through one node. Returns the change token.
    async fn revoke(&self, cluster: &Cluster, index: usize) -> Result<String, String> {
        let (kind, arn, id) = (self.kind, self.principal.to_string(), self.id.clone());
        let revoked = cluster.operate(index, move |kms| async move {
            let (who, identities) = (operator(), &kms.identities);
            match kind {
                SourceKind::MiddleRole => {
                    kms.operate("DisablePrincipal", &who, TIMEOUT, |call| {
                        identities.set_principal_disabled(call, &arn, true)
                    })
                    .await
                }
                SourceKind::FirstCertificate => {
                    kms.operate("RevokeCertificate", &who, TIMEOUT, |call| {
                        identities.revoke_certificate(call, &arn, &id)
                    })
                    .await
                }
                SourceKind::AccessKey => {
                    // This call fails if an earlier attempt took effect.
                    let _ = kms
                        .operate("DeleteAccessKey", &who, TIMEOUT, |call| {
                            identities.delete_access_key(call, id.clone())
                        })
                        .await;
                    let state = kms.node().admit(TIMEOUT).await.ok();
                    let state = state.filter(|state| state.access_key(&id).is_none());
                    let token = state.and_then(|state| state.change_token(state.feed_head()));
                    let exists = || KmsError::unknown_outcome("the access key may still exist");
                    Ok(token.ok_or_else(exists)?.to_string())
                }
            }
        });
        revoked.await
    }
}

impl Regions {
    /// Creates each kind of source in each Region, before any fault. Waits until the other Regions
    /// admit the derived credentials, because otherwise their rejection would prove nothing.
    pub(super) async fn create_sources(&self) -> Result<Vec<Arc<Source>>, String> {
        let mut sources = Vec::new();
        for (home, cluster) in self.clusters.iter().enumerate() {
            for kind in SourceKind::ALL {
                sources.push(Arc::new(Source::create(cluster, home, kind).await?));
            }
        }
        let end = self.world.now() + SETUP_TIMEOUT;
        for source in &sources {
            for region in self.others(source.home) {
                for caller in &source.callers {
                    while let Err(error) = self.use_derived(source, caller, region).await {
                        if self.world.now() > end {
                            let (arn, name) = (&caller.principal, self.name(region));
                            return Err(format!("{name} does not admit {arn}: {error:?}"));
                        }
                        sleep(RETRY_PAUSE).await;
                    }
                }
            }
        }
        Ok(sources)
    }

    /// Starts the tasks that use and revoke the sources. They run until `ended` is set.
    pub(super) fn start_revocations(
        self: &Arc<Self>,
        sources: &[Arc<Source>],
        mut rng: SimRng,
        faults: Duration,
        ended: &Arc<AtomicBool>,
    ) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        for source in sources {
            let (this, source, ended) = (Arc::clone(self), Arc::clone(source), Arc::clone(ended));
            let (pause, mut rng) = (rng.between_ms(1, 1 + 700 * faults.as_secs()), rng.fork());
            tasks.push(self.world.spawn_in(HARNESS, async move {
                sleep(pause).await;
                let Some(change) = this.revoke(&source, &ended).await else { return };
                let mut users = Vec::new();
                for region in this.others(source.home) {
                    let (regions, source) = (Arc::clone(&this), Arc::clone(&source));
                    let (change, ended, rng) = (change.clone(), Arc::clone(&ended), rng.fork());
                    users.push(this.world.spawn_in(HARNESS, async move {
                        regions.use_revoked(&source, region, change, rng, &ended).await;
                    }));
                }
                for user in users {
                    // A panic is recorded by the world.
                    let _ = user.await;
                }
            }));
        }
        tasks
    }

    fn others(&self, home: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.clusters.len()).filter(move |region| *region != home)
    }

    /// Revokes a source at home. Returns the change token, or `None` if the run ends first.
    async fn revoke(&self, source: &Source, ended: &AtomicBool) -> Option<String> {
        while !ended.load(Ordering::Relaxed) {
            if let Some(index) = self.some_node(source.home)
                && let Ok(change) = source.revoke(&self.clusters[source.home], index).await
            {
                return Some(change);
            }
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Uses the derived credentials in a Region until the run ends: while the revocation is on its
    /// way, right after it has arrived, and then during further faults.
    async fn use_revoked(
        &self,
        source: &Source,
        region: usize,
        change: String,
        mut rng: SimRng,
        ended: &AtomicBool,
    ) {
        let mut has_arrived = false;
        while !ended.load(Ordering::Relaxed) {
            if !has_arrived {
                let wait = WaitForChangeRequest { change: change.clone() };
                let waited = self.call_region(region, wait.into(), TIMEOUT).await;
                has_arrived = matches!(waited, Some(Ok(_)));
            }
            for caller in &source.callers {
                let result = self.use_derived(source, caller, region).await;
                if has_arrived {
                    self.check_revoked(source, caller, region, result);
                }
            }
            sleep(rng.between_ms(50, if has_arrived { 1500 } else { 200 })).await;
        }
    }

    /// Checks the result of a call that began after the revocation had arrived.
    fn check_revoked(
        &self,
        source: &Source,
        caller: &Caller,
        region: usize,
        result: Result<(), Option<KmsError>>,
    ) {
        let (kind, arn, name) = (source.kind, &caller.principal, self.name(region));
        let mut model = self.model.lock();
        // A Region with old disks learns from the others what it has forgotten.
        if model.counters.old_copies > 0 {
            return;
        }
        match result {
            Ok(()) => model.add_violation(format!(
                "DERIVED ACCESS OUTLIVES ITS SOURCE ({kind:?}): {arn} in {name}"
            )),
            // Once the clocks have moved ahead, sessions have expired anyway.
            Err(Some(error)) if error.code == ErrorCode::UnrecognizedClientException => {
                let is_proof = model.counters.dates_reached == 0;
                model.counters.derived_rejected[kind as usize] += u64::from(is_proof);
            }
            Err(_) => {}
        }
    }

    /// Makes a call with a derived credential. The error is `None` if no node responded.
    async fn use_derived(
        &self,
        source: &Source,
        caller: &Arc<Caller>,
        region: usize,
    ) -> Result<(), Option<KmsError>> {
        let request = GenerateRandomRequest { number_of_bytes: Some(8), custom_key_store_id: None };
        let result =
            self.call_region_as(caller, region, request.into(), TIMEOUT).await.ok_or(None)?;
        if let Err(error) = &result
            && error.code == ErrorCode::KMSInternalException
        {
            let (kind, name) = (source.kind, self.name(region));
            self.add_violation(format!("AN UNEXPECTED ERROR ({kind:?}) in {name}: {error:?}"));
        }
        result.map(drop).map_err(Some)
    }
}
