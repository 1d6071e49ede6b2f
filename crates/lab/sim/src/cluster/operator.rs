//! The calls of an operator: creating the Region, and calls on its nodes.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keyward_authority::{Issuer, fingerprint, signing_request_for};
use keyward_model::{KeyId, KmsError, Timestamp};
use keyward_service::{Caller, InitializationRequest, Kms};

use super::{Cluster, address_of};
use crate::env::SimEnv;
use crate::runtime::JoinError;
use crate::wall_clocks::WALL_START_MS;

/// The certificate and the key of the certificate authority. They are fixed, because generating
/// them takes randomness from the operating system.
const CA_CERTIFICATE: &[u8] = include_bytes!("../../assets/authority.der");
const CA_PRIVATE_KEY: &[u8] = include_bytes!("../../assets/authority-key.der");

const OPERATOR_SERIAL: u8 = 1;
const OPERATOR: &str = "arn:aws:iam::111122223333:user/operator";
const CLIENT: &str = "arn:aws:iam::111122223333:user/client";
/// How long a call of an operator may take while the Region is set up.
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of an operator's call about overdue deletions.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the caller who operates the Region.
#[must_use]
pub fn operator() -> Arc<Caller> {
    caller(OPERATOR, OPERATOR_SERIAL, 30)
}

/// Returns the caller who uses and manages the Region's keys.
#[must_use]
pub fn client() -> Arc<Caller> {
    caller(CLIENT, 2, 30)
}

/// Returns the same caller with a certificate that expired the day before. No node may accept it,
/// whatever its clock shows.
#[must_use]
pub fn expired_client() -> Arc<Caller> {
    caller(CLIENT, 3, -1)
}

/// Returns a caller with quotas, by number.
#[must_use]
pub fn quota_caller(number: u8) -> Arc<Caller> {
    caller(&format!("{CLIENT}-{number}"), 10 + number, 30)
}

/// Returns a caller who calls in all Regions, by the number of the Region that created the
/// principal.
#[must_use]
pub fn cross_region_caller(number: usize) -> Arc<Caller> {
    // Part of the ARN, and so of the nodes' state: recorded seeds depend on it.
    caller(&format!("{CLIENT}-roams-{number}"), 200, 30)
}

/// Returns a caller whose access is given and revoked. `name` is `user/NAME` or `role/NAME`.
#[must_use]
pub fn access_caller(name: &str) -> Arc<Caller> {
    caller(&format!("arn:aws:iam::111122223333:{name}"), 100, 30)
}

/// Returns a signing request for a fixed key, because serial numbers depend on the key.
pub fn fixed_signing_request() -> Result<Vec<u8>, String> {
    signing_request_for(CA_PRIVATE_KEY).map_err(|error| error.to_string())
}

fn caller(arn: &str, serial: u8, days: i64) -> Arc<Caller> {
    let principal = match arn.parse() {
        Ok(principal) => principal,
        Err(_) => unreachable!("the ARNs above are well formed"),
    };
    let not_after = Timestamp(WALL_START_MS + days * Timestamp::DAY_MS);
    // The other principals were created without a certificate of the Region's own authority. An
    // external authority certifies them.
    let own = serial == OPERATOR_SERIAL;
    let issuer = if own { Issuer::Own } else { Issuer::Outside(fingerprint(CA_CERTIFICATE)) };
    Arc::new(Caller::new(principal, vec![serial], not_after, issuer))
}

