//! What is special about the actions of IAM on OpenID Connect providers.

use std::collections::BTreeSet;

use keyward_api::actions::parameters as p;
use keyward_api::actions::{Handler, Write};
use keyward_api::responses::{
    CaCertificate, KeySummary, ListedProvider, NewProvider, ProviderDetails, ProviderKeys,
    Providers,
};
use keyward_model::{EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_oidc::{Issuer, KeySet};
use keyward_state::{Entity, KeySource, OidcProvider, ProviderChange};
use x509_parser::pem::Pem;

use super::context::{ActionContext, date};
use super::iam_read::{tag, tags_if_any};
use crate::digest::sha256;

/// The action that sets a provider's authorities or its key set.
pub(crate) const UPDATE_KEYS: &str = "iam:UpdateOpenIDConnectProviderKeys";

/// Returns IAM's `InvalidInput`.
fn invalid_input(message: String) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, message)
}

/// Rejects a client id that no token can have.
pub(super) fn client_id(text: &str) -> Result<String, KmsError> {
    match text.contains(char::is_control) {
        true => Err(invalid_input(format!("Client id {text:?} must not have control characters."))),
        false => Ok(text.to_owned()),
    }
}

/// Returns the subject and the SHA-256 hash of a PEM certificate.
fn describe_certificate(pem: &str) -> Option<CaCertificate> {
    let der = Pem::iter_from_buffer(pem.as_bytes()).next()?.ok()?.contents;
    let (rest, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    let expires = Timestamp(certificate.validity().not_after.timestamp().saturating_mul(1000));
    rest.is_empty().then(|| CaCertificate {
        subject: certificate.subject().to_string().escape_debug().to_string(),
        sha256: hex::encode(sha256(&der)),
        expiration_date: date(expires),
    })
}

/// Splits PEM text into its certificates, and drops the text around them.
fn certificates(text: &str) -> Result<Vec<String>, String> {
    let (mut all, mut open) = (Vec::new(), None::<String>);
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match (line, &mut open) {
            ("-----BEGIN CERTIFICATE-----", None) => open = Some(format!("{line}\n")),
            ("-----END CERTIFICATE-----", Some(block)) => {
                block.extend([line, "\n"]);
                all.extend(open.take());
            }
            _ if line.contains("-----") => {
                return Err("it has something other than whole certificates".to_owned());
            }
            (_, Some(block)) => block.extend([line, "\n"]),
            (_, None) => {}
        }
    }
    match all.iter().position(|block| describe_certificate(block).is_none()) {
        Some(index) => Err(format!("certificate {} is damaged", index + 1)),
        None if open.is_some() => Err("its last certificate has no end".to_owned()),
        None if all.is_empty() => Err("it has no certificate".to_owned()),
        None => Ok(all),
    }
}

/// Returns what identifies a provider's authorities and keys. Members that it lacks are null.
fn key_summary(ca: Option<&str>, keys: Option<&str>) -> KeySummary {
    let authorities = ca.and_then(|ca| certificates(ca).ok());
    let keys = keys.and_then(|keys| KeySet::parse(keys.as_bytes()).ok());
    KeySummary {
        ca_certificate_list: authorities
            .map(|all| all.iter().filter_map(|pem| describe_certificate(pem)).collect()),
        key_id_list: keys.as_ref().map(|keys| keys.key_ids().map(str::to_owned).collect()),
    }
}

/// Returns the response of CreateOpenIDConnectProvider.
pub(super) fn created_provider(entity: &Entity) -> NewProvider {
    let provider = entity.provider.as_deref();
    let keys = provider.map(|it| key_summary(it.ca.as_deref(), it.keys.as_deref()));
    NewProvider {
        arn: entity.arn.clone(),
        keys: keys.unwrap_or_default(),
        tags: tags_if_any(entity),
    }
}

