//! Rule 2. Credentials derive from each other at random, and their sources end at random. A model
//! knows which credentials must have ended, and the Region must reject each of them.

use keyward_api::Operation;
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, Timestamp};
use serde_json::json;

use crate::common::TIMEOUT;
use crate::world::{Credential, World, arn, assume, shares};

const STEPS: usize = 120;
const USERS: [&str; 3] = ["ann", "ben", "cat"];
const ROLES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone)]
struct Known {
    credential: Credential,
    what: &'static str,
    /// The credential from which this one derives.
    source: Option<usize>,
    has_ended: bool,
}

struct Model<'a> {
    world: &'a World,
    known: Vec<Known>,
}

impl Model<'_> {
    async fn is_accepted(&self, credential: &Credential) -> bool {
        let result = self
            .world
            .call(credential, Operation::GenerateRandom, json!({"NumberOfBytes": 1}))
            .await;
        !result.is_err_and(|error| {
            matches!(
                error.code,
                ErrorCode::UnrecognizedClientException | ErrorCode::ExpiredTokenException
            )
        })
    }

    async fn add(
        &mut self,
        credential: Option<Credential>,
        what: &'static str,
        source: Option<usize>,
    ) {
        let Some(credential) = credential else { return };
        assert!(self.is_accepted(&credential).await, "a new {what} is rejected");
        self.known.push(Known { credential, what, source, has_ended: false });
    }

    /// Ends the credentials that `ends` selects, and all that derive from them.
    fn end(&mut self, ends: impl Fn(usize, &Known) -> bool) {
        for at in 0..self.known.len() {
            let source_has_ended = self.known[at].source.is_some_and(|of| self.known[of].has_ended);
            let has_ended = source_has_ended || ends(at, &self.known[at]);
            self.known[at].has_ended |= has_ended;
        }
    }

    /// Returns the first certificate of a family.
    fn first_of(&self, at: usize) -> usize {
        match self.known[at] {
            Known { what: "renewal", source: Some(source), .. } => self.first_of(source),
            _ => at,
        }
    }

    async fn derive(&mut self, at: usize, step: usize) -> Result<(), String> {
        let (world, by) = (self.world, &self.known[at].credential.clone());
        let user = world.one_of(&USERS);
        match (world.below(10), self.known[at].what) {
            (0..8, "break-glass session") => {
                let key = world.act(by, "CreateAccessKey", &[("UserName", user.into())]).await;
                self.add(key.ok().flatten(), "access key", Some(at)).await;
            }
            (0, _) => {
                self.add(
                    world.certify(&world.operator, user, None, 0).await.ok(),
                    "certificate",
                    None,
                )
                .await
            }
            (1, _) => {
                self.add(
                    world.create_access_key(&world.operator, "app").await.ok(),
                    "access key",
                    None,
                )
                .await
            }
            (2 | 3, "certificate" | "renewal") => {
                let renewal = world.renew(by).await.ok();
                let latest = Timestamp(RealEnv.wall_now_ms() + 3_600_000).plus_days(1);
                if renewal.as_ref().is_some_and(|renewal| renewal.not_after > latest) {
                    return Err(
                        "a renewal lasts longer than the day that the operator chose".into()
                    );
                }
                self.add(renewal, "renewal", Some(at)).await;
            }
            (4, _) => {
                self.add(
                    world.act(by, "GetSessionToken", &[]).await.ok().flatten(),
                    "session",
                    Some(at),
                )
                .await
            }
            (5, _) => {
                let (seal, open) = shares(&format!("secret-{step}"));
                if world.act(&world.operator, "SealBreakGlass", &seal).await.is_ok() {
                    let session = world.act(by, "OpenBreakGlass", &open).await;
                    self.add(session.ok().flatten(), "break-glass session", Some(at)).await;
                }
            }
            _ => {
                let session = world.act(by, "AssumeRole", &assume(world.one_of(&ROLES))).await;
                self.add(session.ok().flatten(), "session", Some(at)).await;
            }
        }
        Ok(())
    }

    async fn revoke(&mut self, at: usize) {
        let (world, Known { credential, what, .. }) = (self.world, self.known[at].clone());
        let (kms, operator, principal) =
            (&world.kms, &world.operator, credential.principal.as_str());
        let (identities, id) =
            (&kms.identities, String::from_utf8_lossy(&credential.serial).into_owned());
        match (world.below(3), what) {
            (_, "break-glass session") => {
                if world.act(operator, "CloseBreakGlass", &[]).await.is_ok() {
                    self.end(|_, one| one.what == what);
                }
            }
            (0 | 1, "certificate" | "renewal") => {
                let serial = hex::encode(&credential.serial);
                let revoke = |call| identities.revoke_certificate(call, principal, &serial);
                if kms.operate("RevokeCertificate", operator, TIMEOUT, revoke).await.is_ok() {
                    let first = self.first_of(at);
                    self.end(|other, _| other == first);
                }
            }
            (0, "access key") => {
                let delete = |call| identities.delete_access_key(call, id);
                if kms.operate("DeleteAccessKey", operator, TIMEOUT, delete).await.is_ok() {
                    self.end(|other, _| other == at);
                }
            }
            // The access key works again, but not its sessions.
            (1, "access key") => {
                for status in ["Inactive", "Active"] {
                    let set = |call| identities.set_access_key_status(call, id.clone(), status);
                    drop(kms.operate("SetAccessKeyStatus", operator, TIMEOUT, set).await);
                }
                self.end(|_, one| one.source == Some(at));
            }
            (0 | 1, _) => {
                let role = world.one_of(&ROLES);
                world.act(operator, "DeleteRole", &[("RoleName", role.into())]).await.unwrap();
                world.create_role(role).await;
                self.end(|_, one| one.credential.principal.as_str() == arn("role", role));
            }
            _ => {
                for (rpc, disabled) in [("DisablePrincipal", true), ("EnablePrincipal", false)] {
                    let set = |call| identities.set_principal_disabled(call, principal, disabled);
                    kms.operate(rpc, operator, TIMEOUT, set).await.unwrap();
                }
                let is_its: Vec<_> = self
                    .known
                    .iter()
                    .map(|one| one.credential.principal == credential.principal)
                    .collect();
                self.end(|own, one| {
                    one.what.ends_with("session")
                        && (is_its[own] || one.source.is_some_and(|of| is_its[of]))
                });
            }
        }
    }
}

