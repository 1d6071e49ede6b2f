//! `keyward.v1.HsmService`: translates between its messages and the service.

use std::collections::BTreeSet;

use keyward_api::date;
use keyward_model::{AccountId, KmsError, key_arn};
use keyward_proto::v1;
use keyward_service::{OperatorCall, StoreOverview, StoreReport};
use keyward_state::{
    Fingerprint, HsmChange, HsmRegistration, KeyStore, State, StoreBackend, TokenTask,
};

use crate::adapters::{Handled, Handlers};

/// The most keys that wait to be destroyed which the list names for one token.
const LISTED_KEYS_MAX: usize = 100;

fn parse_accounts(texts: &[String]) -> Result<BTreeSet<AccountId>, KmsError> {
    let accounts: Result<_, _> = texts.iter().map(|text| text.parse()).collect();
    accounts.map_err(|_| KmsError::validation("the id of an account has 12 digits"))
}

/// An empty text stands for no trust anchor.
fn parse_anchor(text: &str) -> Result<Option<Fingerprint>, KmsError> {
    let parsed = (!text.is_empty()).then(|| hex::FromHex::from_hex(text)).transpose();
    parsed.map_err(|_| KmsError::validation("TrustAnchorSha256 must have 64 hexadecimal digits"))
}

fn parse_registration(request: &v1::RegisterHsmRequest) -> Result<HsmRegistration, KmsError> {
    Ok(HsmRegistration {
        cluster: request.cluster_id.clone(),
        module: request.module.clone(),
        label: request.label.clone(),
        serial: request.serial.clone(),
        accounts: parse_accounts(&request.accounts)?,
        trust_anchor: parse_anchor(request.trust_anchor_sha256())?,
    })
}

fn parse_change(request: &v1::UpdateHsmRequest) -> Result<HsmChange, KmsError> {
    Ok(HsmChange {
        module: request.module.clone(),
        label: request.label.clone(),
        serial: request.serial.clone().map(|serial| (!serial.is_empty()).then_some(serial)),
        add_accounts: parse_accounts(&request.add_accounts)?,
        remove_accounts: parse_accounts(&request.remove_accounts)?,
        trust_anchor: request.trust_anchor_sha256.as_deref().map(parse_anchor).transpose()?,
    })
}

fn hsm_message(state: &State, hsm: &HsmRegistration) -> v1::Hsm {
    let waiting = || state.pending_keys(&hsm.cluster).filter(|row| row.task == TokenTask::Destroy);
    let listed = waiting().take(LISTED_KEYS_MAX).filter_map(|row| {
        let key_arn = key_arn(&state.region.as_ref()?.region, row.account, row.key);
        Some(v1::KeyToDestroy { key_arn, since: Some(date(row.since)) })
    });
    v1::Hsm {
        cluster_id: hsm.cluster.clone(),
        module: hsm.module.clone(),
        label: hsm.label.clone(),
        serial: hsm.serial.clone(),
        accounts: hsm.accounts.iter().map(ToString::to_string).collect(),
        trust_anchor_sha256: hsm.trust_anchor.map(hex::encode),
        custom_key_store_id: state.key_store_of_cluster(&hsm.cluster).map(|it| it.id.to_string()),
        keys_to_destroy: listed.collect(),
        keys_to_destroy_count: waiting().count() as u64,
    }
}

fn store_message(
    all: &StoreOverview,
    store: &KeyStore,
    report: &StoreReport,
) -> v1::KeyStoreStatus {
    let detail = report.detail.clone().or_else(|| report.trouble.clone());
    v1::KeyStoreStatus {
        custom_key_store_id: store.id.to_string(),
        account: store.account.to_string(),
        name: store.name.clone(),
        r#type: store.store_type().to_string(),
        target: match &store.backend {
            StoreBackend::Token { cluster, .. } => cluster.clone(),
            StoreBackend::Proxy { endpoint, path, .. } => format!("{endpoint}{path}"),
        },
        connection_state: store.connection.to_string(),
        connection_error_code: store.error.map(|error| error.to_string()),
        keys: all.state.keys_in_store(&store.id).into(),
        troubles: Vec::from_iter(
            detail.map(|detail| v1::KeyStoreTrouble { node: all.node, detail }),
        ),
        orphans: report.orphans.clone(),
        orphan_count: report.was_searched.then_some(report.orphan_count as u64),
    }
}

impl Handlers {
    pub async fn register_hsm(&self, call: OperatorCall, r: &v1::RegisterHsmRequest) -> Handled {
        self.kms.key_stores.register_hsm(call, parse_registration(r)?).await
    }

    pub async fn update_hsm(&self, call: OperatorCall, r: &v1::UpdateHsmRequest) -> Handled {
        self.kms.key_stores.update_hsm(call, r.cluster_id.clone(), parse_change(r)?).await
    }

    pub async fn remove_hsm(&self, call: OperatorCall, r: &v1::RemoveHsmRequest) -> Handled {
        self.kms.key_stores.remove_hsm(call, r.cluster_id.clone(), r.abandon_keys).await
    }

    pub async fn list_hsms(&self, call: OperatorCall) -> Handled<v1::ListHsmsResponse> {
        let all = self.kms.key_stores.overview(call).await;
        let stores = all.stores.iter().map(|(store, report)| store_message(&all, store, report));
        Ok(v1::ListHsmsResponse {
            hsms: all.state.hsms().map(|hsm| hsm_message(&all.state, hsm)).collect(),
            stores: stores.collect(),
        })
    }
}
