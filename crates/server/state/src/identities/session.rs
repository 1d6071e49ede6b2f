//! Sessions. A session is an access key that expires and needs a token. So it is sealed,
//! replicated and revoked like every access key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::limits::{SESSIONS_MAX, SESSIONS_PER_ACCOUNT_MAX, SESSIONS_PER_PRINCIPAL_MAX};
use keyward_model::{PrincipalArn, Timestamp};
use keyward_sealed::SealedToken;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::ancestor::Ancestor;
use super::document::Document;
use super::entity::Entity;
use super::holders::Holders;
use super::rows::AccessKey;
use super::web_identity::WebIdentity;
use super::web_sessions::WebSessions;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;

/// Maximum size of a stored session with its policy and tags, in bytes.
pub(crate) const SESSION_BYTES_MAX: usize = 8 * 1024;
/// How long an expired session is kept: its caller learns why it is rejected, and sessions that it
/// has begun can last that much longer.
pub const EXPIRED_SESSION_KEPT_MS: i64 = 3_600_000;

/// Refers to one principal, and not to another one with the same ARN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrincipalRef {
    /// The principal's ARN.
    pub arn: PrincipalArn,
    /// The Region that created the principal.
    pub home: HomeId,
    /// When the principal was created.
    pub created: Timestamp,
}

/// What temporary credentials stand for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The action that issued the credentials.
    pub kind: SessionKind,
    /// The principal whose permissions the session has.
    pub principal: PrincipalRef,
    /// The principal that began the session, or the first session of a chain.
    pub source: PrincipalRef,
    /// With role chaining: the access key of the chain's first session. Deleting it ends the chain.
    pub first: Option<String>,
    /// The value of [`crate::IdentitiesPart::disablings`] when the session began. A higher one ends the session.
    pub disablings: u64,
    /// SHA-256 of the session token.
    pub token_hash: [u8; 32],
    /// When the session began, in Region time.
    pub issued: Timestamp,
    /// When the session ends, in Region time.
    pub expires: Timestamp,
    /// The ARN of a role session.
    pub arn: Option<String>,
    /// The value of `aws:userid`.
    pub user_id: String,
    /// The inline session policy.
    pub policy: Option<Document>,
    /// The ARNs of the managed session policies.
    pub policy_arns: BTreeSet<String>,
    /// Session tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// The keys of the tags that sessions of further roles inherit.
    pub transitive_tags: BTreeSet<String>,
    /// The credentials from which the session derives, oldest first. It ends with each of them.
    #[serde(with = "crate::codec::Since::<5>")]
    pub ancestors: Vec<Ancestor>,
    /// The token's subject that began the session, or the first session of its chain. The session
    /// ends with its provider.
    #[serde(with = "crate::codec::Since::<8>")]
    pub web_identity: Option<Arc<WebIdentity>>,
}

impl IdentitiesPart {
    /// Returns how often the principal and the source of a session were ever disabled.
    #[must_use]
    pub fn disablings(&self, session: &Session) -> u64 {
        let both = [&session.principal, &session.source]
            .into_iter()
            .filter_map(|of| self.principal_of(&of.home, &of.arn));
        both.flat_map(|one| one.disable_counts.values())
            .map(|count| count.total)
            .fold(0, u64::saturating_add)
    }
}

impl Session {
    /// Returns the principal that asked for the session.
    pub(crate) fn creator(&self) -> &PrincipalRef {
        match &self.kind {
            SessionKind::Forwarded { service, .. } => service,
            _ => &self.source,
        }
    }

    /// Returns the scopes that count the session, with their limits. The first is the Region.
    pub(crate) fn scopes(&self) -> [(String, usize); 3] {
        let (creator, account) = (&self.creator().arn, self.source.arn.account());
        let (wide, narrow) = match self.kind {
            // A service must not use up its callers' sessions, nor one account those of the service.
            SessionKind::Forwarded { .. } => {
                (("forwarded".to_owned(), SESSIONS_MAX / 2), format!("{creator} {account}"))
            }
            _ => ((account.to_string(), SESSIONS_PER_ACCOUNT_MAX), creator.to_string()),
        };
        [(String::new(), SESSIONS_MAX), wide, (narrow, SESSIONS_PER_PRINCIPAL_MAX)]
    }

