//! Keeps a Region unlockable while its two-person rule guards SubmitShare. A locked node does not vote,
//! and an approval needs a leader. So a majority of the voters must start without shares, or no share
//! could be approved after a power cut.

use keyward_hsm::RootKind;
use keyward_model::KmsError;
use keyward_raft::Member;
use keyward_state::{ApprovalRule, RegionVersion, Root, State};

use crate::errors::invalid_state;

/// Fails if nobody could unlock the Region under this rule, with these members and the roots that stay.
pub(crate) fn check_unlockable(
    state: &State,
    rule: Option<&ApprovalRule>,
    members: &[Member],
    stays: impl Fn(&Root) -> bool,
) -> Result<(), KmsError> {
    let voters = || members.iter().filter(|member| member.voter);
    let starts = |voter: &&Member| {
        state.roots_of(voter.node).any(|root| stays(root) && !RootKind::Shamir.is_of(&root.id))
    };
    let guards_shares = rule.is_some_and(|rule| rule.operations.contains("SubmitShare"));
    if !guards_shares || voters().filter(starts).count() > voters().count() / 2 {
        return Ok(());
    }
    Err(invalid_state(
        "the two-person rule would guard SubmitShare while no majority of the voters starts without \
         shares, so nobody could unlock the Region after a power cut: leave SubmitShare out of \
         `keyward approval require`, or give a majority another kind of root"
            .to_owned(),
    ))
}

/// Like [`check_unlockable`], under the Region's own rule and version.
pub(crate) fn check_stays_unlockable(
    state: &State,
    members: &[Member],
    stays: impl Fn(&Root) -> bool,
) -> Result<(), KmsError> {
    if state.version() < RegionVersion::SEALED_NODE_KEYS {
        return Ok(());
    }
    check_unlockable(state, state.approval_rule().as_deref(), members, stays)
}
