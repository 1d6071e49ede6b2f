//! `keyward.v1.HsmService`: translates between gRPC and the service.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_api::date;
use keyward_model::{AccountId, KmsError, key_arn};
use keyward_proto::v1;
use keyward_proto::v1::hsm_service_server::HsmService;
use keyward_service::{StoreOverview, StoreReport};
use keyward_state::{
    Fingerprint, HsmChange, HsmRegistration, KeyStore, State, StoreBackend, TokenTask,
};
use tonic::Request;

use crate::common::RpcResult;
use crate::operator::OperatorServiceHandler;

/// The most keys that wait to be destroyed which the list names for one token.
const LISTED_KEYS_MAX: usize = 100;

pub(crate) struct HsmServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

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

#[tonic::async_trait]
impl HsmService for HsmServiceHandler {
    async fn register_hsm(
        &self,
        request: Request<v1::RegisterHsmRequest>,
    ) -> RpcResult<v1::RegisterHsmResponse> {
        let r = request.get_ref();
        let parameters = vec![
            ("clusterId", r.cluster_id.clone()),
            ("module", r.module.clone()),
            ("label", r.label.clone()),
            ("accounts", r.accounts.join(",")),
        ];
        let register = |call| async move {
            self.0.kms.key_stores.register_hsm(call, parse_registration(r)?).await?;
            Ok(v1::RegisterHsmResponse {})
        };
        self.0.serve(&request, parameters, register).await
    }

    async fn update_hsm(
        &self,
        request: Request<v1::UpdateHsmRequest>,
    ) -> RpcResult<v1::UpdateHsmResponse> {
        let r = request.get_ref();
        let joined = |accounts: &[String]| (!accounts.is_empty()).then(|| accounts.join(","));
        let parameters = [
            ("clusterId", Some(r.cluster_id.clone())),
            ("module", r.module.clone()),
            ("label", r.label.clone()),
            ("serial", r.serial.clone()),
            ("addAccounts", joined(&r.add_accounts)),
            ("removeAccounts", joined(&r.remove_accounts)),
            ("trustAnchorSha256", r.trust_anchor_sha256.clone()),
        ];
        let parameters = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let parameters = parameters.collect();
        let update = |call| async move {
            self.0.kms.key_stores.update_hsm(call, r.cluster_id.clone(), parse_change(r)?).await?;
            Ok(v1::UpdateHsmResponse {})
        };
        self.0.serve(&request, parameters, update).await
    }

    async fn remove_hsm(
        &self,
        request: Request<v1::RemoveHsmRequest>,
    ) -> RpcResult<v1::RemoveHsmResponse> {
        let r = request.get_ref();
        let parameters =
            vec![("clusterId", r.cluster_id.clone()), ("abandonKeys", r.abandon_keys.to_string())];
        let remove = |call| async move {
            self.0.kms.key_stores.remove_hsm(call, r.cluster_id.clone(), r.abandon_keys).await?;
            Ok(v1::RemoveHsmResponse {})
        };
        self.0.serve(&request, parameters, remove).await
    }

    async fn list_hsms(
        &self,
        request: Request<v1::ListHsmsRequest>,
    ) -> RpcResult<v1::ListHsmsResponse> {
        let list = |call| async move {
            let all = self.0.kms.key_stores.overview(call).await;
            let stores =
                all.stores.iter().map(|(store, report)| store_message(&all, store, report));
            Ok(v1::ListHsmsResponse {
                hsms: all.state.hsms().map(|hsm| hsm_message(&all.state, hsm)).collect(),
                stores: stores.collect(),
            })
        };
        self.0.serve(&request, Vec::new(), list).await
    }
}
