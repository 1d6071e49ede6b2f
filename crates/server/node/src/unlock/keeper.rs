//! A node's side of the protocol. It takes the pad for its own root, and gives those that it holds.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use keyward_connection::{Terminator, UnlockChannel, UnlockResponder};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_model::NodeId;
use keyward_service::Unlocker;
use keyward_splits::{Pad, PairView, SharedSplits, SplitId, View};
use keyward_terminal::Failure;
use parking_lot::Mutex;

use super::protocol::{Ask, Lock, give_pad, knock, lock_at, receive, send};

/// The pause between two rounds of a locked node, and between two offers of one pad.
const INTERVAL: Duration = Duration::from_millis(250);

/// Answers for the splits of one node.
#[derive(Clone)]
pub(crate) struct Keeper {
    splits: Arc<SharedSplits>,
    /// The splits whose pads are on offer. So knocks cannot make this node flood an owner.
    offered: Arc<Mutex<BTreeSet<SplitId>>>,
}

/// Says what would unlock a node.
pub(super) fn waits_for(view: &View) -> String {
    let mut helpers = Vec::from_iter(view.holders().map(|it| it.peer.to_string()));
    helpers.extend(
        view.sealed_pad.iter().map(|_| "the recovery key (`keyward root unlock`)".to_owned()),
    );
    format!("{} to unlock it", helpers.join(" or "))
}

impl Keeper {
    /// Answers on the gRPC port of `tls` from now on.
    pub(crate) fn attach(splits: &Arc<SharedSplits>, tls: &Terminator) -> Result<Self, Failure> {
        let keeper = Self { splits: Arc::clone(splits), offered: Arc::default() };
        let this = keeper.clone();
        let responder = UnlockResponder::new(Box::new(move |it| Box::pin(this.clone().answer(it))));
        tls.set_unlock(responder.map_err(Failure::from_error)?);
        Ok(keeper)
    }

    /// Offers each pad once, because its owner may have waited for this node. Then does that again, and asks
    /// the holders, for as long as this node is locked.
    pub(crate) async fn run(self) {
        loop {
            let view = self.splits.view();
            view.pairs.iter().filter_map(|it| it.held).for_each(|(id, _)| self.offer_soon(id));
            if !view.is_locked {
                return;
            }
            let knocks = view
                .holders()
                .flat_map(|it| it.given.iter().map(|id| knock(&it.peer.address, *id)));
            join(join_all(knocks), RealEnv.sleep(INTERVAL)).await;
        }
    }

    /// Offers a pad at the address that this node has for its owner, whoever has asked.
    fn offer_soon(&self, split: SplitId) {
        let (this, view) = (self.clone(), self.splits.view());
        let Some(at) = view.pairs.iter().position(|it| it.held.is_some_and(|it| it.0 == split))
        else {
            return;
        };
        if self.offered.lock().insert(split) {
            RealEnv.spawn(async move {
                drop(join(this.offer(&view.pairs[at], None), RealEnv.sleep(INTERVAL)).await);
                this.offered.lock().remove(&split);
            });
        }
    }

    async fn offer(&self, owner: &PairView, address: Option<String>) -> io::Result<()> {
        let (split, key) =
            owner.held.ok_or_else(|| io::Error::other("it holds no pad of that node"))?;
        let address = address.unwrap_or_else(|| owner.peer.address.clone());
        let to = address.clone();
        let release =
            self.splits.step(&RealEnv, move |it| it.release(&split, &to, RealEnv.wall_now_ms()));
        give_pad(&address, (split, key), async { release.await.map_err(io::Error::other) }).await?;
        tracing::info!(node = owner.peer.node, address, "this node has unlocked another one");
        Ok(())
    }

    async fn answer(self, mut channel: UnlockChannel) -> io::Result<()> {
        let (ask, view) = (receive(&mut channel).await?, self.splits.view());
        match ask {
            Ask::Status => {
                let lock =
                    || Lock { waits_for: waits_for(&view), sealed_pad: view.sealed_pad.clone() };
                send(&mut channel, &view.is_locked.then(lock)).await
            }
            Ask::Knock(split) => {
                self.offer_soon(split);
                Ok(())
            }
            Ask::Offer(split, proof) => {
                let key = view.keys.get(&split).filter(|_| view.is_locked);
                let key = key.filter(|key| channel.is_proved(&split, *key, &proof));
                let own = key.map(|key| channel.prove(&split, key));
                send(&mut channel, &own).await?;
                if own.is_none() {
                    return Ok(());
                }
                let pad: Pad = receive(&mut channel).await?;
                let unlocked =
                    self.splits.step(&RealEnv, move |it| it.unlock(&pad, RealEnv.wall_now_ms()));
                let unlocked = unlocked.await.map_err(|error| error.to_string());
                send(&mut channel, &unlocked).await
            }
        }
    }
}

impl Unlocker for Keeper {
    fn unlock(&self, node: NodeId, address: Option<String>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let view = self.splits.view();
            let owner = view.with_node(node).ok_or("it holds no pad of that node")?;
            self.offer(owner, address).await.map_err(|error| error.to_string())
        })
    }

    fn waits_for(&self, address: String) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { Some(lock_at(&address).await.ok()??.waits_for) })
    }
}
