//! Uses a store through another node, while this one cannot reach it. Callers keep their connections, so they
//! would otherwise fail although the Region can serve them. Only digests and ciphertexts travel.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::Operation;
use keyward_key_store::{Fault, RequestMetadata, StoreCiphertext, StoreError};
use keyward_model::{CustomKeyStoreId, KeyId};
use keyward_raft::Member;
use keyward_raft::NodeEnv;

use super::KeyStores;
use super::calls::{ProxyCall, StoreCall};
use super::errors::Failure;
use super::link::{Link, Status};
use crate::messages::stores::{Ciphertext, Refusal, StoreRequest, StoreResponse, StoreWork};
use crate::messages::{AppRequest, AppResponse};

/// How long a node may take to say whether it reaches a store, and how often it is asked.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the other node waits for its store.
const WORK_TIMEOUT: Duration = Duration::from_secs(6);

/// The faults that concern one call, and so are the same on every node.
const FAULTS: [(Refusal, Fault); 7] = [
    (Refusal::Busy, Fault::Busy),
    (Refusal::AccessDenied, Fault::AccessDenied),
    (Refusal::KeyNotFound, Fault::KeyNotFound),
    (Refusal::KeyUnusable, Fault::KeyUnusable),
    (Refusal::Unsupported, Fault::Unsupported),
    (Refusal::InvalidCiphertext, Fault::InvalidCiphertext),
    (Refusal::InvalidResponse, Fault::InvalidResponse),
];

/// Which node reaches a store that this one does not.
#[derive(Default)]
pub(super) struct Relay {
    pub(super) through: Option<Member>,
    /// When to ask the others again, in boot time.
    next_search: Duration,
}

impl From<StoreCiphertext> for Ciphertext {
    fn from(StoreCiphertext { iv, metadata, ciphertext, tag }: StoreCiphertext) -> Self {
        Self { iv, metadata, ciphertext, tag }
    }
}

impl From<Ciphertext> for StoreCiphertext {
    fn from(Ciphertext { iv, metadata, ciphertext, tag }: Ciphertext) -> Self {
        Self { iv, metadata, ciphertext, tag }
    }
}

impl<E: NodeEnv> KeyStores<E> {
    /// Looks for a node that reaches the store of a link that is down. Waits for nothing.
    pub(super) fn find_relay_if_due(self: &Arc<Self>, link: &Arc<Link>) {
        let (now, mut relay) = (self.host.boot_now(), link.relay.lock());
        if now < relay.next_search {
            return;
        }
        relay.next_search = now + ASK_INTERVAL;
        let (host, link) = (Arc::clone(&self.host), Arc::clone(link));
        self.host.env().spawn(async move {
            let request = AppRequest::ReachesStore(link.store.id);
            let mut others = host.node.members();
            others.retain(|member| member.node != host.node.id());
            let ask =
                others.iter().map(|it| host.call_peer(it.node, &it.address, &request, ASK_TIMEOUT));
            let answers = futures_util::future::join_all(ask).await;
            let reaches =
                answers.iter().position(|it| matches!(it, Ok(AppResponse::ReachesStore(true))));
            link.relay.lock().through = reaches.map(|at| others.swap_remove(at));
        });
    }

    /// Returns whether this node is connected to a store.
    pub(crate) fn reaches(&self, store: &CustomKeyStoreId) -> bool {
        let link = self.slot(store).and_then(|slot| slot.link());
        link.is_some_and(|link| matches!(link.status(), Status::Up(_)))
    }

    /// Has another node do the work.
    pub(super) async fn relay(
        &self,
        (through, call): (&Member, StoreCall<'_>),
        (key, proxy_call): (KeyId, Option<&ProxyCall<'_>>),
        work: StoreWork,
    ) -> Result<StoreResponse, StoreError> {
        let RequestMetadata { request_id, operation, principal_arn, key_arn, via_service } =
            proxy_call.map(|it| it.metadata.clone()).unwrap_or_default();
        let (operation, timeout) =
            (operation.to_owned(), WORK_TIMEOUT.min(self.host.remaining(call.deadline)));
        let request = StoreRequest {
            key,
            work,
            timeout,
            request_id,
            operation,
            principal_arn,
            key_arn,
            via_service,
        };
        let request = AppRequest::UseStore(Box::new(request));
        let fault =
            match self.host.call_peer(through.node, &through.address, &request, timeout).await {
                Ok(AppResponse::StoreUsed(Ok(response))) => return Ok(response),
                Ok(AppResponse::StoreUsed(Err(refusal))) => {
                    FAULTS.iter().find(|it| it.0 == refusal).map(|it| it.1)
                }
                _ => None,
            };
        Err(StoreError::new(
            fault.unwrap_or(Fault::Unreachable),
            format!("through node {}", through.node),
        ))
    }

    /// Does the work for another node, which has authorized and will record the call.
    pub(crate) async fn serve_relayed(
        self: &Arc<Self>,
        request: StoreRequest,
    ) -> Result<StoreResponse, Refusal> {
        let StoreRequest {
            key,
            work,
            timeout,
            request_id,
            operation,
            principal_arn,
            key_arn,
            via_service,
        } = request;
        let deadline = self.host.boot_now() + timeout.min(WORK_TIMEOUT);
        let state = self.host.admit(deadline).await.map_err(|_| Refusal::Unreachable)?;
        let stored =
            state.key(&key).and_then(|key| key.store.as_deref()).ok_or(Refusal::Unreachable)?;
        let store = state
            .key_store(&stored.store)
            .filter(|it| it.is_connected())
            .ok_or(Refusal::Unreachable)?;
        let operation = Operation::ALL
            .iter()
            .map(|it| it.name())
            .find(|it| *it == operation)
            .unwrap_or_default();
        let metadata =
            RequestMetadata { request_id, operation, principal_arn, key_arn, via_service };
        let proxy_call =
            stored.external_key.as_deref().map(|external_key| ProxyCall { external_key, metadata });
        let (call, named) = (StoreCall { store, deadline }, (key, proxy_call.as_ref()));
        let done = self
            .call_store(call, (Some(key), false), |backend| self.work(backend, call, named, work));
        done.await.map_err(|failure| match failure {
            Failure::Full => Refusal::Busy,
            Failure::Call(fault) => {
                FAULTS.iter().find(|it| it.1 == fault).map_or(Refusal::Unreachable, |it| it.0)
            }
            _ => Refusal::Unreachable,
        })
    }
}
