//! What `keyward diagnose` asks a Region. No response has a secret.

use keyward_client::{Client, DetailedError};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::principals::all_principals;
use crate::trust_findings::TrustFindings;

/// A response, or why there is none.
pub type Fact<T> = Result<T, DetailedError>;

/// The responses of a Region.
pub struct Facts {
    /// The time of the Region's clocks, or of this machine's if the Region does not respond. In
    /// seconds since 1970.
    pub now: i64,
    pub status: Fact<v1::ClusterStatusResponse>,
    pub roots: Fact<v1::ListRootsResponse>,
    pub principals: Fact<Vec<v1::Principal>>,
    pub authorities: Fact<Vec<v1::OutsideAuthority>>,
    pub links: Fact<v1::DescribeRegionsResponse>,
    pub budgets: Fact<Vec<v1::Budget>>,
    pub backup: Fact<Option<v1::BackupRecord>>,
    pub unstored: Fact<v1::GetBackupStatusResponse>,
    pub recovery_key: Fact<Option<v1::RecoveryKey>>,
    pub trust: Fact<TrustFindings>,
    pub key_stores: Fact<Vec<v1::KeyStoreStatus>>,
}

impl Facts {
    /// Asks all questions at once, so that a Region without a majority takes only one timeout.
    pub async fn gather(client: &Client) -> Self {
        let (
            status,
            roots,
            principals,
            authorities,
            links,
            budgets,
            backup,
            unstored,
            recovery_key,
            hsms,
            trust,
        ) = tokio::join!(
            client.call(v1::ClusterStatusRequest {}),
            client.call(v1::ListRootsRequest {}),
            all_principals(client),
            client.call(v1::ListAuthoritiesRequest {}),
            client.call(v1::DescribeRegionsRequest::default()),
            client.call(v1::ListBudgetsRequest::default()),
            client.call(v1::GetLastBackupRequest {}),
            client.call(v1::GetBackupStatusRequest {}),
            client.call(v1::GetRecoveryKeyRequest {}),
            client.call(v1::ListHsmsRequest {}),
            TrustFindings::fetch(client),
        );
        // Moving a development Region's time ahead does not age its certificates or backups.
        let clock = |status: &v1::ClusterStatusResponse| {
            Some(status.time?.seconds - status.clock_offset_ms / 1000)
        };
        let time = status.as_ref().ok().and_then(clock);
        Self {
            now: time.unwrap_or_else(|| RealEnv.wall_now_ms() / 1000),
            status,
            roots,
            principals,
            authorities: authorities.map(|response| response.authorities),
            links,
            budgets: budgets.map(|response| response.budgets),
            backup: backup.map(|response| response.last),
            unstored,
            recovery_key: recovery_key.map(|response| response.recovery_key),
            trust,
            key_stores: hsms.map(|response| response.stores),
        }
    }
}
