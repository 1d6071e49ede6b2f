//! Messages about quotas.

use std::collections::BTreeSet;

use keyward_model::NodeId;
use keyward_quota::{BucketId, Share};
use keyward_raft::LeaderId;
use keyward_raft::wire;
use keyward_state::{DiskCounter, codec};
use serde::{Deserialize, Serialize};

use crate::buckets::bucket::BucketStats;

/// A request between nodes about quotas. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QuotaRequest {
    /// From a node to the leader: requests tokens for exhausted buckets, or returns unused ones.
    /// `mark` identifies the node's start: it is the disk counter that the node had then. `number`
    /// is the number of the request since that start. With both, the leader ignores requests that
    /// arrive late or twice.
    Allocate { mark: DiskCounter, number: u64, demands: Vec<Demand> },
    /// From a new leader to a node: asks for the shares that it holds. From then on the node
    /// rejects grants of earlier leaders.
    ReportShares {
        #[serde(with = "wire")]
        leader: LeaderId,
    },
    /// From the leader to a node: asks for the demand on these buckets.
    ReportDemand { buckets: Vec<BucketId> },
    /// From the leader to a node: asks it to reduce shares to `limits`. The response says what
    /// it keeps. `number` is the number of this message. `after` is the number of the leader's
    /// latest response to a request of the node, which may still be on its way.
    ReduceShares {
        #[serde(with = "wire")]
        leader: LeaderId,
        number: u64,
        after: u64,
        limits: Vec<(BucketId, Share)>,
    },
    /// Asks for the statistics of all buckets.
    ReportStats,
    /// From a new leader to the one before: asks which nodes could still hold a lease.
    ReportHolders {
        #[serde(with = "wire")]
        leader: LeaderId,
        #[serde(with = "codec::Requires::<6>")]
        since: (),
    },
}

/// A response to a [`QuotaRequest`]. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QuotaResponse {
    /// The response to `Allocate`: the grants. Each has the bucket and the definition of the quota
    /// that it is for. `number` is the number of this message.
    Granted {
        #[serde(with = "wire")]
        leader: LeaderId,
        number: u64,
        grants: Vec<(BucketId, u64, TokenGrant)>,
    },
    /// The response to `ReportShares`.
    Shares { mark: DiskCounter, shares: Vec<(BucketId, Share)> },
    /// The response to `ReportDemand`: calls a second for each bucket, in the order of the request.
    Demand(Vec<u64>),
    /// The response to `ReduceShares`: the remaining share of each bucket, and the released
    /// thousandths of tokens, in the order of the request.
    Reduced(Vec<(Share, u64)>),
    /// The response to `ReportStats`.
    Stats(Vec<BucketStats>),
    /// The request was rejected, for this reason.
    Rejected(String),
    /// The response to `ReportHolders`.
    Holders(#[serde(with = "codec::Requires::<6>")] BTreeSet<NodeId>),
}

/// A node's demand for one bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Demand {
    pub(crate) bucket: BucketId,
    pub(crate) definition: u64,
    /// The share that the node holds.
    pub(crate) share: Share,
    /// The number of the latest leader message about this bucket that the node had accepted when it
    /// reported this.
    #[serde(with = "wire")]
    pub(crate) last_accepted: Option<(LeaderId, u64)>,
    /// The calls a second that arrive at the node, or [`Self::ALL`].
    pub(crate) rate: u64,
    /// The prepaid tokens that the node needs now.
    pub(crate) tokens: u64,
    /// The prepaid tokens that the node returns.
    pub(crate) returned: u64,
}

impl Demand {
    /// The rate by which a node claims all tokens of a shared bucket, before it throttles a call.
    pub(crate) const ALL: u64 = 1 << 48;
}

/// What the leader grants to a node for one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenGrant {
    /// A share that replaces the current one, and additional thousandths of tokens.
    Share(Share, u64),
    /// Prepaid tokens, and the milliseconds until they expire.
    Tokens(u64, u64),
    /// Nothing. The leader will have tokens after this many milliseconds. For a shared bucket: a new
    /// leader does not know yet which shares are free.
    RetryAfter(u64),
}
