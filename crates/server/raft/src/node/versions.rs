//! Keeps formats out of the log that some node may be unable to read.

use keyward_model::KmsError;
use keyward_state::RegionVersion;

use super::*;

/// Returns whether the command sets the Region's version. It has the schema of that version.
pub(super) fn sets_version(command: &Command) -> bool {
    matches!(command, Command::InitializeRegion(_) | Command::FinalizeUpgrade { .. })
}

impl<E: NodeEnv> Node<E> {
    /// Returns the latest version whose formats this node may propose.
    #[must_use]
    pub fn writable_version(&self) -> RegionVersion {
        match on(Bug::NewFormatBeforeFinalizing) {
            true => RegionVersion::NEWEST,
            false => self.visible.load().version(),
        }
    }

    /// Rejects a command that uses a format which is later than the Region's version.
    pub(super) fn check_format(&self, command: &Command) -> Result<(), KmsError> {
        let version = self.writable_version();
        if sets_version(command) || version == RegionVersion::NEWEST {
            return Ok(());
        }
        version.require(codec::version_of(&codec::encode(command)), "this change")
    }

    /// Asks a node for the newest Region version that its binary can run. Returns `None` if the
    /// node does not respond.
    pub async fn newest_version_of(
        &self,
        node: NodeId,
        address: &str,
        timeout: Duration,
    ) -> Option<RegionVersion> {
        if node == self.id() {
            return Some(RegionVersion::NEWEST);
        }
        let request = PeerRequest::Versions(());
        match self.call_peer(node, &BasicNode::new(address), &request, timeout).await? {
            PeerResponse::Versions(number) => Some(RegionVersion::new(number)),
            // Only Keyward 0.1.0 does not know the request.
            PeerResponse::Failed(why) if codec::is_schema_error(&why) => {
                Some(RegionVersion::OLDEST)
            }
            _ => None,
        }
    }
}
