//! The calls that the operator makes for key owners and users, and what their results must be.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::{
    CreateKeyRequest, DecryptRequest, DescribeKeyRequest, EncryptRequest, GenerateRandomRequest,
    KeyMetadata, PutKeyPolicyRequest, ReplicateKeyRequest, Request, Response,
    RotateKeyOnDemandRequest,
};
use keyward_model::{ErrorCode, KeyId, KeyState};
use keyward_service::Caller;

use super::{Operator, REGIONS, TIMEOUT};
use crate::cluster::{access_caller, operator};
use crate::regions::callers::MultiRegionChange;
use crate::regions::derived_access::act;
use crate::regions::{MultiRegionSample, Regions};
use crate::simulation::described_key;
use crate::sleep;

const DENY_ALL: &str =
    r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"kms:*","Resource":"*"}}"#;

/// A user of every Region, whom the policy of every key denies.
fn outsider() -> Arc<Caller> {
    access_caller("user/outsider")
}

pub(super) fn visitor(number: usize) -> Arc<Caller> {
    access_caller(&format!("user/visitor-{number}"))
}

fn strict_policy() -> String {
    let statement = |effect: &str, principal: &str| {
        format!(
            r#"{{"Effect":"{effect}","Principal":{{"AWS":"{principal}"}},"Action":"kms:*","Resource":"*"}}"#
        )
    };
    let account = statement("Allow", "arn:aws:iam::111122223333:root");
    let denial = statement("Deny", outsider().principal.as_str());
    format!(r#"{{"Version":"2012-10-17","Statement":[{account},{denial}]}}"#)
}

impl Regions {
    pub(super) async fn succeeds(
        &self,
        at: usize,
        request: impl Into<Request>,
    ) -> Option<Response> {
        self.model.lock().counters.calls += 1;
        self.call_region(at, request.into(), TIMEOUT).await?.ok()
    }

    async fn describe(&self, at: usize, key: KeyId) -> Option<KeyMetadata> {
        let request = DescribeKeyRequest { key_id: key.to_string(), ..Default::default() };
        described_key(&self.succeeds(at, request).await?).cloned()
    }

    pub(super) async fn opens(
        &self,
        caller: &Arc<Caller>,
        at: usize,
        sample: &MultiRegionSample,
    ) -> bool {
        let request = DecryptRequest { ciphertext_blob: sample.blob.clone(), ..Default::default() };
        let result = self.call_region_as(caller, at, request.into(), TIMEOUT).await;
        matches!(&result, Some(Ok(Response::Decrypt(it))) if it.plaintext == sample.plaintext)
    }

    pub(super) async fn visit(&self, at: usize, number: usize) -> Option<Result<(), ErrorCode>> {
        let request = GenerateRandomRequest { number_of_bytes: Some(8), custom_key_store_id: None };
        let result = self.call_region_as(&visitor(number), at, request.into(), TIMEOUT).await?;
        Some(result.map(drop).map_err(|error| error.code))
    }

    /// Encrypts with a key, and returns the id of the material too.
    pub(super) async fn sample(
        &self,
        at: usize,
        key: KeyId,
    ) -> Option<(String, MultiRegionSample)> {
        let plaintext = key.bytes().to_vec();
        let request = EncryptRequest {
            key_id: key.to_string(),
            plaintext: plaintext.clone(),
            ..Default::default()
        };
        let Response::Encrypt(response) = &self.succeeds(at, request).await? else { return None };
        let blob = response.ciphertext_blob.clone();
        let parsed = keyward_hsm::ParsedCiphertext::parse(&blob).expect("a ciphertext");
        Some((
            parsed.material_id().to_string(),
            MultiRegionSample { key, region: at, blob, plaintext },
        ))
    }

    /// Returns how often a visitor was disabled and enabled, by history. Only explains a failure.
    fn disable_counts(&self, at: usize, number: usize) -> Option<Vec<(u8, u64, u64)>> {
        let (state, arn) = (self.leaders_state(at)?, &visitor(number).principal);
        let foreign = || state.foreign_principals_named(arn).next().map(|row| &row.principal);
        let counts = &state.principal(arn).map(|own| &**own).or_else(foreign)?.disable_counts;
        Some(counts.iter().map(|(history, it)| (history[0], it.total, it.lifted)).collect())
    }

    pub(super) async fn create_user(&self, at: usize, user: Arc<Caller>) -> Result<(), String> {
        let created = self.clusters[at].operate(0, move |kms| async move {
            let (who, kinds) = (operator(), ["user".to_owned()]);
            kms.operate("CreatePrincipal", &who, TIMEOUT, |call| {
                kms.identities.create_principal(call, user.principal.as_str(), &kinds, None, None)
            })
            .await
        });
        created.await.map(drop)
    }

    pub(super) async fn set_visitor_disabled(
        &self,
        at: usize,
        number: usize,
        disabled: bool,
    ) -> bool {
        let changed = self.clusters[at].operate(0, move |kms| async move {
            let (who, arn) = (operator(), visitor(number).principal.to_string());
            kms.operate("DisablePrincipal", &who, TIMEOUT, |call| {
                kms.identities.set_principal_disabled(call, &arn, disabled)
            })
            .await
        });
        changed.await.is_ok()
    }

    /// Gives a key the policy that every key of these runs has.
    async fn put_strict_policy(&self, at: usize, key: KeyId) {
        let (key_id, policy) = (key.to_string(), strict_policy());
        self.succeeds(at, PutKeyPolicyRequest { key_id, policy, ..Default::default() }).await;
    }
}

impl Operator {
    pub(super) async fn create_outsiders(&self) -> Result<(), String> {
        for at in 0..REGIONS {
            self.regions.create_user(at, outsider()).await?;
        }
        Ok(())
    }

    pub(super) async fn create_key(&mut self, at: usize, is_multi_region: bool) -> Option<KeyId> {
        let (multi_region, policy) = (Some(is_multi_region), Some(strict_policy()));
        let request = CreateKeyRequest { multi_region, policy, ..Default::default() };
        let key = described_key(&self.regions.succeeds(at, request).await?)?.key_id.parse().ok()?;
        self.oracle.keys.push(key);
        Some(key)
    }

    pub(super) async fn replicate(&self, at: usize, key: KeyId, to: usize) -> bool {
        let request = ReplicateKeyRequest {
            key_id: key.to_string(),
            replica_region: self.regions.name(to).to_string(),
            policy: Some(strict_policy()),
            ..Default::default()
        };
        self.regions.succeeds(at, request).await.is_some()
    }

    /// Rotates a key without waiting for any other Region.
    pub(super) async fn rotate(&self, at: usize, key: KeyId) -> bool {
        let shared =
            self.regions.describe(at, key).await.and_then(|it| it.multi_region_configuration);
        let without_regions =
            shared.into_iter().flat_map(|it| it.replica_keys).map(|it| it.region).collect();
        let request = RotateKeyOnDemandRequest { key_id: key.to_string(), without_regions };
        let is_done = self.regions.succeeds(at, request).await.is_some();
        self.regions.model.lock().counters.rotated += u64::from(is_done);
        is_done
    }

    /// Rotates a key. If new material then encrypts, each replica that worked before must have it.
    pub(super) async fn rotate_with_replicas(&self, at: usize, key: KeyId) -> Result<bool, String> {
        let regions = &self.regions;
        let shared = regions.describe(at, key).await.and_then(|it| it.multi_region_configuration);
        let listed: Vec<_> = shared.into_iter().flat_map(|it| it.replica_keys).collect();
        let mut replicas = Vec::new();
        for other in 0..REGIONS {
            if listed.iter().any(|replica| replica.region == regions.name(other).as_str()) {
                replicas.extend(regions.sample(other, key).await.map(|_| other));
            }
        }
        let request = RotateKeyOnDemandRequest { key_id: key.to_string(), ..Default::default() };
        if replicas.is_empty() || regions.succeeds(at, request).await.is_none() {
            return Ok(false);
        }
        sleep(Duration::from_millis(400)).await;
        let Some((material, sample)) = regions.sample(at, key).await else { return Ok(false) };
        let is_new = self.oracle.samples.iter().all(|(known, _)| *known != material);
        for other in replicas {
            if is_new && !regions.opens(&regions.caller, other, &sample).await {
                let name = regions.name(other);
                return Err(format!("A MATERIAL ENCRYPTS TOO EARLY: {name} lacks it for {key}"));
            }
        }
        Ok(is_new)
    }

    /// Schedules the deletion of a key, or cancels it and enables the key.
    pub(super) async fn change_deletion(&mut self, at: usize, key: KeyId) -> String {
        if self.regions.change(at, &MultiRegionChange::CancelDeletion(key)).await {
            self.oracle.unwanted.remove(&key);
            self.regions.change(at, &MultiRegionChange::SetEnabled(key, true)).await;
            return format!("the deletion of {key} is cancelled");
        }
        let is_done = self.regions.change(at, &MultiRegionChange::ScheduleDeletion(key)).await;
        self.oracle.unwanted.extend(is_done.then_some(key));
        format!("the deletion of {key} is scheduled: {is_done}")
    }

    /// Cancels the overdue deletions that a Region reports, unless their owners want them.
    pub(super) async fn cancel_old_deletions(&self, at: usize) {
        for key in self.regions.clusters[at].overdue_deletions(0).await {
            if !self.oracle.given_up.contains(&key) {
                self.regions.change(at, &MultiRegionChange::CancelDeletion(key)).await;
            }
        }
    }

    pub(super) async fn create_visitor(&mut self, at: usize) -> String {
        let number = self.oracle.visitors.len();
        self.oracle.visitors.push(at);
        let created = self.regions.create_user(at, visitor(number)).await;
        format!("{} creates visitor {number}: {created:?}", self.regions.name(at))
    }

    /// Creates some users who never call. `step` makes their names unique.
    pub(super) async fn create_bystanders(&mut self, at: usize, step: u32) -> String {
        let mut created = 0;
        for number in 0..self.rng.below(20) {
            let user = access_caller(&format!("user/bystander-{step}-{number}"));
            created += u32::from(self.regions.create_user(at, user).await.is_ok());
        }
        format!("{created} users are created")
    }

    /// Disables a visitor in a Region, or enables one at home.
    pub(super) async fn change_visitor(&mut self, at: usize) -> String {
        if self.oracle.visitors.is_empty() {
            return self.create_visitor(at).await;
        }
        let (number, disabled) =
            (self.rng.index(self.oracle.visitors.len()), self.rng.permille(600));
        let at = if disabled { at } else { self.oracle.visitors[number] };
        let is_done = self.regions.set_visitor_disabled(at, number, disabled).await;
        if !disabled {
            let of_images = self.images.iter_mut().flatten().map(|image| &mut image.seen);
            for seen in of_images.chain(&mut self.oracle.seen) {
                seen.disabled.remove(&number);
                seen.denied.remove(&number);
            }
            self.oracle.barred.remove(&number);
        } else if is_done {
            self.oracle.seen[at].disabled.insert(number);
            self.regions.model.lock().counters.principals_disabled += 1;
        }
        format!("{} sets visitor {number} to disabled={disabled}: {is_done}", self.regions.name(at))
    }

    /// Gives a visitor a tag, or a policy that denies everything.
    pub(super) async fn change_permissions(&mut self, at: usize) -> String {
        if self.oracle.visitors.len() < 3 {
            return self.create_visitor(at).await;
        }
        // The others keep their permissions, so that their calls show whether they are disabled.
        let number = 1 + self.rng.index(2);
        let (home, name) = (self.oracle.visitors[number], format!("visitor-{number}"));
        let (action, [first, second]) = if self.oracle.barred.insert(number) {
            ("PutUserPolicy", [("PolicyName", "barred"), ("PolicyDocument", DENY_ALL)])
        } else {
            ("TagUser", [("Tags.member.1.Key", "team"), ("Tags.member.1.Value", "a")])
        };
        let parameters = [("UserName", name.as_str()), first, second];
        let done = act(&self.regions.clusters[home], operator(), action, &parameters).await;
        format!("{} calls {action} for visitor {number}: {done:?}", self.regions.name(home))
    }

    /// Uses every key, every visitor and every object in every Region.
    pub(super) async fn look_around(&mut self) -> Result<(), String> {
        for at in 0..REGIONS {
            for key in self.oracle.keys.clone() {
                self.use_key(at, key).await?;
            }
            for number in 0..self.oracle.visitors.len() {
                self.send_visitor(at, number).await?;
            }
            self.look_at_objects(at).await?;
        }
        Ok(())
    }

    async fn send_visitor(&mut self, at: usize, number: usize) -> Result<(), String> {
        let (name, seen) = (self.regions.name(at), &mut self.oracle.seen[at]);
        match self.regions.visit(at, number).await {
            Some(Ok(())) if seen.disabled.contains(&number) => {
                return Err(format!("A DISABLED CALLER IS ADMITTED: visitor {number} in {name}"));
            }
            Some(Ok(())) if seen.denied.contains(&number) => {
                return Err(format!("A DENIED CALLER IS ADMITTED: visitor {number} in {name}"));
            }
            Some(Ok(())) => drop(seen.admitted.insert(number)),
            Some(Err(ErrorCode::AccessDeniedException)) => {
                seen.denied.extend(self.oracle.barred.get(&number));
            }
            _ => {}
        }
        Ok(())
    }

    async fn use_key(&mut self, at: usize, key: KeyId) -> Result<(), String> {
        let regions = Arc::clone(&self.regions);
        let Some((material, sample)) = regions.sample(at, key).await else { return Ok(()) };
        let name = regions.name(at);
        if !self.oracle.seen[at].encrypts_with(key, &material) {
            return Err(format!(
                "A ROTATION IS UNDONE: {key} in {name} encrypts with {material} again"
            ));
        }
        if regions.opens(&outsider(), at, &sample).await {
            return Err(format!("A DENIED CALLER DECRYPTS: with {key} in {name}"));
        }
        let samples = &mut self.oracle.samples;
        let known = samples.iter().position(|(known, _)| *known == material);
        self.oracle.seen[at].samples.insert(known.unwrap_or(samples.len()));
        samples.extend(known.is_none().then_some((material, sample)));
        Ok(())
    }

    /// Describes the visitors whom only some Regions admit, or one that all must reject.
    pub(super) async fn differences_in_access(&self) -> Vec<String> {
        let mut differences = Vec::new();
        for number in 0..self.oracle.visitors.len() {
            let mut admits = Vec::new();
            for at in 0..REGIONS {
                admits.push(self.regions.visit(at, number).await == Some(Ok(())));
            }
            let is_revoked = self
                .oracle
                .seen
                .iter()
                .any(|seen| seen.disabled.contains(&number) || seen.denied.contains(&number));
            if admits.contains(&true) && (is_revoked || admits.contains(&false)) {
                let counts: Vec<_> =
                    (0..REGIONS).map(|at| self.regions.disable_counts(at, number)).collect();
                differences.push(format!(
                    "visitor {number} (revoked: {is_revoked}) is admitted: {admits:?}, with {counts:?}"
                ));
            }
        }
        differences
    }

    /// Makes every key that still exists usable, as its owner would.
    pub(super) async fn reopen_everything(&self) {
        for (at, key) in
            (0..REGIONS).flat_map(|at| self.oracle.keys.iter().map(move |key| (at, *key)))
        {
            self.regions.put_strict_policy(at, key).await;
            for state in [KeyState::PendingDeletion, KeyState::Disabled] {
                self.regions.restore_key(at, key, state).await;
            }
        }
    }

    /// Checks that each Region decrypts what it had when its present state was made, and all Regions
    /// with the key what any of them had.
    pub(super) async fn check_ciphertexts(&self) -> Result<(), String> {
        for (number, (_, sample)) in self.oracle.samples.iter().enumerate() {
            let (key, had) =
                (sample.key, |at: usize| self.oracle.seen[at].samples.contains(&number));
            for at in (0..REGIONS)
                .filter(|_| (0..REGIONS).any(had) && !self.oracle.given_up.contains(&key))
            {
                let (name, exists) =
                    (self.regions.name(at), self.regions.describe(at, key).await.is_some());
                if had(at) && !exists {
                    return Err(format!("A KEY IS LOST: {key} in {name}"));
                }
                if exists && !self.regions.opens(&self.regions.caller, at, sample).await {
                    return Err(format!(
                        "A CIPHERTEXT DOES NOT DECRYPT at the end: of {key} in {name}"
                    ));
                }
                self.regions.model.lock().counters.decrypted_elsewhere +=
                    u64::from(exists && at != sample.region);
            }
        }
        Ok(())
    }
}
