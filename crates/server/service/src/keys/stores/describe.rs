//! DescribeCustomKeyStores.

use futures_util::future::join_all;
use keyward_api::{
    CustomKeyStoresListEntry, DescribeCustomKeyStoresRequest, DescribeCustomKeyStoresResponse,
    XksProxyConfigurationType, date,
};
use keyward_model::limits::PAGE_KEY_STORES;
use keyward_model::{CustomKeyStoreId, ErrorCode, KmsError, XksConnectivity};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, StoreBackend};

use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::resolve;

const MARKER: char = 's';

fn entry(store: &KeyStore, trouble: Option<String>) -> CustomKeyStoresListEntry {
    let mut entry = CustomKeyStoresListEntry {
        custom_key_store_id: store.id.to_string(),
        custom_key_store_name: store.name.clone(),
        custom_key_store_type: store.store_type().to_string(),
        creation_date: Some(date(store.created)),
        connection_state: store.connection.to_string(),
        connection_error_code: store.error.map(|error| error.to_string()),
        connection_error_message: trouble,
        ..CustomKeyStoresListEntry::default()
    };
    match store.backend.clone() {
        StoreBackend::Token { cluster, trust_anchor } => {
            entry.cloud_hsm_cluster_id = Some(cluster);
            entry.trust_anchor_certificate = trust_anchor;
        }
        StoreBackend::Proxy { endpoint, path, access_key_id } => {
            entry.xks_proxy_configuration = Some(XksProxyConfigurationType {
                connectivity: XksConnectivity::PublicEndpoint.to_string(),
                access_key_id,
                uri_endpoint: endpoint,
                uri_path: path,
            });
        }
    }
    entry
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn describe_custom_key_stores(
        &self,
        ctx: &CallContext<'_>,
        request: &DescribeCustomKeyStoresRequest,
    ) -> Result<DescribeCustomKeyStoresResponse, KmsError> {
        let account = ctx.requester.account();
        let after = resolve::marker::<CustomKeyStoreId>(MARKER, request.marker.as_deref())?;
        let mut all = ctx.state.key_stores_of(account);
        let mut stores = match (&request.custom_key_store_id, &request.custom_key_store_name) {
            (None, None) => all.filter(|store| after < Some(store.id)).collect(),
            (Some(id), None) => vec![ctx.state.own_key_store(account, id)?],
            (None, Some(name)) => vec![all.find(|store| store.name == *name).ok_or_else(|| {
                KmsError::new(
                    ErrorCode::CustomKeyStoreNotFoundException,
                    format!("account {account} has no custom key store with the name {name:?}"),
                )
            })?],
            (Some(_), Some(_)) => {
                return Err(KmsError::validation(
                    "give CustomKeyStoreId or CustomKeyStoreName, but not both",
                ));
            }
        };
        let limit = resolve::limit(request.limit, PAGE_KEY_STORES);
        let truncated = stores.len() > limit;
        stores.truncate(limit);
        let last = stores.last().filter(|_| truncated);
        let next_marker = last.map(|last| resolve::marker_of(MARKER, &last.id.to_string()));
        let mut reports = Vec::new();
        for store in &stores {
            reports.push(self.key_stores.report(store));
        }
        let reports = stores.iter().zip(join_all(reports).await);
        let custom_key_stores = reports.map(|(store, it)| entry(store, it.trouble)).collect();
        Ok(DescribeCustomKeyStoresResponse { custom_key_stores, next_marker, truncated })
    }
}
