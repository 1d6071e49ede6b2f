//! Fetches the key material that the changes of a page refer to.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use keyward_model::{KeyId, KeyMaterialId};
use keyward_state::{KeyView, PeerRegion, SealedToken, State, codec};

use super::{LocalRegion, MATERIALS_PER_REQUEST, PullError, Puller, RESPONSE_TIMEOUT, unexpected};
use crate::messages::{FeedPage, RegionRequest, RegionResponse, decode};

/// The most materials that are requested at the same time.
const IN_FLIGHT_MAX: usize = 128;

type Tokens = Vec<(KeyMaterialId, SealedToken)>;

fn request_for(view: &KeyView, materials: &[KeyMaterialId]) -> Option<RegionRequest> {
    let version = view.shared.as_ref()?.version.clone();
    Some(RegionRequest::Materials { key: view.key, materials: materials.to_vec(), version })
}

impl<L: LocalRegion> Puller<L> {
    /// Fetches the materials of many keys in a few round trips, from the node that has sent the page.
    /// Leaves each failure to [`Self::fetch_missing_materials`].
    pub(super) async fn fetch_at_once(
        &self,
        state: &State,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        views: &[KeyView],
    ) -> BTreeMap<KeyId, Tokens> {
        let wanted =
            views.iter().map(|view| (view, state.materials_to_request(&peer.region, view)));
        let wanted: Vec<_> =
            wanted.filter(|(_, ids)| (1..=MATERIALS_PER_REQUEST).contains(&ids.len())).collect();
        let (mut fetched, mut rest) = (BTreeMap::new(), &wanted[..]);
        while rest.len() > 1 {
            let mut materials = 0;
            let fitting = rest.iter().take_while(|(_, ids)| {
                materials += ids.len();
                materials <= IN_FLIGHT_MAX
            });
            let round;
            (round, rest) = rest.split_at(fitting.count());
            let calls: Vec<_> =
                round.iter().map(|(view, ids)| self.try_fetch(peer, page, view, ids)).collect();
            let before = fetched.len();
            fetched.extend(join_all(calls).await.into_iter().flatten());
            if fetched.len() == before {
                break;
            }
        }
        fetched
    }

    async fn try_fetch(
        &self,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        view: &KeyView,
        materials: &[KeyMaterialId],
    ) -> Option<(KeyId, Tokens)> {
        let endpoint = peer.endpoints.get(self.endpoint)?.clone();
        let body = codec::encode_for(peer.version, &request_for(view, materials)?)?;
        let bytes = self
            .transport
            .forward(Arc::clone(peer), endpoint, body, RESPONSE_TIMEOUT)
            .await
            .ok()?;
        Some((
            view.key,
            self.import(peer, (page, view), materials, decode(&bytes).ok()?).await.ok()?,
        ))
    }

    /// Fetches the materials of a key that this Region lacks, from any node, and imports them.
    pub(super) async fn fetch_missing_materials(
        &mut self,
        state: &State,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        view: &KeyView,
    ) -> Result<Tokens, PullError> {
        let mut tokens = Vec::new();
        for materials in
            state.materials_to_request(&peer.region, view).chunks(MATERIALS_PER_REQUEST)
        {
            let Some(request) = request_for(view, materials) else { break };
            let response = self.call(peer, &request, RESPONSE_TIMEOUT).await?;
            tokens.extend(self.import(peer, (page, view), materials, response).await?);
        }
        Ok(tokens)
    }

    async fn import(
        &self,
        peer: &PeerRegion,
        (page, view): (&FeedPage, &KeyView),
        materials: &[KeyMaterialId],
        response: RegionResponse,
    ) -> Result<Tokens, PullError> {
        let RegionResponse::Materials(mut sealed) = response else { return Err(unexpected()) };
        sealed.retain(|one| materials.contains(&one.material));
        sealed.sort_by_key(|one| one.material);
        sealed.dedup_by_key(|one| one.material);
        let import = self.local.import_materials(peer, page, view, sealed);
        // Material that does not open, as before a new peer bundle, must not delay other changes.
        import.await.map_err(|error| PullError::Rejected(error.to_string()))
    }
}
