//! Which members of CreateCustomKeyStore and UpdateCustomKeyStore go together. The pipeline has
//! checked each of them alone.

use keyward_api::{CreateCustomKeyStoreRequest, UpdateCustomKeyStoreRequest};
use keyward_model::{CustomKeyStoreType, ErrorCode, KmsError, XksConnectivity};
use keyward_state::{Fingerprint, StoreBackend, StoreChange};
use x509_parser::pem::Pem;

use crate::digest::sha256;

/// A member's name, and whether the request has it.
type Presence = (&'static str, bool);

/// Returns the members that only an external key store has. Both requests name them alike.
macro_rules! proxy_members {
    ($request:expr) => {
        [
            ("XksProxyUriEndpoint", $request.xks_proxy_uri_endpoint.is_some()),
            ("XksProxyUriPath", $request.xks_proxy_uri_path.is_some()),
            ("XksProxyConnectivity", $request.xks_proxy_connectivity.is_some()),
            (
                "XksProxyAuthenticationCredential",
                $request.xks_proxy_authentication_credential.is_some(),
            ),
            (
                "XksProxyVpcEndpointServiceName",
                $request.xks_proxy_vpc_endpoint_service_name.is_some(),
            ),
            (
                "XksProxyVpcEndpointServiceOwner",
                $request.xks_proxy_vpc_endpoint_service_owner.is_some(),
            ),
        ]
    };
}

fn forbid(store_type: CustomKeyStoreType, members: &[Presence]) -> Result<(), KmsError> {
    match members.iter().find(|(_, is_present)| *is_present) {
        None => Ok(()),
        Some((name, _)) => Err(KmsError::validation(format!(
            "{name} is not valid for a custom key store of the type {store_type}"
        ))),
    }
}

fn require<'a, T>(
    store_type: CustomKeyStoreType,
    name: &str,
    member: Option<&'a T>,
) -> Result<&'a T, KmsError> {
    member.ok_or_else(|| {
        KmsError::validation(format!("a custom key store of the type {store_type} needs {name}"))
    })
}

/// Rejects a proxy behind a VPC endpoint service, and an impossible port.
fn check_address(
    connectivity: Option<&str>,
    names_service: bool,
    endpoint: Option<&str>,
) -> Result<(), KmsError> {
    if connectivity == Some(XksConnectivity::VpcEndpointService.name()) {
        return Err(KmsError::new(
            ErrorCode::XksProxyVpcEndpointServiceNotFoundException,
            "Keyward has no VPC endpoint services: use XksProxyConnectivity PUBLIC_ENDPOINT, which \
             also reaches the private addresses that the operators allow",
        ));
    }
    if names_service {
        return Err(KmsError::validation(
            "a VPC endpoint service is not valid with XksProxyConnectivity PUBLIC_ENDPOINT",
        ));
    }
    let port = endpoint.and_then(|endpoint| endpoint.strip_prefix("https://")?.split_once(':'));
    match port {
        Some((_, port)) if port.starts_with('0') || port.parse::<u16>().is_err() => {
            Err(KmsError::validation(format!(
                "XksProxyUriEndpoint has the port {port}: a port is a number from 1 to 65535"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the fingerprint of a trust anchor, if the text has exactly one PEM block.
pub(super) fn anchor(pem: &str) -> Option<Fingerprint> {
    let mut blocks = Pem::iter_from_buffer(pem.as_bytes());
    let der = blocks.next()?.ok()?.contents;
    blocks.next().is_none().then(|| sha256(&der))
}

/// Returns the backend of a new store, and its PIN or secret access key.
pub(super) fn new_backend(
    request: &CreateCustomKeyStoreRequest,
) -> Result<(StoreBackend, &str), KmsError> {
    let named = request.custom_key_store_type.as_deref().and_then(CustomKeyStoreType::named);
    let store_type = named.unwrap_or_default();
    let (cluster, pin) =
        (request.cloud_hsm_cluster_id.as_ref(), request.key_store_password.as_ref());
    let trust_anchor = request.trust_anchor_certificate.clone();
    if store_type == CustomKeyStoreType::CloudHsm {
        forbid(store_type, &proxy_members!(request))?;
        let cluster = require(store_type, "CloudHsmClusterId", cluster)?.clone();
        let pin = require(store_type, "KeyStorePassword", pin)?;
        return Ok((StoreBackend::Token { cluster, trust_anchor }, pin));
    }
    let token_members = [
        ("CloudHsmClusterId", cluster.is_some()),
        ("KeyStorePassword", pin.is_some()),
        ("TrustAnchorCertificate", trust_anchor.is_some()),
    ];
    forbid(store_type, &token_members)?;
    let connectivity = request.xks_proxy_connectivity.as_ref();
    let connectivity = require(store_type, "XksProxyConnectivity", connectivity)?;
    let endpoint =
        require(store_type, "XksProxyUriEndpoint", request.xks_proxy_uri_endpoint.as_ref())?;
    let path = require(store_type, "XksProxyUriPath", request.xks_proxy_uri_path.as_ref())?;
    let credential = request.xks_proxy_authentication_credential.as_ref();
    let credential = require(store_type, "XksProxyAuthenticationCredential", credential)?;
    let names_service = request.xks_proxy_vpc_endpoint_service_name.is_some()
        || request.xks_proxy_vpc_endpoint_service_owner.is_some();
    check_address(Some(connectivity), names_service, Some(endpoint))?;
    let backend = StoreBackend::Proxy {
        endpoint: endpoint.clone(),
        path: path.clone(),
        access_key_id: credential.access_key_id.clone(),
    };
    Ok((backend, &credential.raw_secret_access_key))
}

/// Returns the change of a store without its credential, and the new PIN or secret access key.
pub(super) fn change(
    request: &UpdateCustomKeyStoreRequest,
    store_type: CustomKeyStoreType,
) -> Result<(StoreChange, Option<&str>), KmsError> {
    let (cluster, pin) =
        (request.cloud_hsm_cluster_id.clone(), request.key_store_password.as_deref());
    let endpoint = request.xks_proxy_uri_endpoint.clone();
    let token_members =
        [("CloudHsmClusterId", cluster.is_some()), ("KeyStorePassword", pin.is_some())];
    match store_type {
        CustomKeyStoreType::CloudHsm => forbid(store_type, &proxy_members!(request))?,
        CustomKeyStoreType::External => forbid(store_type, &token_members)?,
    }
    let names_service = request.xks_proxy_vpc_endpoint_service_name.is_some()
        || request.xks_proxy_vpc_endpoint_service_owner.is_some();
    check_address(request.xks_proxy_connectivity.as_deref(), names_service, endpoint.as_deref())?;
    let credential = request.xks_proxy_authentication_credential.as_ref();
    let change = StoreChange {
        name: request.new_custom_key_store_name.clone(),
        cluster,
        endpoint,
        path: request.xks_proxy_uri_path.clone(),
        access_key_id: credential.map(|credential| credential.access_key_id.clone()),
        credential: None,
    };
    Ok((change, pin.or(credential.map(|credential| credential.raw_secret_access_key.as_str()))))
}