impl Cluster {
    /// Makes an operator's call on node `index`.
    pub async fn operate<T, F, Fut>(&self, index: usize, call: F) -> Result<T, String>
    where
        T: Send + 'static,
        F: FnOnce(Arc<Kms<SimEnv>>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, KmsError>> + Send + 'static,
    {
        self.try_operate(index, call).await.map_err(|error| format!("{error:?}"))
    }

    /// Like [`Self::operate`], for a caller that acts on the error.
    pub async fn try_operate<T, F, Fut>(&self, index: usize, call: F) -> Result<T, KmsError>
    where
        T: Send + 'static,
        F: FnOnce(Arc<Kms<SimEnv>>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, KmsError>> + Send + 'static,
    {
        let running =
            self.running(index).ok_or_else(|| KmsError::unknown_outcome("the node is down"))?;
        let kms = running.kms;
        let done: Result<_, JoinError> =
            self.world.spawn_in(running.process, async move { call(kms).await }).await;
        done.map_err(|error| KmsError::unknown_outcome(error.to_string()))?
    }

    /// Returns the keys whose deletion waits for a decision, as node `index` reports them.
    pub async fn overdue_deletions(&self, index: usize) -> Vec<KeyId> {
        let report = self.operate(index, |kms| async move {
            kms.operate("DescribeHistory", &operator(), DECISION_TIMEOUT, |call| {
                kms.describe_history(call)
            })
            .await
        });
        report.await.into_iter().flat_map(|it| it.overdue).map(|(_, due)| due.key).collect()
    }

    /// Confirms the overdue deletions, on node `index`.
    pub async fn confirm_overdue_deletions(&self, index: usize) {
        let overdue = self.overdue_deletions(index).await;
        let keys: Vec<String> = overdue.iter().map(ToString::to_string).collect();
        if keys.is_empty() {
            return;
        }
        let confirmed = self.operate(index, |kms| async move {
            kms.operate("ConfirmDeletions", &operator(), DECISION_TIMEOUT, |call| {
                kms.confirm_destructions(call, &keys)
            })
            .await
        });
        // The leader may have executed one of them meanwhile.
        drop(confirmed.await);
    }

    /// Starts the first machines, creates the Region on the first, adds the others and creates the
    /// client's principal.
    pub async fn set_up(self: &Arc<Self>) -> Result<(), String> {
        for index in 0..self.initial_nodes() {
            self.boot(index);
        }
        self.all_running().await?;
        let request = InitializationRequest {
            recovery_key: None,
            version: self.newest_version(0),
            purpose: self.purpose,
            region: self.region.clone(),
            timers: self.timers,
            operator: operator().principal.clone(),
            ca_certificate: CA_CERTIFICATE.to_vec(),
            ca_private_key: CA_PRIVATE_KEY.to_vec().into(),
            outside_authorities: vec![CA_CERTIFICATE.to_vec()],
        };
        self.operate(0, |kms| async move {
            kms.operate("InitializeRegion", &operator(), SETUP_TIMEOUT, |call| {
                kms.cluster.initialize_region(call, request)
            })
            .await
        })
        .await?;
        self.operate(0, |kms| async move {
            let kinds = ["administrator".to_owned(), "user".to_owned()];
            let who = operator();
            kms.operate("CreatePrincipal", &who, SETUP_TIMEOUT, |call| {
                kms.identities.create_principal(call, CLIENT, &kinds, None, None)
            })
            .await
        })
        .await?;
        for index in 1..self.initial_nodes() {
            let id = self.id(index);
            self.operate(0, move |kms| async move {
                let who = operator();
                let address = address_of(index);
                kms.operate("AddNode", &who, SETUP_TIMEOUT, |call| {
                    kms.cluster.add_node(call, id, address, false)
                })
                .await
            })
            .await?;
        }
        Ok(())
    }

    async fn all_running(&self) -> Result<(), String> {
        let timeout = Duration::from_secs(5);
        let end = self.world.now() + timeout;
        while (0..self.initial_nodes()).any(|index| self.running(index).is_none()) {
            if self.world.now() > end {
                return Err(format!(
                    "some nodes did not start within {timeout:?}: {:?}",
                    self.failures()
                ));
            }
            crate::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Returns the address of the node on machine `index`.
    #[must_use]
    pub fn address(&self, index: usize) -> String {
        address_of(index)
    }

    /// Returns true if every member runs, and counts the node of machine `index` among the voters.
    #[must_use]
    pub fn votes(&self, index: usize) -> bool {
        let id = self.id(index);
        self.members().into_iter().all(|other| {
            self.running(other).is_some_and(|running| {
                let node = running.kms.node();
                let votes = |member: &keyward_raft::Member| member.node == id && member.voter;
                !node.in_joint_consensus() && node.members().iter().any(votes)
            })
        })
    }
}
