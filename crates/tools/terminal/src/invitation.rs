//! The line that invites a new node.

use keyward_input::TokenFormat;
use keyward_proto::v1;
use prost::Message;

/// The prefix of every invitation: its type and version.
pub const INVITATION: TokenFormat = TokenFormat { name: "invitation", prefix: "keyward-invite-1." };

/// Returns the line for an invitation.
#[must_use]
pub fn encode(invited: &v1::InviteResponse) -> zeroize::Zeroizing<String> {
    INVITATION.encode(&zeroize::Zeroizing::new(invited.encode_to_vec()))
}
