//! Seals key material for other Regions, and opens what they have sealed for this one.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use keyward_audit::Value;
use keyward_env::sabotage::{Bug, on};
use keyward_hsm::{BatchEntry, BatchImport, Export, Import, Transferred};
use keyward_model::{ErrorCode, KeyMaterialId, KmsError};
use keyward_raft::NodeEnv;
use keyward_regions::{
    FeedPage, KeyTokens, MATERIALS_PER_BATCH, MATERIALS_PER_REQUEST, MaterialContext,
    RegionResponse, SealedMaterial, WantedMaterials,
};
use keyward_state::{MultiRegionKey, PeerRegion, SealedToken, State};

use super::RegionLinks;
use super::local::transfer_error;
use crate::errors::{hsm_error, internal_error, not_initialized};

impl<E: NodeEnv> RegionLinks<E> {
    /// Seals each material of one key separately.
    pub(super) async fn export(
        &self,
        state: &Arc<State>,
        peer: &PeerRegion,
        wanted: &WantedMaterials,
    ) -> Result<RegionResponse, KmsError> {
        check_count(wanted.materials.len(), MATERIALS_PER_REQUEST)?;
        let materials = self.exportable(state, peer, wanted).await?;
        self.own_region_key(state).await?;
        let mut sealed = Vec::with_capacity(materials.len());
        for (BatchEntry { key, material, info }, token) in materials {
            let (state, region) = (Arc::clone(state), peer.region.clone());
            let what = Transferred::Material(key, material);
            let message = self.transfer(&peer.region, move |hsm| {
                hsm.export(
                    &*state,
                    Export::ToRegion { region: &region, what, token: &token, info: &info },
                )
            });
            let message = message.await.map_err(|e| hsm_error(&e))?;
            sealed.push(SealedMaterial { material, message });
        }
        self.record_export(state, peer, wanted).await?;
        Ok(RegionResponse::Materials(sealed))
    }

    /// Seals the materials of many keys together. Omits the keys that [`Self::export`] would refuse.
    pub(super) async fn export_batch(
        &self,
        state: &Arc<State>,
        peer: &PeerRegion,
        wanted: &[WantedMaterials],
    ) -> Result<RegionResponse, KmsError> {
        // A key without materials costs a record too.
        let count = wanted.iter().map(|one| one.materials.len().max(1)).sum();
        check_count(count, MATERIALS_PER_BATCH)?;
        let (mut materials, mut included, mut omitted) = (Vec::new(), Vec::new(), BTreeSet::new());
        for one in wanted {
            if let Ok(of_key) = self.exportable(state, peer, one).await {
                materials.extend(of_key);
                included.push(one);
            } else {
                omitted.insert(one.key);
            }
        }
        self.own_region_key(state).await?;
        let (admissions, region) = (Arc::clone(state), peer.region.clone());
        let message = self.transfer(&peer.region, move |hsm| {
            hsm.export(&*admissions, Export::Batch { region: &region, materials: &materials })
        });
        let message = message.await.map_err(|e| hsm_error(&e))?;
        let records: Vec<_> =
            included.into_iter().map(|one| self.record_export(state, peer, one)).collect();
        try_join_all(records).await?;
        Ok(RegionResponse::MaterialBatch { omitted, message })
    }

