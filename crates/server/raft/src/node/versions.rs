//! Keeps formats out of the log that some node may be unable to read.

use keyward_model::KmsError;
use keyward_state::RegionVersion;

use super::*;

/// Returns whether the command sets the Region's version. It has the schema of that version.
fn sets_version(command: &Command) -> bool {
    matches!(command, Command::InitializeRegion(_) | Command::FinalizeUpgrade { .. })
}

impl<E: NodeEnv> Node<E> {
    /// In a paused Region, removes the fields that its version lacks. So the few commands that such a
    /// Region needs stay readable for the binary that it came from.
    pub(super) fn fit_to_paused_region(&self, envelope: Envelope) -> Envelope {
        let state = self.visible.load();
        if !state.is_paused() || sets_version(&envelope.command) {
            return envelope;
        }
        // `check_format` rejects a command that does not fit.
        codec::without_later_fields(state.version(), &envelope).unwrap_or(envelope)
    }

    /// Rejects a command that uses a format which is later than the Region's version.
    pub(super) fn check_format(&self, command: &Command) -> Result<(), KmsError> {
        let version = self.visible.load().version();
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
            _ => None,
        }
    }
}