impl ActionContext<'_> {
    /// Returns the response of GetOpenIDConnectProvider.
    pub(super) fn shown_provider(&self, entity: &Entity) -> ProviderDetails {
        // AWS omits `https://`, and has no issuers with a port. Terraform takes the host of such a
        // URL for a scheme, and would replace the provider in each run, which ends its sessions.
        let agent = self.requester.client.and_then(|client| client.user_agent.as_deref());
        let needs_scheme = agent.is_some_and(|agent| agent.contains("terraform-provider-aws/"))
            && entity.name().split('/').next().is_some_and(|host| host.contains(':'));
        let provider = entity.provider.as_deref();
        ProviderDetails {
            url: if needs_scheme { entity.issuer_url() } else { entity.name().to_owned() },
            client_ids: provider.iter().flat_map(|it| it.client_ids.keys()).cloned().collect(),
            thumbprint_list: provider.map(|it| it.thumbprints.clone()).unwrap_or_default(),
            create_date: date(entity.created),
            tags: entity.tags.iter().map(tag).collect(),
        }
    }

    /// Returns the response of ListOpenIDConnectProviders, which has no pages.
    pub(super) fn list_providers(&self) -> Providers {
        let all = self.state.entities_below(EntityKind::OidcProvider.arn(self.account, "/"));
        let arns = BTreeSet::from_iter(all.map(|entity| &entity.arn));
        Providers {
            list: arns.into_iter().map(|arn| ListedProvider { arn: arn.clone() }).collect(),
        }
    }

    /// Returns the response of GetOpenIDConnectProviderKeys.
    pub(super) fn provider_keys(&self, entity: &Entity) -> ProviderKeys {
        let provider = entity.provider.as_deref();
        let ca = provider.and_then(|provider| provider.ca.as_deref());
        let keys = provider.and_then(|provider| provider.keys.as_deref());
        let home = self.state.peer_regions().find(|peer| peer.region_id == entity.home);
        let fetched = KeySource::of(entity).and_then(|of| self.state.issuer_keys(&of));
        ProviderKeys {
            keys: key_summary(ca, keys.or_else(|| fetched?.keys.as_deref())),
            ca_certificates: ca.map(str::to_owned),
            key_set: keys.map(str::to_owned),
            home_region: home.map_or(self.requester.region, |home| &home.region).to_string(),
        }
    }

    /// Returns the response of UpdateOpenIDConnectProviderKeys, which the audit record keeps.
    pub(super) fn updated_provider_keys(&self) -> KeySummary {
        key_summary(self.request.get(p::CaCertificates), self.request.get(p::KeySet))
    }

    /// Returns whether the request chooses the keys that sign a provider's tokens, or the
    /// authorities that vouch for them.
    pub(crate) fn sets_provider_keys(&self) -> bool {
        self.request.get(p::CaCertificates).or(self.request.get(p::KeySet)).is_some()
    }

    /// Returns whether the request can make a provider accept further tokens.
    pub(super) fn widens_provider(&self) -> bool {
        matches!(
            self.request.action.handler,
            Handler::Write(
                EntityKind::OidcProvider,
                Write::Create | Write::AddClientId | Write::SetThumbprints | Write::SetProviderKeys
            )
        )
    }

    /// Returns the provider that the request creates.
    pub(super) fn new_provider(&self) -> Result<Entity, KmsError> {
        let issuer = Issuer::parse(self.request.text(p::Url)).map_err(|error| {
            KmsError::validation(format!("Invalid Open ID Connect Provider URL: {error}"))
        })?;
        if issuer.name().contains("/.well-known/") {
            return Err(KmsError::validation(
                "Invalid Open ID Connect Provider URL: it must be the tokens' claim iss. Omit \
                 /.well-known/ and what follows it.",
            ));
        }
        let (ca, keys) = self.key_sources()?;
        let client_ids =
            self.request.list(p::ClientIDList).map(|id| Ok((client_id(id)?, Timestamp(0))));
        let provider = OidcProvider {
            client_ids: client_ids.collect::<Result<_, KmsError>>()?,
            thumbprints: self.thumbprints()?,
            ca,
            keys,
            keys_changed: Timestamp(0),
        };
        Ok(Entity::oidc_provider(self.account, issuer.name(), provider))
    }

    /// Returns the change of UpdateOpenIDConnectProviderKeys.
    pub(super) fn new_provider_keys(&self) -> Result<ProviderChange, KmsError> {
        self.key_sources().map(|(ca, keys)| ProviderChange::SetKeys { ca, keys })
    }

    pub(super) fn thumbprints(&self) -> Result<Vec<String>, KmsError> {
        let all: Vec<_> = self.request.list(p::ThumbprintList).map(str::to_owned).collect();
        if all.len() > OidcProvider::THUMBPRINTS_MAX {
            return Err(invalid_input(format!(
                "Thumbprint list must contain at most {} entries.",
                OidcProvider::THUMBPRINTS_MAX
            )));
        }
        match all.iter().find(|one| !one.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            Some(one) => Err(invalid_input(format!(
                "Thumbprint {one:?} is not valid: expected the SHA-1 hash of a certificate, as 40 \
                 hexadecimal digits."
            ))),
            None => Ok(all),
        }
    }

    /// Returns the authorities and the key set of the request, as they are stored.
    fn key_sources(&self) -> Result<(Option<String>, Option<String>), KmsError> {
        match (self.request.get(p::CaCertificates), self.request.get(p::KeySet)) {
            (None, None) => Ok((None, None)),
            (Some(text), None) => match certificates(text) {
                Ok(all) => Ok((Some(all.concat()), None)),
                Err(reason) => Err(invalid_input(format!(
                    "CaCertificates is not valid: {reason}. Give only PEM certificates."
                ))),
            },
            (None, Some(text)) => match KeySet::parse(text.as_bytes()) {
                Ok(keys) => Ok((None, Some(keys.to_json()))),
                Err(error) => Err(invalid_input(format!("KeySet is not valid: {error}"))),
            },
            (Some(_), Some(_)) => Err(invalid_input(
                "Nodes do not call an issuer whose provider has a KeySet, so CaCertificates would \
                 have no effect: give only one of them."
                    .to_owned(),
            )),
        }
    }
}
