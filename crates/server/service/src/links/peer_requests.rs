//! Handles the requests of other Regions.

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, PeerAction, PeerRole, Region};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_regions::{
    LocalRegion, RegionRequest, RegionResponse, WantedMaterials, decode, encode, link_is_paused,
    serve_pull,
};
use keyward_state::{PeerRegion, SealedToken, State, codec};
use zeroize::Zeroizing;

use super::RegionLinks;
use crate::errors::{internal_error, invalid_state};
use crate::host::STEP_TIMEOUT;

impl<E: NodeEnv> RegionLinks<E> {
    /// Handles a request of another Region's node, which the connection has authenticated.
    ///
    /// # Errors
    /// Fails if this version does not know the request, or if no operator has approved the Region.
    pub fn handle_region_request(
        self: &Arc<Self>,
        from: Region,
        from_id: [u8; 16],
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, KmsError>> {
        self.handle_certified_request(from, from_id, None, body)
    }

    /// Like [`Self::handle_region_request`]. `authority` is the certificate (DER) of that Region's
    /// authority when the connection began, if the transport has certificates.
    ///
    /// # Errors
    /// Also fails if that authority was replaced since.
    pub fn handle_certified_request(
        self: &Arc<Self>,
        from: Region,
        from_id: [u8; 16],
        authority: Option<Arc<Vec<u8>>>,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, KmsError>> {
        let this = Arc::clone(self);
        // A forwarded request can contain plaintexts.
        let body = Zeroizing::new(body);
        Box::pin(async move {
            let request: RegionRequest = decode(&body).map_err(|e| {
                KmsError::validation(format!("the request is of another version: {e}"))
            })?;
            // Use a state that this node may serve. So a Region whose link was removed gets
            // nothing, whichever node it asks.
            let state = this.host.node.admit_now().map_err(|error| {
                KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
            })?;
            let (peer, role) = approved(&state, &from, from_id)?;
            state.check_not_paused()?;
            // A sender can delay the body of its request until an operator has added a new bundle.
            if authority.is_some_and(|authority| *authority != peer.ca_certificate) {
                let why = "the Region's authority was replaced: connect again";
                return Err(KmsError::new(ErrorCode::DependencyTimeoutException, why));
            }
            let action = match &request {
                // An announced authority has the same effect as the one in a page of the feed.
                RegionRequest::Pull(_)
                | RegionRequest::Announce { .. }
                | RegionRequest::HasBundle { .. } => PeerAction::ReadFeed,
                RegionRequest::Materials { .. }
                | RegionRequest::MaterialBatch { .. }
                | RegionRequest::Objects { .. } => PeerAction::FetchKeyMaterial,
                RegionRequest::AccessKeySecrets(_) | RegionRequest::SigningKeys { .. } => {
                    PeerAction::FetchAccessKeySecrets
                }
                RegionRequest::Probe | RegionRequest::Forward(_) => PeerAction::ForwardRequest,
            };
            if !role.may(action) {
                return Err(invalid_state(format!("Region {from} is not authorized to do that")));
            }
            let version = codec::version_of(&body).min(state.version());
            let response = match request {
                // Only a pull is certain to have the version of its Region.
                RegionRequest::Pull(_) if version.is_paused() => {
                    return Err(KmsError::unsupported(link_is_paused(&from)));
                }
                RegionRequest::Pull(request) => serve_pull(&*this, &from, &request).await,
                RegionRequest::Materials { key, materials, version } => {
                    let wanted = WantedMaterials { key, materials, version };
                    this.if_still_serving(this.export(&state, &peer, &wanted).await)
                }
                RegionRequest::MaterialBatch { wanted } => {
                    this.if_still_serving(this.export_batch(&state, &peer, &wanted).await)
                }
                // A follower may lack an object, and would call its page the last.
                RegionRequest::Objects { .. } if !this.leads() => RegionResponse::NotLeader,
                RegionRequest::Objects { key, after } => {
                    RegionResponse::Objects(this.state().object_page(&from, key, &after))
                }
                RegionRequest::AccessKeySecrets(ids) => {
                    this.serve_secrets(&state, &peer, &ids, None).await
                }
                RegionRequest::SigningKeys { ids, services } => {
                    this.serve_secrets(&state, &peer, &ids, Some(&services)).await
                }
                RegionRequest::Probe => {
                    this.forwarded_handler().map(|_| RegionResponse::Accepted)?
                }
                RegionRequest::Forward(request) => {
                    return Ok(this.forwarded_handler()?.serve(from, request).await.into_message());
                }
                RegionRequest::Announce { ca_certificate } => {
                    match this.accept_authority(&peer, ca_certificate).await {
                        Ok(()) => RegionResponse::Accepted,
                        Err(error) => RegionResponse::Rejected(error.to_string()),
                    }
                }
                // Only an operator's peer bundle changes the key, and it has its authority too.
                RegionRequest::HasBundle { public_key } if public_key == peer.public_key => {
                    RegionResponse::Accepted
                }
                RegionRequest::HasBundle { .. } => {
                    RegionResponse::Rejected("another peer bundle was added here".into())
                }
            };
            codec::encode_for(version, &response).ok_or_else(|| {
                invalid_state(format!("the response needs a later link version than {version}"))
            })
        })
    }

    /// Returns the exported material only if this node still has its lease, which may have expired
    /// during the sealing.
    fn if_still_serving(&self, exported: Result<RegionResponse, KmsError>) -> RegionResponse {
        match exported {
            Ok(_) if !self.host.node.still_serving() => {
                RegionResponse::Rejected("this node lost its lease; try another".into())
            }
            Ok(response) => response,
            Err(error) => RegionResponse::Rejected(error.to_string()),
        }
    }

    /// Returns whether a node of `peer` answers that it has a peer bundle with this public key.
    pub(crate) async fn has_bundle(&self, peer: &Arc<PeerRegion>, public_key: &[u8]) -> bool {
        let Some(transport) = self.transport.get() else { return false };
        let request = encode(&RegionRequest::HasBundle { public_key: public_key.to_vec() });
        for endpoint in &peer.endpoints {
            let sent =
                transport.call(Arc::clone(peer), endpoint.clone(), request.clone(), STEP_TIMEOUT);
            if let Ok(response) = sent.await {
                return matches!(decode(&response), Ok(RegionResponse::Accepted));
            }
        }
        false
    }

    async fn serve_secrets(
        &self,
        state: &State,
        peer: &PeerRegion,
        ids: &[String],
        services: Option<&std::collections::BTreeSet<String>>,
    ) -> RegionResponse {
        // A follower may lack a new access key, and would omit it like a deleted one.
        if !self.leads() {
            return RegionResponse::NotLeader;
        }
        match self.export_secrets(state, peer, ids, services).await {
            Ok(_) if !self.leads() => RegionResponse::NotLeader,
            Ok(sealed) => RegionResponse::AccessKeySecrets(sealed),
            Err(error) => RegionResponse::Rejected(error.to_string()),
        }
    }

    /// Returns the sealed private key with which this Region opens key material of other Regions.
    /// Opens the domain key under which it is sealed.
    pub(super) async fn own_region_key(&self, state: &State) -> Result<SealedToken, KmsError> {
        let key = state.region_key().as_ref().ok_or_else(|| {
            invalid_state("this Region has no key for key material of other Regions yet: `keyward region peer-bundle` creates it".to_owned())
        })?;
        let domain_key = key.private_key.domain_key_id().ok_or_else(|| {
            internal_error("the Region's key is damaged", &"it names no domain key")
        })?;
        self.host.open_domain_key(state, domain_key).await?;
        Ok(key.private_key.clone())
    }
}

/// Returns the Region that a certificate identifies, if an operator has approved it.
fn approved(
    state: &State,
    from: &Region,
    from_id: [u8; 16],
) -> Result<(Arc<PeerRegion>, PeerRole), KmsError> {
    let peer = state.peer_region(from).filter(|peer| peer.region_id == from_id).cloned();
    peer.map(|peer| (peer, PeerRole::LinkedRegion)).ok_or_else(|| {
        KmsError::new(
            ErrorCode::AccessDeniedException,
            format!(
                "Region {from} ({}) is not approved here: an operator must add it (`keyward region \
                 add`)",
                hex::encode(from_id)
            ),
        )
    })
}
