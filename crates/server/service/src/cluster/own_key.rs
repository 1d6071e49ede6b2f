//! Keeps this node's TLS key sealed for its roots, and replaces a key that a disk may have exposed
//! (`docs/decisions/0042-sealed-node-keys.md`).

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use keyward_authority::{Subject, fingerprint, requested_key, signing_request};
use keyward_hsm::{Hsm, NodeKeyCopy, RootHealth, RootId, RootKind, SecretVec};
use keyward_model::{KmsError, NodeId, Timestamp};
use keyward_raft::{BoxFuture, NodeEnv};
use keyward_state::{Command, KeyReplacement, Purpose, RegionVersion, State};
use zeroize::Zeroizing;

use super::Cluster;
use super::status::STATUS_TIMEOUT;
use crate::errors::{internal_error, invalid_state, not_initialized};

/// How a node's TLS key is on its disk.
#[derive(Clone, Debug)]
pub enum StoredKey {
    /// In clear, as a Region below version 19 needs it. Has the end of the first certificate.
    Clear(Timestamp),
    /// Sealed, with one copy for each root.
    Sealed(Vec<NodeKeyCopy>),
}

/// The files of a node's TLS keys. Keys are PKCS #8 and chains are DER. All changes may block, and
/// their errors say what could not be written.
pub trait NodeKeyStore: Send + Sync + 'static {
    /// Returns how the key is stored.
    fn stored(&self) -> StoredKey;

    /// Returns the key, or `None` while the node is locked.
    fn private_key(&self) -> Option<Zeroizing<Vec<u8>>>;

    /// Ends the lock: the node uses its own key from now on.
    fn unlock(&self, key: &[u8]) -> Result<(), String>;

    /// Stores other copies of the same key.
    fn set_copies(&self, copies: Vec<NodeKeyCopy>) -> Result<(), String>;

    /// Stores another key with its chain in one step, and then uses them.
    fn replace(
        &self,
        key: &[u8],
        copies: Vec<NodeKeyCopy>,
        chain: &[Vec<u8>],
    ) -> Result<(), String>;

    /// Returns the certificate of the unlock key, with which the node waits for shares after a start.
    fn unlock_certificate(&self) -> Option<Vec<u8>>;

    /// Stores an unlock key with its chain.
    fn set_unlock_key(&self, key: &[u8], chain: &[Vec<u8>]) -> Result<(), String>;

    /// Deletes the unlock key.
    fn delete_unlock_key(&self) -> Result<(), String>;
}

/// A new key pair.
#[derive(Clone)]
struct NewKey {
    private: Zeroizing<Vec<u8>>,
    public: Vec<u8>,
}

impl NewKey {
    fn generate() -> Result<Self, KmsError> {
        let generated = signing_request()
            .and_then(|(private, request)| Ok(Self { private, public: requested_key(&request)? }));
        generated.map_err(|e| internal_error("failed to generate a key", &e))
    }
}

/// This node's TLS key. Simulated nodes have none.
#[derive(Default)]
pub(super) struct OwnKey {
    store: OnceLock<Arc<dyn NodeKeyStore>>,
    /// The key that this node has announced. It is locked during each change of the store.
    next: tokio::sync::Mutex<Option<NewKey>>,
}

