//! The authorities that a linked Region has replaced. This Region needs them to accept that
//! Region's callers, but may not have seen them: the link can be younger, or was down at the time.

use keyward_authority::is_authority_of;
use keyward_model::limits::{AUTHORITY_BYTES_MAX, FORMER_AUTHORITIES_MAX};
use keyward_state::{Command, PeerRegion, State};

/// Returns the command that records the former authorities which `peer` has listed, if they are new.
pub(super) fn change(state: &State, peer: &PeerRegion, listed: &[Vec<u8>]) -> Option<Command> {
    let known = state.former_authorities().get(&peer.region_id).map_or(&[][..], Vec::as_slice);
    let is_known = |list: &[Vec<u8>]| known.iter().map(|former| &former.certificate).eq(list);
    if is_known(listed) {
        return None;
    }
    // With the authority of a third party in the list, its callers would count as callers of
    // `peer`, and be rejected as unregistered.
    let is_own = |certificate: &&Vec<u8>| {
        certificate.len() <= AUTHORITY_BYTES_MAX && is_authority_of(&peer.region, certificate)
    };
    let former: Vec<_> =
        listed.iter().take(FORMER_AUTHORITIES_MAX).filter(is_own).cloned().collect();
    // A Region of an earlier version lists nothing, whatever it has replaced.
    (!former.is_empty() && !is_known(&former)).then(|| Command::SetFormerPeerAuthorities {
        region: peer.region.clone(),
        current: peer.ca_certificate.clone(),
        former,
    })
}