    /// Returns the ARN of a role's session with this name.
    #[must_use]
    pub fn role_session_arn(role: &PrincipalArn, name: &str) -> String {
        let role_name = role.as_str().rsplit('/').next().unwrap_or_default();
        format!("arn:aws:sts::{}:assumed-role/{role_name}/{name}", role.account())
    }

    /// Returns whether the session's ARN and `aws:userid` belong to its principal.
    pub(crate) fn has_valid_arn(&self) -> bool {
        let PrincipalRef { arn, home, created } = &self.principal;
        let id = Entity::of_principal(arn, BTreeSet::new()).created_in(*home, *created).id;
        match self.user_id.split_once(':') {
            Some((role, name)) => role == id && self.arn == Some(Self::role_session_arn(arn, name)),
            None => self.user_id == id && self.arn.is_none(),
        }
    }
}

/// The action that issued a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionKind {
    /// GetSessionToken.
    User,
    /// AssumeRole.
    Role,
    /// CreateForwardAccessSession.
    Forwarded {
        /// The service that calls for the principal.
        service: PrincipalRef,
        /// The value of `kms:ViaService`.
        via: String,
        /// The access key that signed the request to the service. The session ends with it.
        access_key: String,
    },
    /// CreateServiceSession.
    Service {
        /// The value of `aws:SourceArn`.
        source_arn: Option<String>,
        /// The value of `aws:SourceAccount`.
        source_account: String,
    },
    /// OpenBreakGlass.
    BreakGlass,
    /// AssumeRoleWithWebIdentity.
    WebIdentity(#[serde(with = "crate::codec::Requires::<8>")] ()),
}

impl SessionKind {
    /// AssumeRoleWithWebIdentity.
    pub const WEB_IDENTITY: Self = Self::WebIdentity(());
}

/// A session in the command that creates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// The id of the access key.
    pub id: String,
    /// The secret, sealed.
    pub secret: SealedToken,
    /// Whether linked Regions receive the session.
    pub replicated: bool,
    /// The session.
    pub session: Arc<Session>,
    /// Who obtains the session.
    #[serde(with = "crate::codec::Since::<5>")]
    pub obtained_by: Holders,
}

/// The indexes of sessions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Sessions {
    /// The ids of the access keys, by expiry.
    pub(crate) expiries: RedBlackTreeMapSync<(Timestamp, String), ()>,
    /// How many sessions each Region has issued, for each of [`Session::scopes`].
    counts: RedBlackTreeMapSync<(HomeId, String), usize>,
    /// The sessions of web identities, which `counts` leaves out.
    pub(crate) web: WebSessions,
}

impl Sessions {
    pub(crate) fn count(&self, issuer: HomeId, scope: &str) -> usize {
        self.counts.get(&(issuer, scope.to_owned())).copied().unwrap_or(0)
    }

    /// Records that an access key was added or removed. `own` is the id of this Region.
    pub(crate) fn update(&mut self, own: HomeId, key: &AccessKey, is_added: bool) {
        let Some(session) = &key.session else { return };
        let slot = (session.expires, key.id.clone());
        match is_added {
            true => self.expiries.insert_mut(slot, ()),
            false => drop(self.expiries.remove_mut(&slot)),
        }
        if key.web_session().is_some() {
            return;
        }
        let issuer = key.replication.as_ref().map_or(own, |replication| replication.home_id);
        for (scope, _) in &session.scopes() {
            match self.count(issuer, scope).saturating_add_signed(if is_added { 1 } else { -1 }) {
                0 => drop(self.counts.remove_mut(&(issuer, scope.to_owned()))),
                count => self.counts.insert_mut((issuer, scope.to_owned()), count),
            }
        }
    }
}
