//! Proves that the keys of a rehearsal work, by using each key material once, and opening each object.

use std::sync::Arc;
use std::time::Duration;

use keyward_hsm::{
    BackingKey, CanonicalContext, Hsm, HsmError, KeyOperation, ParsedCiphertext, SealedToken,
    StoredObject,
};
use keyward_model::{AccountId, KeyId, KeyMaterialId, KeyType, KmsError, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{Key, Material, State};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::errors::{invalid_state, not_initialized};

/// A page ends after the key with which it has this many materials and findings.
const PAGE_ENTRIES_MAX: usize = 1000;
/// A page also ends after this time, or after a quarter of the caller's timeout.
const PAGE_TIME_MAX: Duration = Duration::from_secs(2);
const MESSAGE: &[u8] = b"keyward rehearsal";

/// Why a material does not work. No error of the HSM or of an algorithm contains a secret.
type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The results for some keys.
#[derive(Debug, Default)]
pub struct TestedKeys {
    /// The number of keys in this page.
    pub keys: u64,
    /// The number of their materials that have worked.
    pub passed: u64,
    /// The keys and materials that have failed the test.
    pub failed: Vec<MaterialFinding>,
    /// The keys and materials that a rehearsal cannot test.
    pub untested: Vec<MaterialFinding>,
    /// Where the next page begins. `None` after the last key.
    pub next_marker: Option<String>,
}

/// A key material that has failed the test, or could not be tested.
#[derive(Debug)]
pub struct MaterialFinding {
    /// The key.
    pub key_arn: String,
    /// `None` if the finding is about the whole key.
    pub material: Option<KeyMaterialId>,
    /// Why the material has failed, or was not tested.
    pub reason: String,
}

impl<E: NodeEnv> Cluster<E> {
    /// Allows the multi-Region keys of a rehearsal, which has no other Region to ask. Does nothing
    /// in another Region.
    pub fn admit_rehearsal(&self) {
        if self.host.node.state().is_rehearsal() {
            self.links.admit_as_initialized();
        }
    }

    /// Uses each material of the keys after `marker`, whatever their states and policies are.
    ///
    /// # Errors
    /// Fails outside of a rehearsal, where nothing may use a key against its policy.
    pub fn test_key_materials<'a>(
        &'a self,
        call: OperatorCall,
        marker: Option<&'a str>,
    ) -> keyward_raft::BoxFuture<'a, Result<TestedKeys, KmsError>> {
        Box::pin(self.test_page(call, marker))
    }

    async fn test_page(
        &self,
        call: OperatorCall,
        marker: Option<&str>,
    ) -> Result<TestedKeys, KmsError> {
        let state = &call.state;
        if !state.is_rehearsal() {
            return Err(invalid_state(
                "only a rehearsal tests key materials, and this Region is none: run `keyward \
                 backup rehearse`"
                    .to_owned(),
            ));
        }
        let region = &state.region.as_ref().ok_or_else(not_initialized)?.region;
        let after = marker.map(parse_marker).transpose()?;
        let keys: Vec<_> = state.keys_after(after).take(PAGE_ENTRIES_MAX + 1).cloned().collect();
        let ends = self.host.boot_now() + PAGE_TIME_MAX.min(self.host.remaining(call.deadline) / 4);
        let (mut page, mut entries) = (TestedKeys::default(), 0);
        for (number, key) in (1..).zip(&keys) {
            self.test_key(state, key, &key_arn(region, key.account, key.id), &mut page).await;
            entries += key.materials.len().max(1);
            if number < keys.len() && (entries >= PAGE_ENTRIES_MAX || self.host.boot_now() >= ends)
            {
                page.next_marker = Some(format!("{}/{}", key.account, key.id));
                break;
            }
        }
        Ok(page)
    }

    async fn test_key(&self, state: &State, key: &Key, arn: &str, page: &mut TestedKeys) {
        let finding =
            |material, reason| MaterialFinding { key_arn: arn.to_owned(), material, reason };
        page.keys += 1;
        if let Some(stored) = &key.store {
            let reason = format!("the key is in custom key store {}", stored.store);
            return page.untested.push(finding(None, reason));
        }
        if key.materials.is_empty() {
            return match key.key_type.origin.is_imported() {
                true => page.untested.push(finding(None, "no material was imported".to_owned())),
                false => page.failed.push(finding(None, "the key has no material".to_owned())),
            };
        }
        for &Material { id: material, .. } in &key.materials {
            if !key.has_token(&material) {
                let reason = "the imported material is absent: keep your own copy of it";
                page.untested.push(finding(Some(material), reason.to_owned()));
                continue;
            }
            match self.test_material(state, key, material).await {
                Ok(()) => page.passed += 1,
                Err(cause) => page.failed.push(finding(Some(material), cause)),
            }
        }
    }

    /// Tests one key material. Unseals it from the stored token, because a key in the HSM's cache
    /// proves nothing about that token.
    async fn test_material(
        &self,
        state: &State,
        key: &Key,
        material: KeyMaterialId,
    ) -> Result<(), String> {
        let token = self.host.node.token(material).await.map_err(|error| error.to_string())?;
        let token = SealedToken::from_bytes(token.ok_or("its sealed token is missing")?);
        let domain_key = token.domain_key_id().ok_or("its sealed token is damaged")?;
        self.host.open_domain_key(state, domain_key).await.map_err(|error| error.to_string())?;
        let hsm = Arc::clone(&self.host.hsm);
        let (key, key_type, state) = (key.id, key.key_type, state.clone());
        let test = move || {
            hsm.evict(&material);
            let unsealed = hsm.unseal(key, material, &token).map_err(|error| error.to_string())?;
            let result = exercise(&hsm, &unsealed, key_type)
                .and_then(|()| open_objects(&hsm, &unsealed, &state));
            hsm.evict(&material);
            result.map_err(|error| error.to_string())
        };
        self.host.env().blocking(test).await
    }
}

