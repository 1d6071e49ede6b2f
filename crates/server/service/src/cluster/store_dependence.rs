//! Finds out whether a backup store would be lost with the Region.

use keyward_model::{KmsError, Risk};
use keyward_raft::NodeEnv;
use keyward_state::{RegionVersion, RiskId};

use super::Cluster;
use super::last_backup::check_text;
use crate::access::call::OperatorCall;

/// What a job knows of the place where its store is.
#[derive(Clone, Copy, Debug)]
pub struct StorePlace<'a> {
    /// The file system of a directory.
    pub file_system: Option<&'a str>,
    /// The Region that Keyward's S3 server works for, if that serves the bucket.
    pub region: Option<&'a str>,
}

/// Whether a store would be lost with the Region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreDependence {
    /// No member has the store's file system, and the store needs no call to this Region.
    Independent,
    /// A member does not say which file systems it has.
    Unknown,
    /// The store would be lost.
    Dependent {
        /// The reason, for people.
        why: String,
        /// Whether a job may begin such a store without being told to.
        is_allowed: bool,
    },
}

impl<E: NodeEnv> Cluster<E> {
    /// Compares a store's place with the Region's name, and with the disks of its members.
    pub async fn check_store(
        &self,
        call: OperatorCall,
        place: StorePlace<'_>,
    ) -> Result<StoreDependence, KmsError> {
        let state = call.state;
        state.version().require(RegionVersion::RISKS, "checking a store")?;
        place.file_system.map_or(Ok(()), |text| check_text("FileSystem", text))?;
        place.region.map_or(Ok(()), |text| check_text("Region", text))?;
        let risk = RiskId { risk: Risk::DependentStore, subject: String::new() };
        let is_allowed = !state.demands_acceptance() || state.acceptance(&risk).is_some();
        if state.region.as_ref().is_some_and(|it| Some(it.region.as_str()) == place.region) {
            let why = "its S3 server works only while this Region does".to_owned();
            return Ok(StoreDependence::Dependent { why, is_allowed });
        }
        let Some(file_system) = place.file_system else { return Ok(StoreDependence::Independent) };
        let members = self.host.node.members();
        let reports = members.iter().map(|member| self.faults_of(member));
        let mut found = StoreDependence::Independent;
        for (member, report) in members.iter().zip(futures_util::future::join_all(reports).await) {
            let own =
                Vec::from_iter(report.disks.iter().filter_map(|it| it.file_system.as_deref()));
            if own.contains(&file_system) {
                let why = format!("it is on a disk of node {}", member.node);
                return Ok(StoreDependence::Dependent { why, is_allowed });
            }
            if own.is_empty() {
                found = StoreDependence::Unknown;
            }
        }
        Ok(found)
    }
}