/// Opens a node's TLS key with the first root that works.
///
/// # Errors
/// Says for each copy why it does not open.
pub async fn open_node_key(hsm: &Hsm, copies: &[NodeKeyCopy]) -> Result<SecretVec, String> {
    let mut reasons = Vec::new();
    for copy in copies {
        match hsm.open_node_key(copy).await {
            Ok(key) => return Ok(key),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    Err(reasons.join("; "))
}

impl<E: NodeEnv> Cluster<E> {
    /// Sets the store of this node's TLS keys. Call it once, before [`Kms::start`](crate::Kms::start).
    pub fn set_key_store(&self, store: Arc<dyn NodeKeyStore>) {
        self.host.is_locked.store(store.private_key().is_none(), Ordering::Release);
        self.own_key.store.get_or_init(|| store);
    }

    fn change_store(
        &self,
        change: impl FnOnce(Arc<dyn NodeKeyStore>) -> Result<(), String> + Send + 'static,
    ) -> BoxFuture<'_, Result<(), KmsError>> {
        let store = self.own_key.store.get().cloned();
        let change: Box<dyn FnOnce() -> Result<(), String> + Send> =
            Box::new(move || store.map_or(Ok(()), change));
        Box::pin(async move { self.host.env().blocking(change).await.map_err(invalid_state) })
    }

    /// Returns the registered roots of this node that have passed their last probe.
    fn working_roots(&self, state: &State) -> Vec<RootId> {
        let mut roots = self.host.hsm.roots();
        roots.retain(|root| {
            !matches!(root.health, RootHealth::Failing { .. })
                && state.roots.get(&root.id).is_some_and(|it| it.node == self.host.node.id())
        });
        roots.into_iter().map(|root| root.id).collect()
    }

    async fn seal_for(&self, key: &[u8], root: &RootId) -> Result<NodeKeyCopy, KmsError> {
        let sealed = self.host.hsm.seal_node_key(key, root).await;
        sealed.map_err(|e| invalid_state(format!("cannot seal the node's TLS key for {root}: {e}")))
    }

    /// Returns whether this root is enough for the node to get its TLS key after a start.
    pub(super) fn starts_with_root(&self, root: &RootId) -> bool {
        let Some(store) = self.own_key.store.get() else { return true };
        let StoredKey::Sealed(copies) = store.stored() else { return true };
        copies.iter().any(|copy| copy.root == *root)
            && (!RootKind::Shamir.is_of(root) || store.unlock_certificate().is_some())
    }

    /// Ends the lock of this node, once a root opens its TLS key.
    pub(crate) async fn unlock_own_key(&self, state: &State) {
        let Some(store) = self.own_key.store.get().filter(|_| self.host.is_locked()) else {
            return;
        };
        let StoredKey::Sealed(copies) = store.stored() else { return };
        let _next = self.own_key.next.lock().await;
        let (node, working) = (&self.host.node, self.working_roots(state));
        // The key was replaced while this root was closed, and the roots that it was sealed for are lost.
        let needs_new_key = !working.is_empty()
            && copies.iter().all(|copy| !working.contains(&copy.root))
            && (!node.checks_node_keys() || node.members().len() == 1)
            && self.certificates.authority(state).await.is_ok();
        let unlocked = match open_node_key(&self.host.hsm, &copies).await {
            Ok(key) => self.change_store(move |store| store.unlock(key.expose())).await,
            Err(_) if needs_new_key => match NewKey::generate() {
                Ok(key) => self.use_key(state, key).await,
                Err(error) => Err(error),
            },
            Err(_) => return,
        };
        match unlocked {
            Ok(()) => {
                self.host.is_locked.store(false, Ordering::Release);
                tracing::info!("this node is unlocked");
            }
            Err(error) => tracing::debug!(%error, "this node stays locked"),
        }
    }

    /// Gives each working root a copy of the sealed key, and drops the copies of removed roots.
    pub(crate) fn seal_own_key(&self) -> BoxFuture<'_, Result<(), KmsError>> {
        Box::pin(self.update_copies())
    }

    async fn update_copies(&self) -> Result<(), KmsError> {
        let Some(store) = self.own_key.store.get() else { return Ok(()) };
        let _next = self.own_key.next.lock().await;
        let StoredKey::Sealed(before) = store.stored() else { return Ok(()) };
        let Some(key) = store.private_key() else { return Ok(()) };
        let (state, recorded) = (self.host.node.state(), self.roots.list());
        let (mut copies, mut result) = (before.clone(), Ok(()));
        copies.retain(|copy| recorded.iter().any(|root| root.id == copy.root));
        for root in self.working_roots(&state) {
            let is_recorded = recorded.iter().any(|it| it.id == root);
            if is_recorded && copies.iter().all(|copy| copy.root != root) {
                match self.seal_for(&key, &root).await {
                    Ok(copy) => copies.push(copy),
                    Err(error) => result = Err(error),
                }
            }
        }
        if copies != before && !copies.is_empty() {
            self.change_store(move |store| store.set_copies(copies)).await?;
        }
        self.update_unlock_key(&state, store.unlock_certificate()).await.and(result)
    }

    /// Makes sure that the node has a valid unlock key if it has a root in shares, and none otherwise.
    async fn update_unlock_key(
        &self,
        state: &State,
        certificate: Option<Vec<u8>>,
    ) -> Result<(), KmsError> {
        let has_shares = self.roots.list().iter().any(|root| RootKind::Shamir.is_of(&root.id));
        match (has_shares, certificate) {
            (false, None) => Ok(()),
            (false, Some(_)) => self.change_store(|store| store.delete_unlock_key()).await,
            (true, Some(it)) if self.certificates.is_like_own(state, &it) => Ok(()),
            (true, _) => {
                let (key, subject) =
                    (NewKey::generate()?, Subject::LockedNode(self.host.node.id()));
                let end = self.certificates.own_certificate(state).map(|own| own.not_after);
                let chain =
                    self.certificates.certify_own_key(state, &key.public, &subject, end).await?;
                self.change_store(move |store| store.set_unlock_key(&key.private, &chain)).await
            }
        }
    }

    /// Takes the next step of replacing a key that is stored in clear, or that `secrets replace` distrusts.
    /// The node announces the new key, stores and uses it, and then has the members reject the former one.
    pub(crate) async fn replace_own_key(&self, state: &State) -> Result<(), KmsError> {
        let (node, me) = (&self.host.node, self.host.node.id());
        let Some(store) = self.own_key.store.get() else { return Ok(()) };
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let secrets = state.open_replacement().filter(|it| it.awaits_key_of(state, me));
        let (open, stored) = (state.open_key_replacement(me), store.stored());
        // A development Region has its roots in files beside its keys.
        let needs_sealing = matches!(stored, StoredKey::Clear(_))
            && facts.version >= RegionVersion::SEALED_NODE_KEYS
            && facts.purpose == Purpose::Production;
        if !(needs_sealing || secrets.is_some() || open.is_some())
            || self.host.is_locked()
            || state.is_paused()
            || node.admit_now().is_err()
        {
            return Ok(());
        }
        let Some(own) = self.certificates.own_certificate(state) else { return Ok(()) };
        let is_registered =
            state.node_certificates.get(&me).is_some_and(|it| it.serial == own.serial);
        if let Some(open) = open.filter(|open| open.former != own.key) {
            if is_registered {
                self.record_replacement(KeyReplacement { is_complete: true, ..open.clone() })
                    .await?;
                tracing::info!(
                    "this node has replaced its TLS key, and members reject the former one"
                );
            }
            return Ok(());
        }
        let mut next = self.own_key.next.lock().await;
        let key = match &*next {
            Some(key) => key.clone(),
            None => next.insert(NewKey::generate()?).clone(),
        };
        let replacement = KeyReplacement {
            node: me,
            former: own.key,
            next: fingerprint(&key.public),
            secrets: secrets.map(|it| it.number),
            authority: own.issued_by_current_authority.then(|| fingerprint(&facts.ca_certificate)),
            not_after: match stored {
                StoredKey::Clear(first) => first.max(own.not_after),
                StoredKey::Sealed(_) => own.not_after,
            },
            is_complete: false,
        };
        if open != Some(&replacement) {
            self.record_replacement(replacement.clone()).await?;
        }
        let state = node.state();
        if state.open_key_replacement(me) != Some(&replacement) || !self.all_accept(&state).await {
            return Ok(());
        }
        // Without an unlock key, a node whose root is in shares could not start with a sealed key.
        self.update_unlock_key(&state, store.unlock_certificate()).await?;
        self.use_key(&state, key).await?;
        *next = None;
        Ok(())
    }

    async fn record_replacement(&self, replacement: KeyReplacement) -> Result<(), KmsError> {
        let command = Command::ReplaceNodeKey(Box::new(replacement));
        self.host.change(self.host.step_deadline(), command).await.map(drop)
    }

    /// Returns whether every member accepts the keys that are announced in `state`. A member that
    /// accepts only registered keys, and has missed them all, could never catch up.
    async fn all_accept(&self, state: &State) -> bool {
        let node = &self.host.node;
        if !node.checks_node_keys() {
            return true;
        }
        let members = node.members();
        let asked = members.iter().map(|member| node.status_of(member, STATUS_TIMEOUT));
        let statuses = futures_util::future::join_all(asked).await;
        statuses.iter().all(|it| it.as_ref().is_some_and(|it| it.applied >= state.applied))
    }

    /// Seals and certifies a new key, and makes it this node's.
    async fn use_key(&self, state: &State, key: NewKey) -> Result<(), KmsError> {
        let mut copies = Vec::new();
        for root in self.working_roots(state) {
            copies.push(self.seal_for(&key.private, &root).await?);
        }
        if copies.is_empty() {
            return Err(invalid_state("cannot seal the node's TLS key: no root works".to_owned()));
        }
        let subject = Subject::Node(self.host.node.id());
        let chain = self.certificates.certify_own_key(state, &key.public, &subject, None).await?;
        self.change_store(move |store| store.replace(&key.private, copies, &chain)).await
    }

    /// Returns when the certificates of replaced keys expire, as far as clients still accept them.
    pub(super) fn former_node_certificates(&self, state: &State) -> Vec<(NodeId, Timestamp)> {
        let authority = state.region.as_ref().map(|facts| fingerprint(&facts.ca_certificate));
        let valid = (state.key_replacements.iter())
            .filter(|it| it.authority == authority && self.host.now() < it.not_after);
        valid.map(|it| (it.node, it.not_after)).collect()
    }
}
