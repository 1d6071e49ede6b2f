//! Access keys, with which principals sign their requests in AWS's protocol.
//!
//! To verify a signature, a node needs the secret of the access key. So the Region stores the
//! secret, sealed under a domain key. A node opens it for the first request, and then keeps it in
//! locked memory. Over a narrow link, a Region has signing keys instead (`signing_keys.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwap;
use keyward_env::Entropy;
use keyward_hsm::{AccessKeySecret, CallerSecret, Purpose};
use keyward_model::limits::PAGE_PRINCIPALS;
use keyward_model::{KmsError, Region, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{AccessKey, Command, SealedToken, State};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::Identities;
use super::development::{FIXED_ACCESS_KEY, FixedAccessKey};
use crate::access::ancestry;
use crate::access::call::{Caller, OperatorCall};
use crate::digest::sha256;
use crate::errors::{hsm_error, internal_error};
use crate::host::USES_PER_COMMAND;
use crate::resolve;
use crate::resolve::principal_arn;

pub use keyward_sigv4::SigningKey;

/// The characters of AWS's access key ids.
const ID_CHARACTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// The characters of AWS's secret access keys: those of base64.
const SECRET_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// Length of a secret access key, which thus has 240 random bits.
const SECRET_CHARS: usize = 40;

/// The number of shards. Opening an access key copies the map of its shard.
const SHARDS: usize = 16;
/// Maximum number of open access keys in a shard. All shards together take at most half of the
/// smallest arena for secrets.
const OPEN_PER_SHARD_MAX: usize = 32;

/// The Regions in which an access key is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKeyScope {
    /// Only the Region that creates the access key. No other Region receives the secret.
    Local,
    /// That Region, and all Regions that are linked with it.
    LinkedRegions,
}

/// An enabled access key, with which a server verifies the signature of a request.
#[derive(Clone)]
pub struct AccessKeyUse {
    /// The secret. Let go of it after the verification: only a limited number of secrets can be
    /// open. `None` if this Region has only signing keys.
    pub secret: Option<Arc<AccessKeySecret>>,
    /// The Region that created the access key, if that is another one.
    pub home: Option<Region>,
    /// The caller, for calls whose signature is valid. All calls with the access key share it, so
    /// that the quotas that apply to them are looked up only once.
    pub caller: Arc<Caller>,
}

/// The access keys that are in use on this node.
#[derive(Default)]
pub(crate) struct AccessKeys {
    shards: [Shard; SHARDS],
    pub(super) fixed: FixedAccessKey,
}

#[derive(Default)]
struct Shard {
    /// Access keys with an open secret, by id, each with its sealed secret. Calls read the map
    /// without a lock.
    open: ArcSwap<BTreeMap<String, (SealedToken, AccessKeyUse)>>,
    /// When access keys were last used, by id. Contains only what was not reported yet.
    uses: Mutex<BTreeMap<String, Timestamp>>,
}

impl AccessKeys {
    fn shard(&self, id: &str) -> &Shard {
        // The characters of an id are random, so their sum spreads the ids evenly.
        &self.shards[id.bytes().map(usize::from).sum::<usize>() % SHARDS]
    }

    fn get(&self, key: &AccessKey) -> Option<AccessKeyUse> {
        let open = self.shard(&key.id).open.load();
        // A malicious Region can reuse the id of a deleted local access key. The former secret
        // must not become valid again.
        open.get(&key.id).filter(|(sealed, _)| *sealed == key.secret).map(|(_, key)| key.clone())
    }

    fn insert(&self, key: &AccessKey, opened: &AccessKeyUse) {
        self.shard(&key.id).open.rcu(|open| {
            let mut open = BTreeMap::clone(open);
            if open.len() >= OPEN_PER_SHARD_MAX {
                // Any one will do: opening it again takes microseconds.
                open.pop_first();
            }
            open.insert(key.id.clone(), (key.secret.clone(), opened.clone()));
            open
        });
    }

    /// Wipes the secrets of access keys that were disabled or deleted.
    pub(crate) fn evict_disabled(&self, state: &State) {
        let is_active =
            |id: &String| active_key(state, id).is_some_and(|key| !key.is_expired(state.date()));
        for shard in self.shards.iter().filter(|shard| !shard.open.load().keys().all(is_active)) {
            shard.open.rcu(|open| {
                let mut open = BTreeMap::clone(open);
                open.retain(|id, _| is_active(id));
                open
            });
        }
    }

    /// Remembers that the caller used its access key `id`. Only the first call in each second takes
    /// a lock.
    pub(crate) fn record_call(&self, caller: &Caller, id: &str, now: Timestamp) {
        let second = now.0 / 1000;
        if caller.use_recorded.load(Ordering::Relaxed) != second {
            caller.use_recorded.store(second, Ordering::Relaxed);
            self.record_use(id, now);
        }
    }

