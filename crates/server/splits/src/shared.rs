//! The splits of a running node. Reading them never waits for the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_env::Env;
use keyward_hsm::{PeersRoot, RootId};
use keyward_model::NodeId;
use parking_lot::Mutex;

use crate::book::Pair;
use crate::{Inquiry, Peer, ProofKey, Refresh, Release, SplitId, Splits};

/// What a node shares with one other, without the halves.
pub struct PairView {
    /// The other node.
    pub peer: Peer,
    /// The splits whose pads it may have.
    pub given: Vec<SplitId>,
    /// The split of exactly the open roots, if it has confirmed that one.
    pub confirmed: Option<SplitId>,
    /// The split whose pad this node holds.
    pub held: Option<(SplitId, ProofKey)>,
    /// Whether that pad was released.
    pub is_released: bool,
}

/// A node's splits at one moment.
pub struct View {
    /// The open roots, the oldest first.
    pub roots: Vec<Arc<PeersRoot>>,
    /// Whether the node has a root that it has not opened.
    pub is_locked: bool,
    /// Whether the disk may differ, because the last write has failed, or there was none yet.
    pub is_unsaved: bool,
    /// The other nodes.
    pub pairs: Vec<PairView>,
    /// The key of each split that this node owns.
    pub keys: BTreeMap<SplitId, ProofKey>,
    /// The recovery key that opens exactly the open roots.
    pub recovery_key: Option<Vec<u8>>,
    /// The pad that is sealed for a recovery key.
    pub sealed_pad: Option<Vec<u8>>,
    /// The first recovery key to which each root was sealed.
    pub first_recovery_keys: BTreeMap<RootId, Vec<u8>>,
    /// What the audit trail lacks, each with its count and the time of the last one.
    pub unrecorded: Vec<(Release, u32, i64)>,
}

impl View {
    /// Returns what this node shares with a member.
    #[must_use]
    pub fn with_node(&self, node: NodeId) -> Option<&PairView> {
        self.pairs.iter().find(|it| it.peer.node == Some(node))
    }

    /// Returns the nodes that may be able to unlock this one.
    pub fn holders(&self) -> impl Iterator<Item = &PairView> {
        self.pairs.iter().filter(|it| !it.given.is_empty())
    }
}

impl Splits {
    /// Returns the splits without their halves.
    #[must_use]
    pub fn view(&self) -> View {
        let pair = |pair: &Pair| PairView {
            peer: pair.peer.clone(),
            given: pair.masks.iter().map(|it| it.id).collect(),
            confirmed: pair
                .masks
                .first()
                .filter(|it| it.is_confirmed && self.covers(it))
                .map(|it| it.id),
            held: pair.pad.as_ref().map(|it| (it.id, it.key)),
            is_released: pair.is_released,
        };
        let recovery = self.book.recovery.as_ref();
        View {
            roots: self.roots.clone(),
            is_locked: self.is_locked(),
            is_unsaved: self.is_dirty,
            pairs: self.book.pairs.iter().map(pair).collect(),
            keys: self.book.masks().map(|it| (it.id, it.key)).collect(),
            recovery_key: recovery
                .filter(|it| self.covers(&it.mask))
                .map(|it| it.public_key.clone()),
            sealed_pad: recovery.map(|it| it.sealed_pad.clone()),
            first_recovery_keys: self.book.first_recovery_keys.clone(),
            unrecorded: self.book.unrecorded.clone(),
        }
    }
}

/// Splits that several tasks use.
pub struct SharedSplits {
    splits: Mutex<Splits>,
    view: Mutex<Arc<View>>,
}

impl SharedSplits {
    /// Shares these splits.
    #[must_use]
    pub fn new(splits: Splits) -> Arc<Self> {
        Arc::new(Self { view: Mutex::new(Arc::new(splits.view())), splits: Mutex::new(splits) })
    }

    /// Returns the splits as the last step has left them.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.lock())
    }

    /// Takes a step off the runtime's threads.
    pub async fn step<T: Send + 'static>(
        self: &Arc<Self>,
        env: &impl Env,
        step: impl FnOnce(&mut Splits) -> T + Send + 'static,
    ) -> T {
        let this = Arc::clone(self);
        env.blocking(move || {
            let mut splits = this.splits.lock();
            let result = step(&mut splits);
            *this.view.lock() = Arc::new(splits.view());
            result
        })
        .await
    }

    /// Gives a holder a new pad. Unless `is_due`, it keeps one that is still right. `ask` delivers a step to
    /// [`Splits::answer`] on the holder. No two refreshes of one holder may run at once.
    ///
    /// # Errors
    /// Says which step has failed. The holder's pad has its mask all the same.
    pub async fn refresh<F: Future<Output = Result<Option<Inquiry>, String>>>(
        self: &Arc<Self>,
        env: &impl Env,
        (holder, is_due): (&Peer, bool),
        ask: impl Fn(Refresh) -> F,
    ) -> Result<(), String> {
        let Inquiry { held, ticket } = ask(Refresh::Inquire).await?.ok_or("it gave no ticket")?;
        let is_right = |it: &PairView| it.confirmed.is_some() && it.confirmed == held;
        if !is_due && self.view().pairs.iter().any(is_right) {
            return Ok(());
        }
        let peer = holder.clone();
        let pad =
            self.step(env, move |it| it.offer(&peer, held)).await.map_err(|e| e.to_string())?;
        let (peer, id) = (holder.clone(), pad.id);
        ask(Refresh::Hold(ticket, pad)).await?;
        self.step(env, move |it| it.confirm(&peer, &id)).await.map_err(|e| e.to_string())
    }
}
