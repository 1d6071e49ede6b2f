//! What a narrow link grants the other Region. A link without a [`LinkTrust`] is *wide*: the other
//! Region speaks for every account, and gets the secrets of access keys.

use std::collections::BTreeSet;

use keyward_model::{AccountId, Region, Timestamp};
use serde::{Deserialize, Serialize};

use super::rows::PeerRegion;
use crate::ids::HomeId;
use crate::links::LinksPart;

/// The keys that the principals of another Region can use and manage here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustedKeys {
    /// Only multi-Region keys that the other Region has too.
    Replicated,
    /// All keys.
    All,
}

impl TrustedKeys {
    /// Returns the name in commands and messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicated => "replicated",
            Self::All => "all",
        }
    }
}

/// The access that a narrow link grants to the other Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTrust {
    /// The other Region's principals count here if they belong to one of these accounts, and only
    /// for the resources of these accounts.
    pub accounts: BTreeSet<AccountId>,
    /// The keys of these accounts that they can reach.
    pub keys: TrustedKeys,
    /// When the link stopped being wide. `None` if it never was. `apply` sets it.
    pub narrowed: Option<Timestamp>,
}

impl PeerRegion {
    /// Whether the Region speaks for that account here.
    #[must_use]
    pub fn speaks_for(&self, account: AccountId) -> bool {
        self.trust.as_ref().is_none_or(|trust| trust.accounts.contains(&account))
    }
}

impl LinksPart {
    /// Returns the name of the Region `home` and what its link names, if that link is narrow.
    #[must_use]
    pub fn narrow_link(&self, home: &HomeId) -> Option<(&Region, &LinkTrust)> {
        if *home == self.region_id() {
            return None;
        }
        let mut links = self.peer_regions().filter(|peer| peer.region_id == *home);
        links.find_map(|peer| Some((&peer.region, peer.trust.as_ref()?)))
    }

    /// Whether the principals and entities that the Region `home` has in that account count here.
    #[must_use]
    pub fn counts_for(&self, home: &HomeId, account: AccountId) -> bool {
        self.narrow_link(home).is_none_or(|(_, trust)| trust.accounts.contains(&account))
    }
}