    fn record_use(&self, id: &str, now: Timestamp) {
        let mut uses = self.shard(id).uses.lock();
        if let Some(last) = uses.get_mut(id) {
            *last = now.max(*last);
        } else {
            uses.insert(id.to_owned(), now);
        }
    }

    fn take_uses(&self) -> Vec<(String, Timestamp)> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.uses.lock())).collect()
    }
}

fn active_key<'a>(state: &'a State, id: &str) -> Option<&'a AccessKey> {
    state.access_key(id).map(|key| &**key).filter(|key| key.active)
}

/// Adds the access key's owner to the audit record, since the request names only the key's id.
fn record_owner(call: &OperatorCall, id: &str) {
    *call.issued.lock() = Vec::from_iter(
        call.state.access_key(id).map(|key| ("principalArn", key.principal.to_string())),
    );
}

fn has_token(key: &AccessKey, token: Option<&[u8]>) -> bool {
    match (&key.session, token) {
        (Some(session), Some(token)) => sha256(token).ct_eq(&session.token_hash).into(),
        (session, token) => session.is_none() && token.is_none(),
    }
}

pub(crate) fn new_session_token(entropy: &dyn Entropy) -> Zeroizing<String> {
    random_text(entropy, SECRET_CHARACTERS, SECRET_CHARS)
}

/// Returns random text. The number of `characters` must be a power of two, so that each of them is
/// equally likely.
fn random_text(entropy: &dyn Entropy, characters: &[u8], length: usize) -> Zeroizing<String> {
    let mut random = Zeroizing::new(vec![0_u8; length]);
    entropy.fill(&mut random);
    // The capacity is exact, so no reallocation leaves a copy behind.
    let mut text = Zeroizing::new(String::with_capacity(length));
    for byte in random.iter() {
        text.push(char::from(characters[usize::from(*byte) % characters.len()]));
    }
    text
}

impl<E: NodeEnv> Identities<E> {
    /// Returns the access key with that id, for the verification of a signature. Returns None if it
    /// does not exist or is disabled, or if `token` is not its session token.
    ///
    /// # Errors
    /// This node serves no calls at the moment, or cannot open the secret. The caller can try
    /// another node.
    pub async fn find_access_key(
        &self,
        id: &str,
        token: Option<&[u8]>,
    ) -> Result<Option<AccessKeyUse>, KmsError> {
        let state = match self.host.node.admit_now() {
            Ok(state) => state,
            Err(_) => Box::pin(self.host.admit(self.host.step_deadline())).await?,
        };
        let Some(key) = active_key(&state, id).filter(|key| has_token(key, token)) else {
            if id == FIXED_ACCESS_KEY.0 && token.is_none() {
                return Box::pin(self.find_fixed_access_key(&state)).await;
            }
            return Ok(None);
        };
        match self.access_keys.get(key) {
            Some(open) => Ok(Some(open)),
            // Boxed: rare, and larger than the rest.
            None => Box::pin(self.open_access_key(&state, key)).await.map(Some),
        }
    }

    /// Returns whether [`Self::find_access_key`] would return the same secret as when it returned
    /// `caller`. Then a signing key from that secret is still valid, and the secret need not be open.
    #[must_use]
    pub fn has_same_secret(&self, caller: &Caller, id: &str, token: Option<&[u8]>) -> bool {
        let is_same = |key: &AccessKey| {
            caller.sealed_secret.as_ref() == Some(&key.secret)
                && key.signing_scopes.is_none()
                && has_token(key, token)
        };
        caller.serial == id.as_bytes()
            && self
                .host
                .node
                .admit_now()
                .is_ok_and(|state| active_key(&state, id).is_some_and(is_same))
    }

    async fn open_access_key(
        &self,
        state: &State,
        key: &AccessKey,
    ) -> Result<AccessKeyUse, KmsError> {
        let damaged = || internal_error("the secret of an access key is damaged", &key.id);
        let domain_key = key.secret.domain_key_id().ok_or_else(damaged)?;
        self.host.open_domain_key(state, domain_key).await?;
        let open = || self.host.hsm.open_access_key(&key.secret).map(Arc::new);
        let secret = key.signing_scopes.is_none().then(open).transpose();
        let open = AccessKeyUse {
            secret: secret.map_err(|e| hsm_error(&e))?,
            home: state.foreign_replication(key).map(|of| of.home.clone()),
            caller: Arc::new(Caller::of_stored_key(key)),
        };
        self.access_keys.insert(key, &open);
        Ok(open)
    }

