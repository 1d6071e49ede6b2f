//! OpenID Connect providers: the issuers whose tokens can be exchanged for a role's session.
//!
//! A provider is an [`Entity`], and replicates like one. It counts only for the roles of its own
//! account and home Region, so no linked Region decides who can become a role of this one.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{AccountId, EntityKind, KmsError, Timestamp};
use serde::{Deserialize, Serialize};

use super::entity::Entity;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;

/// Maximum number of providers that a Region creates in an account (AWS: 100, up to 700).
pub(super) const PROVIDERS_PER_ACCOUNT_MAX: usize = 700;

/// What a provider has besides its URL and its tags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcProvider {
    /// The audiences that a token can have, and when each was added. Zero for those with which the
    /// provider was created.
    pub client_ids: BTreeMap<String, Timestamp>,
    /// SHA-1 hashes of certificates that the issuer's chain can end in, if no trusted authority has
    /// certified it. Hexadecimal, in either case.
    pub thumbprints: Vec<String>,
    /// The authorities that can certify the issuer, as PEM. `None` for those of the host.
    pub ca: Option<String>,
    /// The issuer's key set, as JSON. `None` if nodes fetch it.
    pub keys: Option<String>,
    /// When `thumbprints`, `ca` or `keys` last changed. Each change has a later time.
    pub keys_changed: Timestamp,
}

/// A change of a provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum ProviderChange {
    AddClientId(String),
    RemoveClientId(String),
    SetThumbprints(Vec<String>),
    SetKeys { ca: Option<String>, keys: Option<String> },
}

impl OidcProvider {
    /// Maximum number of client ids (AWS: 100).
    pub const CLIENT_IDS_MAX: usize = 100;

    /// Maximum number of thumbprints (AWS: 5).
    pub const THUMBPRINTS_MAX: usize = 5;

    /// Maximum size of the authorities, in bytes.
    pub const CA_BYTES_MAX: usize = 16 * 1024;

    /// Returns the name and the value of a limit that the provider exceeds.
    pub(crate) fn exceeded_limit(&self) -> Option<(&'static str, usize)> {
        [
            ("ClientIdsPerOpenIdConnectProvider", self.client_ids.len(), Self::CLIENT_IDS_MAX),
            ("ThumbprintsPerOpenIdConnectProvider", self.thumbprints.len(), Self::THUMBPRINTS_MAX),
            ("CaCertificatesSize", self.ca.as_ref().map_or(0, String::len), Self::CA_BYTES_MAX),
        ]
        .into_iter()
        .find_map(|(name, value, max)| (value > max).then_some((name, max)))
    }

    fn key_sources(&self) -> (&[String], Option<&str>, Option<&str>) {
        (&self.thumbprints, self.ca.as_deref(), self.keys.as_deref())
    }
}

impl Entity {
    /// Creates a provider. `issuer` is its URL without `https://`.
    #[must_use]
    pub fn oidc_provider(account: AccountId, issuer: &str, provider: OidcProvider) -> Self {
        let entity = Self::new(EntityKind::OidcProvider, account, provider_arn(account, issuer));
        Self { provider: Some(Box::new(provider)), ..entity }
    }

    /// Returns the URL of a provider's issuer.
    #[must_use]
    pub fn issuer_url(&self) -> String {
        format!("https://{}", self.name())
    }

    pub(crate) fn change_provider(
        &mut self,
        change: ProviderChange,
        now: Timestamp,
    ) -> Result<(), KmsError> {
        let Some(provider) = self.provider.as_deref_mut() else {
            return Err(KmsError::not_found(format!("{} is no provider.", self.arn)));
        };
        let before = provider.clone();
        // Region time can stand still. A client id that is added again must revive no session.
        let added = now.max(Timestamp(self.changed_at.0 + 1));
        match change {
            ProviderChange::AddClientId(id) => drop(provider.client_ids.entry(id).or_insert(added)),
            ProviderChange::RemoveClientId(id) => drop(provider.client_ids.remove(&id)),
            ProviderChange::SetThumbprints(thumbprints) => provider.thumbprints = thumbprints,
            ProviderChange::SetKeys { ca, keys } => (provider.ca, provider.keys) = (ca, keys),
        }
        if provider.key_sources() != before.key_sources() {
            provider.keys_changed = now.max(Timestamp(before.keys_changed.0 + 1));
        }
        Ok(())
    }
}

fn provider_arn(account: AccountId, issuer: &str) -> String {
    EntityKind::OidcProvider.arn(account, &format!("/{issuer}"))
}

impl IdentitiesPart {
    /// Returns the provider for the roles that the Region `home` has in an account. `issuer` is its
    /// URL without `https://`.
    #[must_use]
    pub fn oidc_provider(
        &self,
        home: &HomeId,
        account: AccountId,
        issuer: &str,
    ) -> Option<(&Arc<Entity>, &OidcProvider)> {
        let entity = self.entity(home, &provider_arn(account, issuer))?;
        let counts = self.homes().any(|known| known == *home) && self.counts_for(home, account);
        counts.then_some((entity, entity.provider.as_deref()?))
    }
}
