//! The key service. Each protocol translates a request into a call, and passes it to the pipeline.
//!
//! **Invariant:** no wire formats. A data-plane call writes no Raft entry, and waits for no disk
//! once its key is unsealed. The only lock that all calls share is that of the audit trail. A
//! control-plane call is exactly one Raft command (two for a rotation), and one more to use an
//! approval.
//!
//! # Modules
//! A module uses only those that are listed before it. `tests/layers.rs` checks that.
//! * `errors`, `digest`, `emulation`, `resolve`, `compute`, `buckets`, `messages`, `audit`: shared helpers and types.
//! * `host`: the node, the HSM and the audit trail, which all parts use.
//! * `access`: authentication and authorization.
//! * The parts, each with its own state: `searches`, `quota`, `usage`, `trails`, `certificates`,
//!   `faults`, `issuers`, `key_stores`, `identities`, `links`, `keys`, `cluster`, `secrets`, `analysis`.
//! * [`Kms`] composes the parts. `pipeline` serves calls with them, `peer` the requests of other
//!   nodes, and `housekeeping` does their periodic work. `multiplex` serves streams of calls,
//!   and `readiness` health checks.

mod access;
mod analysis;
mod audit;
mod buckets;
mod certificates;
mod cluster;
mod compute;
mod digest;
mod emulation;
mod errors;
mod faults;
#[cfg(test)]
mod formats;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod history;
mod host;
mod housekeeping;
mod identities;
mod issuers;
mod key_stores;
mod keys;
mod kms;
mod links;
mod messages;
mod multiplex;
mod peer;
mod pipeline;
mod quota;
mod readiness;
mod resolve;
mod searches;
mod secrets;
mod trails;
mod usage;

pub use access::call::{Call, CallRequest, Caller, InvocationId, OperatorCall};
pub use audit::budgets::RecordBudget;
pub use audit::{Audit, Trace, uuid};
pub use buckets::bucket::BucketStats;
pub use certificates::Certificates;
pub use certificates::authority::{
    OldCertificates, RegionAuthority, new_authority_key, open_authority,
};
pub use certificates::expiry::{Expiries, Expiry, operators_expire};
pub use certificates::families::ListedFamily;
pub use certificates::node_certificate::NodeCredentials;
pub use certificates::outside::AuthorityInfo;
pub use cluster::backup_stores::{StoreComparison, StoredHistory};
pub use cluster::changes::Changes;
pub use cluster::findings::FINDINGS;
pub use cluster::founding::{ClaimedCertificate, Founding};
pub use cluster::joining::{InvitationBundle, JoinedNode};
pub use cluster::last_backup::{SinceBackup, StoredBackup};
pub use cluster::own_key::{NodeKeyStore, StoredKey, open_node_key};
pub use cluster::risks::RiskStatus;
pub use cluster::roots::{RootStore, StoredRoot};
pub use cluster::snapshot::{SnapshotJob, snapshot_error, snapshot_of_stopped_node};
pub use cluster::splits::Unlocker;
pub use cluster::status::{ClusterStatus, MemberStatus};
pub use cluster::store_dependence::{StoreDependence, StorePlace};
pub use cluster::{Cluster, InitializationRequest};
pub use digest::sha256;
pub use emulation::{
    CUSTOM_ID_TAG, CUSTOM_MATERIAL_TAG, CallWatcher, Emulation, WatchedCall, merge_partitions,
    merge_partitions_of,
};
pub use faults::{Faults, NewFaultRule};
pub use history::HistoryReport;
pub use identities::Identities;
pub use identities::access_keys::{AccessKeyScope, AccessKeyUse, SigningKey};
pub use identities::approvals::PUBLIC_KEY_FIELD;
pub use identities::development::FIXED_ACCESS_KEY;
pub use identities::principals::QueuedOperator;
pub use issuers::Issuers;
pub use issuers::fetch::{FetchError, FetchTurn, IssuerClient, IssuerRequest};
pub use key_stores::KeyStores;
pub use key_stores::operator::StoreOverview;
pub use key_stores::report::StoreReport;
pub use keyward_audit::{ClientDetails, EventSource};
pub use keyward_regions::{ForwardedRequest, ForwardedResponse, SecretBody};
pub use kms::Kms;
pub use links::forwarding::ForwardedHandler;
pub use links::trust::{ExposedAccessKeys, parse_link_trust};
pub use links::{Decision, LinkInfo, PeerBundle, RegionDelays, RegionLinks, RegionsStatus};
pub use messages::DiskSpace;
pub use messages::NodeFaults;
pub use messages::Pruning;
pub use messages::StoreAnswer;
pub use messages::roots::{RootCommand, RootInfo, RootResponse, RootShare, ShareState};
pub use multiplex::{Multiplex, STREAM_CALLS_MAX, StreamCall};
pub use pipeline::failed_authentication::AUTHENTICATION_FAILURES;
pub use pipeline::kms_call::{Pipeline, ResponseFuture};
pub use pipeline::operator_call::{Credential, OperatorRequest};
pub use pipeline::record::RejectedRequest;
pub use quota::Quotas;
pub use quota::budgets::BudgetList;
pub use quota::operator::{BucketUsage, NodeBucketUsage, NodeLossImpact, QuotaUsage};
pub use readiness::NotReady;
pub use resolve::node_hosts;
pub use secrets::report::{ExposedSecret, OpenStep, ReplacementStatus};
pub use secrets::{AwaitedSnapshot, Secrets};
pub use trails::Trails;
pub use trails::history::HistoryPage;
pub use usage::Usage;