    /// Returns the tokens of these materials if `peer` has a replica of their key, or will have one.
    /// Opens their domain keys.
    async fn exportable(
        &self,
        state: &State,
        peer: &PeerRegion,
        WantedMaterials { key, materials, version }: &WantedMaterials,
    ) -> Result<Vec<(BatchEntry, SealedToken)>, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let related = |row: &Arc<MultiRegionKey>| {
            row.replication.as_ref().is_some_and(|here| here.related.contains_key(&peer.region))
        };
        if !state.multi_region(key).is_some_and(related) {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("{} has no replica of {key}", peer.region),
            ));
        }
        if state.key(key).is_some_and(|key| key.key_type.origin.stays_in_region()) {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("the material of {key} was imported, and never leaves this Region"),
            ));
        }
        let mut found = Vec::with_capacity(materials.len());
        for material in materials {
            let token = self.host.node.token(*material).await;
            let token = token.map_err(|e| internal_error("failed to read a sealed token", &e))?;
            let token = token.map(SealedToken::from_bytes).ok_or_else(|| {
                KmsError::new(
                    ErrorCode::NotFoundException,
                    format!("material {material} of {key} does not exist any more"),
                )
            })?;
            let domain_key = token
                .domain_key_id()
                .ok_or_else(|| internal_error("a sealed token is damaged", material))?;
            self.host.open_domain_key(state, domain_key).await?;
            let context = MaterialContext {
                source: &facts.region,
                history: state.history_id(),
                target: &peer.region,
                target_id: peer.region_id,
                key: *key,
                material: *material,
                version,
            };
            found.push((entry_for(&context), token));
        }
        Ok(found)
    }

    async fn record_export(
        &self,
        state: &State,
        peer: &PeerRegion,
        WantedMaterials { key, materials, .. }: &WantedMaterials,
    ) -> Result<(), KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let ids: Vec<String> = materials.iter().map(ToString::to_string).collect();
        let details = [
            ("destinationRegion", Value::Str(peer.region.as_str())),
            ("keyMaterialIds", Value::StrList(&ids)),
        ];
        let arn =
            state.key(key).map(|key| keyward_model::key_arn(&facts.region, key.account, key.id));
        let arn = arn.unwrap_or_else(|| key.to_string());
        self.host.audit.required_event(self.host.env(), "ExportKeyMaterial", &arn, &details).await
    }

    /// Opens the response of [`Self::export`].
    pub(super) async fn open_materials(
        &self,
        peer: &PeerRegion,
        page: &FeedPage,
        wanted: &WantedMaterials,
        sealed: Vec<SealedMaterial>,
    ) -> Result<KeyTokens, KmsError> {
        let state = self.host.node.state();
        let own = self.own_region_key(&state).await?;
        let domain = self.host.active_domain_key(&state).await?;
        let mut tokens = Vec::with_capacity(sealed.len());
        for SealedMaterial { material, message } in sealed {
            let BatchEntry { key, info, .. } = expected(&state, peer, page, wanted, material)?;
            let (own, from) = (own.clone(), peer.public_key.clone());
            let token = self.transfer(&peer.region, move |hsm| {
                let (what, message) = (Transferred::Material(key, material), &message);
                hsm.import(
                    domain,
                    &Import { own_key: &own, sender: &from, what, info: &info, message },
                )
            });
            tokens.push((material, token.await.map_err(|e| transfer_error(peer, &e))?));
        }
        Ok(sabotaged(tokens))
    }

    /// Opens the response of [`Self::export_batch`].
    pub(super) async fn open_batch(
        &self,
        peer: &PeerRegion,
        page: &FeedPage,
        wanted: &[WantedMaterials],
        message: Vec<u8>,
    ) -> Result<Vec<KeyTokens>, KmsError> {
        let state = self.host.node.state();
        let (own, from) = (self.own_region_key(&state).await?, peer.public_key.clone());
        let domain = self.host.active_domain_key(&state).await?;
        let mut entries = Vec::new();
        for one in wanted {
            for material in &one.materials {
                entries.push(expected(&state, peer, page, one, *material)?);
            }
        }
        let tokens = self.transfer(&peer.region, move |hsm| {
            let (entries, message) = (&entries, &message);
            hsm.import_batch(
                domain,
                &BatchImport { own_key: &own, sender: &from, entries, message },
            )
        });
        let mut tokens = tokens.await.map_err(|e| transfer_error(peer, &e))?.into_iter();
        let of_key = |one: &WantedMaterials| {
            sabotaged(one.materials.iter().copied().zip(&mut tokens).collect())
        };
        Ok(wanted.iter().map(of_key).collect())
    }
}

fn check_count(requested: usize, limit: usize) -> Result<(), KmsError> {
    if requested <= limit {
        return Ok(());
    }
    let why = format!("{requested} key materials were requested: at most {limit} are allowed");
    Err(KmsError::validation(why))
}

fn entry_for(context: &MaterialContext<'_>) -> BatchEntry {
    BatchEntry { key: context.key, material: context.material, info: context.bytes() }
}

/// Returns what `peer` must have bound a material to.
fn expected(
    state: &State,
    peer: &PeerRegion,
    page: &FeedPage,
    wanted: &WantedMaterials,
    material: KeyMaterialId,
) -> Result<BatchEntry, KmsError> {
    let facts = state.region.as_ref().ok_or_else(not_initialized)?;
    Ok(entry_for(&MaterialContext {
        source: &peer.region,
        history: page.history,
        target: &facts.region,
        target_id: facts.region_id,
        key: wanted.key,
        material,
        version: &wanted.version,
    }))
}

fn sabotaged(mut tokens: KeyTokens) -> KeyTokens {
    if on(Bug::TokensMixedUp)
        && let [(_, first), .., (_, last)] = &mut tokens[..]
    {
        std::mem::swap(first, last);
    }
    tokens
}
