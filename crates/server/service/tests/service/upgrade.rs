//! A Region of the previous version, before and after it is finalized.

use keyward_authority::{Issuer, signing_request};
use keyward_model::{ErrorCode, Reason, Timestamp};
use keyward_regions::LocalRegion;
use keyward_state::{Command, KeyReplacement, RegionVersion};

use crate::common::{OPERATOR, TIMEOUT, caller, region_of_version};

#[tokio::test]
async fn new_formats_are_rejected_until_the_upgrade_is_finalized() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::OLDEST_SERVED, "eu-west-1", directory.path()).await;
    let operator = caller(OPERATOR, Issuer::Own);
    let replacement = KeyReplacement {
        node: 1,
        former: [1; 32],
        next: [2; 32],
        secrets: None,
        authority: None,
        not_after: Timestamp(0),
        is_complete: false,
    };
    let command = Command::ReplaceNodeKey(Box::new(replacement));
    let error = LocalRegion::change(&*kms.links, command).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnsupportedOperationException, "{error}");
    assert!(error.message.contains("keyward cluster upgrade finalize"), "{error}");

    let newest = u32::from(RegionVersion::NEWEST.number());
    for (version, cause) in [(17, "not a Region version"), (newest + 1, "node 1"), (999, "999")] {
        let error = kms
            .operate("FinalizeUpgrade", &operator, TIMEOUT, |call| {
                kms.cluster.finalize_upgrade(call, version)
            })
            .await
            .unwrap_err();
        assert!(error.message.contains(cause), "{error}");
    }
    // A node that has registered its root stops finalizing before the log has an entry for it.
    let root = "memory:ffeeddccbbaa99887766554433221100".parse().unwrap();
    LocalRegion::change(&*kms.links, Command::RegisterRoot { root, node: 2 }).await.unwrap();
    let error = kms
        .operate("FinalizeUpgrade", &operator, TIMEOUT, |call| {
            kms.cluster.finalize_upgrade(call, newest)
        })
        .await
        .unwrap_err();
    assert!(error.message.contains("nothing was changed: node 2 is joining"), "{error}");
    LocalRegion::change(&*kms.links, Command::RemoveNodeRoots { node: 2 }).await.unwrap();
    assert_eq!(kms.node().state().version(), RegionVersion::OLDEST_SERVED);
    for version in [newest, newest, 18] {
        let finalized = kms
            .operate("FinalizeUpgrade", &operator, TIMEOUT, |call| {
                kms.cluster.finalize_upgrade(call, version)
            })
            .await;
        assert_eq!(finalized, Ok(RegionVersion::NEWEST));
    }
}

#[tokio::test]
async fn an_old_binary_cannot_join_and_does_not_use_up_the_invitation() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::NEWEST, "eu-west-1", directory.path()).await;
    kms.operate("Invite", &caller(OPERATOR, Issuer::Own), TIMEOUT, |call| {
        kms.cluster.invite(call, 60_000)
    })
    .await
    .unwrap();
    let invitation = *kms.node().state().invitations.keys().next().unwrap();
    let request = signing_request().unwrap().1;
    let join = async |newest| {
        kms.operate("Join", &invitation, TIMEOUT, |call| {
            kms.cluster.join(call, &request, "127.0.0.1:2".to_owned(), newest, &[])
        })
        .await
    };

    let error = join(RegionVersion::OLDEST_SERVED).await.err().unwrap();
    assert!(error.message.contains("supports only version 18"), "{error}");
    assert_eq!(join(RegionVersion::NEWEST).await.unwrap().node, 2);
}

#[tokio::test]
async fn an_invitation_ends_if_its_node_is_removed_while_it_joins() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::NEWEST, "eu-west-1", directory.path()).await;
    kms.operate("Invite", &caller(OPERATOR, Issuer::Own), TIMEOUT, |call| {
        kms.cluster.invite(call, 60_000)
    })
    .await
    .unwrap();
    let invitation = *kms.node().state().invitations.keys().next().unwrap();
    let request = signing_request().unwrap().1;
    let joined = kms.operate("Join", &invitation, TIMEOUT, |call| {
        kms.cluster.join(call, &request, "127.0.0.1:2".to_owned(), RegionVersion::NEWEST, &[])
    });
    let node = joined.await.unwrap().node;
    let enter = async || {
        let entered = kms.operate("Enter", &invitation, TIMEOUT, |call| kms.cluster.enter(call));
        entered.await.unwrap_err()
    };

    assert_ne!(enter().await.reason(), Reason::InvitationEnded, "the node only does not run");
    LocalRegion::change(&*kms.links, Command::RemoveNodeRoots { node }).await.unwrap();
    let error = enter().await;
    assert_eq!(
        (error.code, error.reason()),
        (ErrorCode::AccessDeniedException, Reason::InvitationEnded)
    );
}
