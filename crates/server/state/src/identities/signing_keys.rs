//! The signing keys that a Region gets over a narrow link, instead of the secret of an access key.
//! A signing key of Signature Version 4 is valid for one day, one Region and one service.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use keyward_model::{Region, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::rows::AccessKey;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;

/// Maximum number of services for which a Region gets signing keys.
pub const SIGNING_SERVICES_MAX: usize = 48;
/// Maximum number of Regions that get signing keys of one access key.
pub(crate) const SIGNERS_MAX: usize = 256;
/// Signing keys reach this many days past today.
const DAYS_AHEAD: u32 = 30;
/// Signing keys begin this many days before today: a presigned URL is valid for 7 days, and clocks
/// differ.
const DAYS_BEHIND: u32 = 8;
const DAY_MS: i64 = 86_400_000;

/// Returns the number of a time's day, counted from the Unix epoch.
#[must_use]
pub fn day_of(time: Timestamp) -> u32 {
    u32::try_from(time.0.max(0) / DAY_MS).unwrap_or(u32::MAX)
}

/// The credential scopes of the signing keys that a Region has for an access key. They all name
/// that Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningScopes {
    /// The first day, as [`day_of`] counts.
    pub first_day: u32,
    /// The last day.
    pub last_day: u32,
    /// The services, by their names in credential scopes.
    pub services: BTreeSet<String>,
}

impl SigningScopes {
    /// Returns the day and the service of each signing key, in the order in which they are sealed.
    pub fn each(&self) -> impl Iterator<Item = (u32, &str)> {
        (self.first_day..=self.last_day)
            .flat_map(|day| self.services.iter().map(move |service| (day, service.as_str())))
    }

    /// Whether there are signing keys for that day.
    #[must_use]
    pub fn has_day(&self, day: u32) -> bool {
        (self.first_day..=self.last_day).contains(&day)
    }

    /// Whether there are at most as many days as an honest Region sends.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        let days = self.last_day.checked_sub(self.first_day);
        days.is_some_and(|days| days <= DAYS_BEHIND + DAYS_AHEAD)
    }
}

/// What replaces the stored signing keys or secret of another Region's access key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRenewal {
    /// The access key's id.
    pub id: String,
    /// See [`AccessKey::secret`].
    pub secret: SealedToken,
    /// See [`AccessKey::signing_scopes`].
    pub signing_scopes: Option<SigningScopes>,
}

impl IdentitiesPart {
    /// Returns when the first long-term access key of another Region runs out of signing keys.
    #[must_use]
    pub fn signing_keys_end(&self) -> Option<Timestamp> {
        self.peer_regions().next()?;
        let lasting = self.access_keys.values().filter(|key| key.session.is_none() && key.active);
        let last_day =
            lasting.filter_map(|key| Some(key.signing_scopes.as_ref()?.last_day)).min()?;
        Some(Timestamp((i64::from(last_day) + 1) * DAY_MS))
    }

    /// Returns the scopes for which another Region should have signing keys of an access key.
    /// `now` is the time by which signatures are dated, without the offset of Region time.
    #[must_use]
    pub fn signing_scopes(
        &self,
        key: &AccessKey,
        services: BTreeSet<String>,
        now: Timestamp,
    ) -> SigningScopes {
        let (today, day) = (day_of(now), |time: Timestamp| {
            day_of(Timestamp(time.0.saturating_sub(self.clock_offset_ms)))
        });
        // A signer's clock can be some minutes off, so a day is added at both ends.
        let created = day(key.created).min(today).saturating_sub(1);
        let ends = key.session.as_ref().map(|session| day(session.expires).saturating_add(1));
        SigningScopes {
            first_day: created.max(today.saturating_sub(DAYS_BEHIND)),
            last_day: ends.unwrap_or(u32::MAX).clamp(today, today.saturating_add(DAYS_AHEAD)),
            services,
        }
    }

    /// Returns the access keys of the Region `home`, after the id `after`, for which this Region
    /// should ask again. `services` is `None` if that Region sends secrets.
    pub fn secrets_to_renew<'a>(
        &'a self,
        home: HomeId,
        services: Option<&'a BTreeSet<String>>,
        after: &str,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a Arc<AccessKey>> + use<'a> {
        let region_now = Timestamp(now.0.saturating_add(self.clock_offset_ms));
        let is_due = move |key: &AccessKey| match (&key.signing_scopes, services) {
            (Some(held), Some(services)) => {
                let wanted = self.signing_scopes(key, BTreeSet::new(), now);
                held.services != *services
                    || !held.has_day(day_of(now))
                    || held.last_day < wanted.last_day
            }
            (held, services) => held.is_some() != services.is_some(),
        };
        self.access_keys.between(Bound::Excluded(after), Bound::Unbounded).filter(move |key| {
            key.replication.as_ref().is_some_and(|of| of.home_id == home && !of.deleted)
                && !key.is_expired(region_now)
                && is_due(key)
        })
    }

    /// Returns the other Region that can make the signatures of an access key which name `region`,
    /// and that this Region does not trust with the secret. Such a signature proves nothing here.
    #[must_use]
    pub fn untrusted_signer<'a>(&self, key: &'a AccessKey, region: &str) -> Option<&'a Region> {
        let signer = key.replication.as_ref()?.signers.iter().find(|one| one.as_str() == region)?;
        let is_trusted = self.region.as_ref().is_some_and(|own| own.region == *signer)
            || self.peer_region(signer).is_some_and(|peer| peer.trust.is_none());
        (!is_trusted).then_some(signer)
    }
}