    /// Reports when access keys were used since the last report. After a failure, the next report
    /// has these uses.
    pub(crate) async fn report_access_key_uses(&self, deadline: Duration) -> Result<(), KmsError> {
        let mut uses = self.access_keys.take_uses();
        // Otherwise, each node would rewrite a row for each of thousands of workloads every minute.
        uses.retain(|(id, _)| {
            let state = self.host.node.state();
            let session = state.access_key(id).and_then(|key| key.session.as_ref());
            session.is_none_or(|session| session.web_identity.is_none())
        });
        for (number, chunk) in uses.chunks(USES_PER_COMMAND).enumerate() {
            let command = Command::RecordAccessKeyUses { uses: chunk.to_vec() };
            if let Err(error) = self.host.change(deadline, command).await {
                for (id, used) in &uses[number * USES_PER_COMMAND..] {
                    self.access_keys.record_use(id, *used);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns a new id with this prefix, a new secret, and that secret sealed.
    pub(crate) async fn generate_access_key(
        &self,
        state: &State,
        prefix: &str,
    ) -> Result<(String, Zeroizing<String>, SealedToken), KmsError> {
        let domain_key = self.host.active_domain_key(state).await?;
        let id = format!("{prefix}{}", *random_text(&*self.host.entropy, ID_CHARACTERS, 16));
        let secret = random_text(&*self.host.entropy, SECRET_CHARACTERS, SECRET_CHARS);
        let sealed = self.host.hsm.seal_secret(
            domain_key,
            Purpose::Caller(CallerSecret::AccessKey),
            secret.as_bytes(),
        );
        Ok((id, secret, sealed.map_err(|e| hsm_error(&e))?))
    }

    // --- Calls of operators.

    /// Creates an access key for a principal. Returns its id and its secret, which no other call
    /// returns.
    pub async fn create_access_key(
        &self,
        call: OperatorCall,
        arn: &str,
        scope: AccessKeyScope,
    ) -> Result<(String, Zeroizing<String>), KmsError> {
        let principal = principal_arn(arn)?;
        let state = call.state;
        let (id, secret, sealed) = self.generate_access_key(&state, "AKIA").await?;
        let replicated = scope == AccessKeyScope::LinkedRegions;
        let command = Command::CreateAccessKey {
            ends_with: None,
            id: id.clone(),
            principal,
            secret: sealed,
            replicated,
            obtained_by: crate::access::holders::holders_of(&state, &call.caller),
        };
        // Noted first, because the caller may disconnect.
        *call.issued.lock() = vec![("accessKeyId", id.clone())];
        let created = self.host.change(call.deadline, command).await;
        if !crate::audit::may_have_changed(created.as_ref().err()) {
            call.issued.lock().clear();
        }
        created.map(|_| (id, secret))
    }

    /// Lists all access keys, or those of one principal. Returns a page, and the marker of the next
    /// page. An enabled access key that has ended with its source comes with the reason.
    pub async fn list_access_keys(
        &self,
        call: OperatorCall,
        arn: Option<&str>,
        marker: Option<&str>,
    ) -> Result<(Vec<(Arc<AccessKey>, Option<String>)>, Option<String>), KmsError> {
        let principal = arn.map(principal_arn).transpose()?;
        let after = resolve::marker::<String>('i', marker)?;
        let state = call.state;
        let page =
            state.list_access_keys(principal.as_ref(), after.as_deref(), PAGE_PRINCIPALS.max);
        let last = page.items.last().filter(|_| page.truncated);
        let next_marker = last.map(|last| resolve::marker_of('i', &last.id));
        let now = self.host.node.region_now();
        let listed = page.items.into_iter().map(|key| {
            let end = ancestry::check(&state, &key, now).err().filter(|_| key.active);
            (key, end.map(|error| error.message.to_string()))
        });
        Ok((listed.collect(), next_marker))
    }

    /// Enables or disables an access key. `status` is `Active` or `Inactive`. Once this returns, no
    /// node of this Region accepts a disabled access key.
    pub async fn set_access_key_status(
        &self,
        call: OperatorCall,
        id: String,
        status: &str,
    ) -> Result<String, KmsError> {
        record_owner(&call, &id);
        let active = match status {
            "Active" => true,
            "Inactive" => false,
            other => {
                let constraint = "Member must satisfy enum value set: [Active, Inactive]";
                return Err(KmsError::constraint_on("status", other, constraint));
            }
        };
        self.change_access_key(&call, &id, Command::SetAccessKeyActive { id: id.clone(), active })
            .await
    }

    /// Deletes an access key. Once this returns, no node of this Region accepts the access key.
    pub async fn delete_access_key(
        &self,
        call: OperatorCall,
        id: String,
    ) -> Result<String, KmsError> {
        record_owner(&call, &id);
        self.change_access_key(&call, &id, Command::DeleteAccessKey { id: id.clone() }).await
    }

    /// Returns the change token, or an empty string if no other Region gets the access key.
    async fn change_access_key(
        &self,
        call: &OperatorCall,
        id: &str,
        command: Command,
    ) -> Result<String, KmsError> {
        let is_local = call.state.access_key(id).is_some_and(|key| key.replication.is_none());
        self.host.change(call.deadline, command).await?;
        match is_local {
            true => Ok(String::new()),
            false => self.host.latest_change_token(call.deadline).await,
        }
    }
}