fn parse_marker(marker: &str) -> Result<(AccountId, KeyId), KmsError> {
    let parts = marker.split_once('/');
    parts
        .and_then(|(account, key)| Some((account.parse().ok()?, key.parse().ok()?)))
        .ok_or_else(|| KmsError::validation("Marker must be the NextMarker of an earlier response"))
}

/// Opens each object that this material seals, and fails for one whose material the key lacks.
fn open_objects(hsm: &Hsm, key: &BackingKey, state: &State) -> Result<(), Cause> {
    let has = |material| state.has_token(&key.key_id(), &material);
    for object in state.objects_of(key.key_id(), "").filter(|it| !it.is_purged()) {
        let material = object.content.material_id().filter(|it| has(*it));
        if material.is_none_or(|it| it == key.material_id()) {
            let opened = hsm.open_object(StoredObject {
                key,
                id: object.bound_id(),
                content: &object.content,
            });
            opened.map_err(|error| format!("object {} does not open: {error}", object.id))?;
        }
    }
    Ok(())
}

/// Runs an operation that fits the key, and then the one that checks its result.
fn exercise(hsm: &Hsm, unsealed: &BackingKey, key_type: KeyType) -> Result<(), Cause> {
    if unsealed.spec() != key_type.spec {
        let (found, expected) = (unsealed.spec(), key_type.spec);
        return Err(format!("the material is of spec {found}, but the key of {expected}").into());
    }
    let agrees = if key_type.is_symmetric_encryption() {
        let context = CanonicalContext::empty();
        let blob = hsm.encrypt(unsealed, MESSAGE, &context)?;
        hsm.decrypt(unsealed, &ParsedCiphertext::parse(&blob)?, &context)?.expose() == MESSAGE
    } else {
        let algorithm = key_type.algorithms().first().ok_or("the key has no algorithm")?;
        match hsm.operate(unsealed, *algorithm, &KeyOperation::Test, std::time::Duration::ZERO) {
            Err(HsmError::DamagedKey { .. }) => false,
            tested => tested.map(|_| true)?,
        }
    };
    agrees.ok_or_else(|| "an operation and its inverse disagree".into())
}
