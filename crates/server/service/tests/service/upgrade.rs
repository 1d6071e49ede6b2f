//! A Region of the oldest version, before and after it is finalized.

use keyward_api::ActionRequest;
use keyward_api::actions::Action;
use keyward_authority::{Issuer, signing_request};
use keyward_model::{ErrorCode, KmsError, Reason, Timestamp};
use keyward_regions::LocalRegion;
use keyward_service::Trace;
use keyward_state::{Command, RegionVersion};

use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_version};

fn assert_names_the_command(error: &KmsError) {
    assert_eq!(error.code, ErrorCode::UnsupportedOperationException, "{error}");
    assert!(error.message.contains("keyward cluster upgrade finalize"), "{error}");
}

#[tokio::test]
async fn new_formats_are_rejected_until_the_upgrade_is_finalized() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::OLDEST, "eu-west-1", directory.path()).await;
    let operator = caller(OPERATOR, Issuer::Own);
    let issue = async || {
        let request = signing_request().unwrap().1;
        kms.operate("IssueCertificate", &operator, TIMEOUT, |call| {
            kms.identities.issue_certificate(call, USER, &request, None)
        })
        .await
        .unwrap()
        .serial
    };
    let families = || {
        kms.operate("ListCertificateFamilies", &operator, TIMEOUT, |call| {
            kms.certificates.list_certificate_families(call, USER)
        })
    };

    let before = issue().await;
    assert_names_the_command(&families().await.unwrap_err());
    let set_recovery_key = kms.operate("SetRecoveryKey", &operator, TIMEOUT, |call| {
        kms.cluster.set_recovery_key(call, &[], None)
    });
    assert_names_the_command(&set_recovery_key.await.unwrap_err());
    let remove_hsm = kms.operate("RemoveHsm", &operator, TIMEOUT, |call| {
        kms.key_stores.remove_hsm(call, "cluster-aaaaaaaaaaa".to_owned(), false)
    });
    assert_names_the_command(&remove_hsm.await.unwrap_err());
    let kinds = ["backup".to_owned()];
    let create_backup_identity = kms.operate("CreatePrincipal", &operator, TIMEOUT, |call| {
        let arn = "arn:aws:iam::111122223333:user/backup";
        kms.identities.create_principal(call, arn, &kinds, None, None)
    });
    assert_names_the_command(&create_backup_identity.await.unwrap_err());
    let certificate = (vec![2], Timestamp(i64::MAX));
    let (arn, renewed) = (USER.parse().unwrap(), before.clone());
    let renewal = Command::RenewCertificate { arn, renewed, certificate, lifetime_seconds: None };
    assert_names_the_command(&LocalRegion::change(&*kms.links, renewal).await.unwrap_err());

    let newest = u32::from(RegionVersion::NEWEST.number());
    for (version, cause) in [(0, "not a Region version"), (newest + 1, "node 1"), (999, "999")] {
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
    assert_eq!(kms.node().state().version(), RegionVersion::OLDEST);
    for version in [newest, newest, 3] {
        let finalized = kms
            .operate("FinalizeUpgrade", &operator, TIMEOUT, |call| {
                kms.cluster.finalize_upgrade(call, version)
            })
            .await;
        assert_eq!(finalized, Ok(RegionVersion::NEWEST));
    }

    let after = issue().await;
    let families = families().await.unwrap();
    let issuer = |serial: &[u8]| {
        let family = families.iter().find(|family| family.serial == serial).unwrap();
        family.origin.as_ref().map(|origin| origin.issued_by.to_string())
    };
    assert_eq!((issuer(&before), issuer(&after)), (None, Some(OPERATOR.to_owned())));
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
            kms.cluster.join(call, &request, "127.0.0.1:2".to_owned(), newest)
        })
        .await
    };

    let error = join(RegionVersion::OLDEST).await.err().unwrap();
    assert!(error.message.contains("supports only version 3"), "{error}");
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
        kms.cluster.join(call, &request, "127.0.0.1:2".to_owned(), RegionVersion::NEWEST)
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

#[tokio::test]
async fn an_arn_that_the_previous_binary_cannot_decode_needs_version_6() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::GUARDS, "eu-west-1", directory.path()).await;
    let operator = caller(OPERATOR, Issuer::Own);
    let create = async |path: &str| {
        let arn = format!("arn:aws:iam::111122223333:user{path}by-operator");
        let kinds = ["user".to_owned()];
        let principal = kms.operate("CreatePrincipal", &operator, TIMEOUT, |call| {
            kms.identities.create_principal(call, &arn, &kinds, None, None)
        });
        let parameters = [("UserName", "by-iam"), ("Path", path)];
        let request = ActionRequest {
            action: Action::named("CreateUser").unwrap(),
            parameters: parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        };
        let principal = principal.await.map(drop);
        [
            principal,
            kms.call_action(&operator, &request, &Trace::default(), TIMEOUT).await.map(drop),
        ]
    };
    for path in ["/team:a/", &format!("/{}/", "a".repeat(300))] {
        for result in create(path).await {
            assert_names_the_command(&result.unwrap_err());
        }
    }
    let version = u32::from(RegionVersion::SAFE_RETRIES.number());
    kms.operate("FinalizeUpgrade", &operator, TIMEOUT, |call| {
        kms.cluster.finalize_upgrade(call, version)
    })
    .await
    .unwrap();
    assert_eq!(create("/team:a/").await, [Ok(()), Ok(())]);
}