pub async fn run(world: &World) -> Result<(), String> {
    let mut model = Model { world, known: Vec::new() };
    for (user, role) in USERS.into_iter().zip(ROLES) {
        world.create_role(role).await;
        model
            .add(
                world.certify(&world.operator, user, Some("user"), 0).await.ok(),
                "certificate",
                None,
            )
            .await;
    }
    for step in 0..STEPS {
        let live: Vec<_> =
            (0..model.known.len()).filter(|at| !model.known[*at].has_ended).collect();
        if live.is_empty() {
            model
                .add(
                    world.certify(&world.operator, world.one_of(&USERS), None, 0).await.ok(),
                    "certificate",
                    None,
                )
                .await;
            continue;
        }
        // Recent credentials are chosen more often, so that chains grow long.
        let at = world.one_of(&live[live.len().saturating_sub(world.one_of(&[2, 256]))..]);
        if world.below(4) > 0 {
            model.derive(at, step).await?;
            continue;
        }
        model.revoke(at).await;
        for one in model.known.iter().filter(|one| one.has_ended) {
            if model.is_accepted(&one.credential).await {
                return Err(format!(
                    "step {step}: a {} of {} outlives its source",
                    one.what, one.credential.principal
                ));
            }
        }
    }
    let has_ended = |one: &Known| one.has_ended && one.source.is_some();
    assert!(
        model.known.iter().any(has_ended),
        "the sequence tests nothing: no derived credential ended"
    );
    Ok(())
}
