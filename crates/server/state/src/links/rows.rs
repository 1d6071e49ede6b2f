//! The rows of links, and positions in a feed.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{KmsError, Region, RegionVersion, Timestamp};
use serde::{Deserialize, Serialize};

use super::trust::LinkTrust;
use crate::tables::{meta_row, table};

/// Another Region that an operator linked with this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRegion {
    /// The Region's name.
    pub region: Region,
    /// Distinguishes Regions of the same name.
    pub region_id: [u8; 16],
    /// The certificate of the Region's authority, DER. It authenticates the Region's nodes.
    pub ca_certificate: Vec<u8>,
    /// The public key that material for the Region is sealed to: an uncompressed P-256 point.
    pub public_key: Vec<u8>,
    /// The `host:port` addresses of the Region's nodes.
    pub endpoints: Vec<String>,
    /// When an operator last approved the Region.
    pub approved: Timestamp,
    /// How far this Region has merged the other Region's feed.
    pub cursor: Cursor,
    /// The version of the link: the lower one of the two Regions, at the last pull.
    #[serde(with = "crate::codec::Since::<4>")]
    pub version: RegionVersion,
    /// What the link names. `None` for a wide link. In [`Command::AddRegion`](crate::Command),
    /// `None` leaves an existing link as narrow as it is.
    #[serde(with = "crate::codec::Since::<5>")]
    pub trust: Option<LinkTrust>,
    /// Whether an operator has promoted this Region in its place, and it has not responded since.
    #[serde(with = "crate::codec::Since::<10>")]
    pub is_lost: bool,
}

impl PeerRegion {
    /// Returns whether no page of the other Region's feed was merged yet.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        (self.cursor, self.version) == Default::default()
    }
}

table! {
    /// Linked Regions.
    PeerRegionsTable: PeerRegions = 13, "peer_regions" in links::LinksPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Ignores;
    row PeerRegion, key Region as |region| region.as_str().into();
    key_of |peer| peer.region.clone();
    index |part, peer| Arc::make_mut(&mut part.peer_regions).insert(peer.region.clone(), Arc::new(peer));
    fn put_peer_region;
}

/// A position in a Region's feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The history of the feed.
    pub history: HistoryId,
    /// The index of the last change before this position.
    pub index: u64,
    /// When that change was made, in the time of the feed's Region.
    pub made: Timestamp,
    /// The feed's run when it was read ([`crate::FeedRun`]). Zero if it had none.
    #[serde(with = "crate::codec::Since::<10>")]
    pub run: u64,
}

/// Identifies a change of one Region, so that a caller can wait until another Region has it.
/// Written as `REGION/HISTORY/NUMBER`, with the history in hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeToken {
    /// The Region that made the change.
    pub region: Region,
    /// The history of that Region.
    pub history: HistoryId,
    /// The change's index in the feed.
    pub index: u64,
}

impl fmt::Display for ChangeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.region)?;
        self.history.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        write!(f, "/{}", self.index)
    }
}

impl FromStr for ChangeToken {
    type Err = KmsError;

    fn from_str(text: &str) -> Result<Self, KmsError> {
        let invalid = || {
            KmsError::validation(format!(
                "invalid change token '{text}': expected REGION/HISTORY/NUMBER, as returned with a change"
            ))
        };
        let mut parts = text.splitn(3, '/');
        let mut part = || parts.next().ok_or_else(invalid);
        let region = part()?.parse().map_err(|_| invalid())?;
        let digits = part()?;
        let index = part()?.parse().map_err(|_| invalid())?;
        if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        let history = u128::from_str_radix(digits, 16).map_err(|_| invalid())?.to_be_bytes();
        Ok(Self { region, history, index })
    }
}

/// The key pair that other Regions seal key material to when they send it to this Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionKey {
    /// The public key, an uncompressed P-256 point.
    pub public_key: Vec<u8>,
    /// The private key, sealed.
    pub private_key: keyward_sealed::SealedToken,
}

meta_row! {
    RegionKeyRow: "region_key" in links::LinksPart, since OLDEST, backup AtOnce;
    fn put_region_key(RegionKey) = |part, row| part.region_key = Some(Arc::new(row))
}
