//! Fetches the key material that the changes of a page refer to.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{KeyId, KeyMaterialId};
use keyward_state::{KeyView, PeerRegion, State};

use super::{
    KeyTokens, LocalRegion, MATERIALS_PER_BATCH, MATERIALS_PER_REQUEST, PullError, Puller,
    RESPONSE_TIMEOUT, unexpected,
};
use crate::exchange::exchange;
use crate::messages::{FeedPage, RegionRequest, RegionResponse, WantedMaterials};

fn wanted_of(view: &KeyView, materials: Vec<KeyMaterialId>) -> Option<WantedMaterials> {
    let version = view.shared.as_ref()?.version.clone();
    Some(WantedMaterials { key: view.key, materials, version })
}

fn request_for(wanted: &WantedMaterials) -> RegionRequest {
    let WantedMaterials { key, materials, version } = wanted.clone();
    RegionRequest::Materials { key, materials, version }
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
    ) -> BTreeMap<KeyId, KeyTokens> {
        let wanted: Vec<_> = views
            .iter()
            .filter_map(|view| wanted_of(view, state.materials_to_request(&peer.region, view)))
            .filter(|one| (1..=MATERIALS_PER_REQUEST).contains(&one.materials.len()))
            .collect();
        let (mut fetched, mut rest) = (BTreeMap::new(), &wanted[..]);
        while rest.len() > 1 {
            let mut materials = 0;
            let fitting = rest.iter().take_while(|one| {
                materials += one.materials.len();
                materials <= MATERIALS_PER_BATCH
            });
            let round;
            (round, rest) = rest.split_at(fitting.count());
            let before = fetched.len();
            fetched.extend(self.try_fetch_batch(peer, page, round).await.into_iter().flatten());
            if fetched.len() == before {
                break;
            }
        }
        fetched
    }

    async fn try_fetch_batch(
        &self,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        wanted: &[WantedMaterials],
    ) -> Option<Vec<(KeyId, KeyTokens)>> {
        let (transport, endpoint) = (&*self.transport, peer.endpoints.get(self.endpoint)?);
        let request = RegionRequest::MaterialBatch { wanted: wanted.to_vec() };
        let sent = exchange(transport, peer, endpoint, peer.version, &request, RESPONSE_TIMEOUT);
        let (RegionResponse::MaterialBatch { omitted, message }, _) = sent.await.ok()? else {
            return None;
        };
        let sent: Vec<_> = wanted.iter().filter(|it| !omitted.contains(&it.key)).cloned().collect();
        let tokens = self.local.import_batch(peer, page, &sent, message).await.ok()?;
        Some(sent.iter().map(|one| one.key).zip(tokens).collect())
    }

    /// Fetches the materials of a key that this Region lacks, from any node, and imports them.
    pub(super) async fn fetch_missing_materials(
        &mut self,
        state: &State,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        view: &KeyView,
    ) -> Result<KeyTokens, PullError> {
        let mut tokens = Vec::new();
        for materials in
            state.materials_to_request(&peer.region, view).chunks(MATERIALS_PER_REQUEST)
        {
            let Some(wanted) = wanted_of(view, materials.to_vec()) else { break };
            let response = self.call(peer, &request_for(&wanted), RESPONSE_TIMEOUT).await?;
            tokens.extend(self.import(peer, page, &wanted, response).await?);
        }
        Ok(tokens)
    }

    async fn import(
        &self,
        peer: &PeerRegion,
        page: &FeedPage,
        wanted: &WantedMaterials,
        response: RegionResponse,
    ) -> Result<KeyTokens, PullError> {
        let RegionResponse::Materials(mut sealed) = response else { return Err(unexpected()) };
        sealed.retain(|one| wanted.materials.contains(&one.material));
        sealed.sort_by_key(|one| one.material);
        sealed.dedup_by_key(|one| one.material);
        let import = self.local.import_materials(peer, page, wanted, sealed);
        // Material that does not open, as before a new peer bundle, must not delay other changes.
        import.await.map_err(|error| PullError::Rejected(error.to_string()))
    }
}
