//! What a session keeps of the token with which it began.

use keyward_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::oidc_provider::OidcProvider;
use super::session::{SESSION_BYTES_MAX, Session};
use crate::codec;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;

/// The subject of a verified token, and the OpenID Connect provider that vouched for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebIdentity {
    /// The provider's ARN: the value of `aws:FederatedProvider`.
    pub provider: String,
    /// The Region that created the provider.
    pub provider_home: HomeId,
    /// The provider's unique id. A recreated provider has another one.
    pub provider_id: String,
    /// The value of `ISSUER:sub`.
    pub subject: String,
    /// The value of `ISSUER:aud`: one of the provider's client ids.
    pub audience: String,
    /// When the provider got that client id. One that is removed and added again has another time.
    pub audience_added: Timestamp,
    /// The values of `ISSUER:oaud`.
    pub original_audiences: Vec<String>,
    /// The values of `ISSUER:amr`.
    pub methods: Vec<String>,
}

impl WebIdentity {
    /// Returns the issuer's URL without `https://`.
    #[must_use]
    pub fn issuer(&self) -> &str {
        self.provider.split_once('/').unwrap_or_default().1
    }
}

impl Session {
    /// Returns the size of the stored session, in percent of its limit.
    #[must_use]
    pub fn packed_percent(&self) -> usize {
        (codec::encode(self).len() * 100).div_ceil(SESSION_BYTES_MAX)
    }
}

impl IdentitiesPart {
    fn provider_of_session(&self, identity: &WebIdentity) -> Option<&OidcProvider> {
        let entity = self.entity(&identity.provider_home, &identity.provider)?;
        entity.provider.as_deref().filter(|_| entity.id == identity.provider_id)
    }

    /// Returns whether the provider and the client id of a session still exist. Allocates nothing.
    #[must_use]
    pub fn has_web_identity(&self, identity: &WebIdentity) -> bool {
        let added =
            self.provider_of_session(identity).and_then(|of| of.client_ids.get(&identity.audience));
        added == Some(&identity.audience_added)
    }

    /// Like [`Self::has_web_identity`].
    ///
    /// # Errors
    /// Says what was removed.
    pub fn check_web_identity(&self, identity: &WebIdentity) -> Result<(), String> {
        let WebIdentity { provider, audience, .. } = identity;
        if self.has_web_identity(identity) {
            return Ok(());
        }
        Err(match self.provider_of_session(identity) {
            Some(_) => format!("the client id {audience} was removed from {provider}"),
            None => format!("{provider} was deleted"),
        })
    }
}
