//! The root store of a node with one root, which never changes.

use std::sync::Arc;

use keyward_hsm::{RootId, RootProvider, SecretVec};
use keyward_model::{PrincipalArn, Reason};
use keyward_raft::BoxFuture;
use keyward_service::{RootStore, StoredRoot};
use tokio::sync::Notify;

pub struct FixedRootStore {
    pub root: RootId,
    /// If set, adding a root notifies the test, and never ends.
    pub adding: Option<Arc<Notify>>,
}

impl FixedRootStore {
    fn reject<T: Send + 'static>() -> BoxFuture<'static, Result<T, String>> {
        Box::pin(std::future::ready(Err("this root cannot be changed".to_owned())))
    }
}

impl RootStore for FixedRootStore {
    fn list(&self) -> Vec<StoredRoot> {
        vec![StoredRoot {
            id: self.root.clone(),
            location: "memory".to_owned(),
            shares: Vec::new(),
        }]
    }

    fn add(
        &self,
        _: String,
        _: Vec<PrincipalArn>,
    ) -> BoxFuture<'_, Result<Arc<dyn RootProvider>, String>> {
        let Some(adding) = &self.adding else { return Self::reject() };
        adding.notify_one();
        Box::pin(std::future::pending())
    }

    fn forget(&self, _: RootId) -> BoxFuture<'_, Result<(), String>> {
        Self::reject()
    }

    fn submit_share(
        &self,
        _: RootId,
        _: SecretVec,
    ) -> BoxFuture<'_, Result<(u8, u8), (String, Reason)>> {
        Box::pin(async { Self::reject().await.map_err(|why| (why, Reason::Plain)) })
    }

    fn take_share(
        &self,
        _: RootId,
        _: PrincipalArn,
    ) -> BoxFuture<'_, Result<(u8, String, u8), String>> {
        Self::reject()
    }
}
