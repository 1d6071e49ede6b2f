//! Requests that a client sends to one Region, and signs for another one.

use std::sync::{Arc, Weak};

use keyward_api::actions::Action;
use keyward_model::{ErrorCode, KmsError, Region};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_regions::{ForwardedRequest, ForwardedResponse, LocalRegion, forward};
use keyward_state::PeerRegion;

use super::RegionLinks;
use crate::access::call::Caller;

/// Serves the requests that other Regions forward. The server for AWS's protocols implements it.
pub trait ForwardedHandler: Send + Sync + 'static {
    /// Verifies the signature of a request that the Region `from` has forwarded, and serves the
    /// request. Never forwards it again.
    fn serve(
        self: Arc<Self>,
        from: Region,
        request: ForwardedRequest,
    ) -> BoxFuture<'static, ForwardedResponse>;
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Serves forwarded requests for as long as `handler` exists. Call it once.
    pub fn set_forwarded_handler(&self, handler: Weak<dyn ForwardedHandler>) {
        let first = self.forwarded_handler.set(handler).is_ok();
        debug_assert!(first, "a node has one handler");
    }

    pub(super) fn forwarded_handler(&self) -> Result<Arc<dyn ForwardedHandler>, KmsError> {
        self.host.audit.check()?;
        self.forwarded_handler.get().and_then(Weak::upgrade).ok_or_else(|| {
            let message = "the node does not serve AWS's protocols (aws.listen)";
            KmsError::new(ErrorCode::DependencyTimeoutException, message)
        })
    }

    /// Checks that the Region `from` may see the response to an action that it has forwarded.
    ///
    /// # Errors
    /// The response would have a new secret, the link is narrow, and the caller's access key is not
    /// one of that Region.
    pub fn check_forwarded_action(
        &self,
        from: &Region,
        caller: &Caller,
        action: &Action,
    ) -> Result<(), KmsError> {
        let state = self.host.node.state();
        let key = caller.access_key_id().and_then(|id| state.access_key(id));
        let home = key.and_then(|key| key.replication.as_ref()).map(|of| of.home_id);
        let knows_secrets =
            |peer: &Arc<PeerRegion>| peer.trust.is_none() || home == Some(peer.region_id);
        if action.guards.retry != keyward_api::actions::Retry::SameCredentials
            || state.peer_region(from).is_some_and(knows_secrets)
        {
            return Ok(());
        }
        Err(KmsError::access_denied(format!(
            "{from} would see the secret that {} returns, and its link is narrow: call the endpoint \
             of the Region that issues the credentials",
            action.name()
        )))
    }

    /// Returns the linked Region with that name, if there is one.
    ///
    /// # Errors
    /// This node serves no calls at the moment, so it may not know all links.
    pub async fn find_linked_region(&self, name: &str) -> Result<Option<Region>, KmsError> {
        let state = self.host.admit(self.host.step_deadline()).await?;
        Ok(name.parse().ok().filter(|region| state.peer_region(region).is_some()))
    }

    /// Forwards a request to a linked Region. `changes` says whether it can change something.
    ///
    /// # Errors
    /// The Region did not respond. The response contains all other errors.
    pub async fn forward(
        &self,
        region: &Region,
        request: ForwardedRequest,
        changes: bool,
    ) -> Result<ForwardedResponse, KmsError> {
        let peer = self.host.node.state().peer_region(region).cloned();
        let (peer, transport) = peer.zip(self.transport.get()).ok_or_else(|| {
            let message = format!("this node has no link with Region {region}");
            KmsError::new(ErrorCode::DependencyTimeoutException, message)
        })?;
        self.renew_identity(&**transport).await?;
        let (env, links) = (self.host.env(), &self.links);
        forward(env, links, &**transport, self.host.node.id(), &peer, request, changes).await
    }
}
