//! Finalizing an upgrade, certificate families, and links between Regions of different versions.

use keyward_model::{ErrorCode, Timestamp};
use keyward_state::{
    ApprovalRule, Batch, Command, Cursor, FeedEntry, Outcome, PrincipalKinds, PrincipalRef,
    RegionVersion, RestorePlan, State, codec, restore,
};

use super::{DAY, TestRegion, arn, error_code, region_name};

const OLD: RegionVersion = RegionVersion::OLDEST;
const NEW: RegionVersion = RegionVersion::CERTIFICATE_FAMILIES;

impl TestRegion {
    fn finalized(number: usize) -> Self {
        let mut region = Self::new(number);
        region.finalize(&[1]).expect("finalized");
        region
    }

    fn finalize(&mut self, nodes: &[u64]) -> Outcome {
        self.run(Command::FinalizeUpgrade { version: NEW, nodes: nodes.iter().copied().collect() })
    }

    fn certificate(&self, serial: u8) -> (Vec<u8>, Timestamp) {
        (vec![serial], Timestamp(self.now + 2 * DAY))
    }

    /// Issues a certificate to principal 1, which is created if it does not exist.
    fn issue(&mut self, serial: u8) {
        let user = PrincipalKinds { user: true, ..PrincipalKinds::default() };
        let create_as = self.state.principal(&arn(1)).is_none().then_some(user);
        let certificate = self.certificate(serial);
        let command = Command::IssueCertificate {
            arn: arn(1),
            create_as,
            certificate,
            by: arn(9),
            holders: keyward_state::Holders::default(),
        };
        self.run(command).expect("issued");
    }

    fn renew(&mut self, renewed: u8, serial: u8) -> Outcome {
        let certificate = self.certificate(serial);
        self.run(Command::RenewCertificate {
            arn: arn(1),
            renewed: vec![renewed],
            certificate,
            lifetime_seconds: None,
        })
    }

    /// Renews as a Region of version 5 does.
    fn supersede(&mut self, renewed: u8, serial: u8) -> Outcome {
        let (renewed, certificate) = (vec![renewed], self.certificate(serial));
        let lifetime_seconds = Some(2 * 86_400);
        self.run(Command::RenewCertificate { arn: arn(1), renewed, certificate, lifetime_seconds })
    }

    fn with_guards(number: usize) -> Self {
        let mut region = Self::new(number);
        let finalize =
            Command::FinalizeUpgrade { version: RegionVersion::GUARDS, nodes: [1].into() };
        region.run(finalize).expect("finalized");
        region
    }

    /// Makes it known that all linked Regions have version 5.
    fn upgrade_links(&mut self) {
        for number in
            (0..super::NAMES.len()).filter(|number| *number != self.number).collect::<Vec<_>>()
        {
            self.pull_in(RegionVersion::GUARDS, &Self::with_guards(number));
        }
    }

    fn revoke(&mut self, serial: u8) {
        self.run(Command::RevokeCertificate { arn: arn(1), serial: vec![serial] })
            .expect("revoked");
    }

    /// Returns the valid certificates of principal 1 of Region 0.
    fn valid(&self) -> Vec<u8> {
        let certificates = self.principal_of(0, 1).expect("a principal").certificates.into_iter();
        certificates
            .filter(|(_, record)| !record.revoked && !record.superseded)
            .map(|(serial, _)| serial[0])
            .collect()
    }

    /// Pulls the principals of another Region over a link of this version, until there is no change.
    fn pull_in(&mut self, version: RegionVersion, other: &Self) {
        while let Some(merge) = self.next_principals(version, other) {
            self.run(merge).expect("merged");
        }
    }

    /// Returns the command that merges the principals that have changed in another Region.
    fn next_principals(&self, version: RegionVersion, other: &Self) -> Option<Command> {
        let (from, history) = (region_name(other.number), other.state.history_id());
        let peer = self.state.peer_region(&from).expect("a link");
        let rows: Vec<FeedEntry<'_>> = other.state.feed_after(peer.cursor.index).collect();
        if rows.is_empty() && peer.version == version {
            return None;
        }
        let sent: Vec<_> =
            rows.iter().filter_map(|row| other.state.replicated_principal(row)).collect();
        let message = codec::encode_for(version, &sent).expect("a message");
        Some(Command::MergeFeed {
            from,
            cursor: Cursor { history, index: other.state.feed_head(), made: Timestamp(0), run: 0 },
            keys: Vec::new(),
            principals: codec::decode(&message).expect("principals"),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: Vec::new(),
            version,
        })
    }
}

#[test]
fn finalizing_needs_every_node_with_a_root_and_survives_a_restart() {
    let mut region = TestRegion::new(0);
    let root = "memory:ffeeddccbbaa99887766554433221100".parse().expect("a root id");
    region.run(Command::RegisterRoot { root, node: 2 }).expect("registered");
    let error = region.finalize(&[1]).expect_err("node 2 was not asked");
    assert!(error.message.contains("node 2"), "{error}");
    assert_eq!(region.state.version(), OLD);
    for _ in 0..2 {
        region.finalize(&[1, 2]).expect("finalized");
        assert_eq!(State::load(&region.store).expect("loaded").version(), NEW);
    }
}

#[test]
fn revoking_any_certificate_ends_its_family_and_no_other() {
    for revoked in [1, 2, 3] {
        let mut region = TestRegion::finalized(0);
        region.issue(1);
        region.issue(7);
        region.renew(1, 2).expect("renewed");
        region.renew(2, 3).expect("renewed");
        region.revoke(revoked);
        assert_eq!(region.valid(), [7]);
        assert_eq!(error_code(region.renew(3, 4)), ErrorCode::UnrecognizedClientException);
        assert!(State::load(&region.store).expect("loaded") == region.state);
    }
}

#[test]
fn a_family_outlives_its_first_certificate_and_ends_with_its_last() {
    let families = |region: &TestRegion| -> Vec<u8> {
        let loaded = State::load(&region.store).expect("loaded");
        loaded.certificate_families(&arn(1)).map(|family| family.serial[0]).collect()
    };
    let mut region = TestRegion::finalized(0);
    region.issue(1);
    for serial in [2, 3] {
        region.now += DAY + 1;
        region.renew(serial - 1, serial).expect("renewed");
    }
    assert_eq!((region.valid(), families(&region)), (vec![2, 3], vec![1]));
    region.revoke(1);
    assert_eq!(region.valid(), [0; 0]);
    region.now += 3 * DAY;
    region.issue(7);
    assert_eq!(families(&region), [7]);
}

#[test]
fn a_revocation_in_a_region_without_families_ends_the_family_in_both() {
    let (mut home, mut other) = (TestRegion::finalized(0), TestRegion::new(1));
    home.issue(1);
    home.renew(1, 2).expect("renewed");
    other.pull_in(OLD, &home);
    other.revoke(1);
    assert_eq!(other.valid(), [2]);
    home.pull_in(OLD, &other);
    other.pull_in(OLD, &home);
    assert_eq!((home.valid(), other.valid()), (vec![], vec![]));
}

#[test]
fn a_link_of_a_later_version_delivers_the_fields_that_it_omitted_before() {
    let (mut home, mut other) = (TestRegion::finalized(0), TestRegion::new(1));
    home.issue(1);
    home.renew(1, 2).expect("renewed");
    other.pull_in(OLD, &home);
    other.finalize(&[1]).expect("finalized");
    other.pull_in(NEW, &home);
    // The home Region is lost from here on.
    other.revoke(1);
    assert_eq!(other.valid(), [0; 0]);
}

#[test]
fn all_regions_accept_two_certificates_of_a_family_however_often_it_is_renewed() {
    let (mut home, mut other) = (TestRegion::with_guards(0), TestRegion::with_guards(1));
    home.upgrade_links();
    home.issue(1);
    for serial in 2..=250 {
        home.supersede(serial - 1, serial).expect("renewed");
        if [2, 120, 240].contains(&serial) {
            other.pull_in(RegionVersion::GUARDS, &home);
            assert_eq!(other.valid(), [serial - 1, serial]);
        }
    }
    assert_eq!(error_code(home.supersede(248, 251)), ErrorCode::UnrecognizedClientException);
    home.issue(255);
    assert_eq!(home.valid(), [249, 250, 255]);
    assert!(State::load(&home.store).expect("loaded") == home.state);
}

#[test]
fn a_late_part_of_the_feed_does_not_end_a_certificate_that_was_issued_after_it() {
    let (mut home, mut other) = (TestRegion::with_guards(0), TestRegion::new(1));
    let finalize = Command::FinalizeUpgrade { version: RegionVersion::NEWEST, nodes: [1].into() };
    other.run(finalize).expect("finalized");
    home.issue(1);
    other.pull_in(RegionVersion::GUARDS, &home);
    home.supersede(1, 2).expect("renewed");
    // A former leader has read this part, and proposes it after its successor has read on.
    let late = other.next_principals(RegionVersion::GUARDS, &home).expect("a change");
    home.supersede(2, 3).expect("renewed");
    other.pull_in(RegionVersion::GUARDS, &home);
    other.run(late).expect("merged");
    assert_eq!((home.valid(), other.valid()), (vec![2, 3], vec![2, 3]));
}

#[test]
fn renewals_cannot_outrun_a_revocation_in_another_region() {
    let (mut home, mut other) = (TestRegion::with_guards(0), TestRegion::with_guards(1));
    home.upgrade_links();
    home.issue(1);
    other.pull_in(RegionVersion::GUARDS, &home);
    other.revoke(1);
    for serial in 2..=250 {
        home.supersede(serial - 1, serial).expect("renewed");
    }
    home.pull_in(RegionVersion::GUARDS, &other);
    other.pull_in(RegionVersion::GUARDS, &home);
    assert_eq!((home.valid(), other.valid()), (vec![], vec![]));
}

#[test]
fn renewals_leave_room_for_operators_while_a_link_has_an_earlier_version() {
    let mut home = TestRegion::with_guards(0);
    home.issue(1);
    let refused = (2..=100).find_map(|serial| home.supersede(serial - 1, serial).err());
    assert!(refused.expect("a limit").message.contains("finalize"));
    home.issue(255);
    assert_eq!(home.valid().len(), 3);
}

#[test]
fn a_restore_ends_a_superseded_certificate_whose_record_was_removed() {
    let mut home = TestRegion::with_guards(0);
    home.upgrade_links();
    home.issue(1);
    home.issue(255);
    let backup = home.state.clone();
    for serial in 2..=150 {
        home.supersede(serial - 1, serial).expect("renewed");
    }
    let later = vec![std::mem::replace(&mut home.state, backup)];
    let roots = home.state.roots_of(1).map(|root| root.id.clone()).collect();
    let plan = RestorePlan { node: 2, roots, later, ..RestorePlan::default() };
    restore(&mut home.state, &mut Batch::default(), &plan).expect("restored");
    assert_eq!(home.valid(), [255]);
}

#[test]
fn an_approver_who_is_named_after_finalizing_still_counts_as_the_issuer_of_an_old_certificate() {
    let mut home = TestRegion::finalized(0);
    let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
    home.run(Command::CreatePrincipal { arn: arn(9), kinds, certificate: None }).expect("created");
    home.issue(1);
    let created = home.state.principal(&arn(1)).expect("a principal").created;
    let approver = PrincipalRef { arn: arn(1), home: home.state.region_id(), created };
    let rule = |approvers| {
        let operations = ["DisableKey".to_owned()].into();
        Command::SetApprovalRule(Some(ApprovalRule { operations, approvers, valid_seconds: 60 }))
    };
    let finalize = Command::FinalizeUpgrade { version: RegionVersion::GUARDS, nodes: [1].into() };
    for command in [rule(Vec::new()), finalize, rule(vec![approver])] {
        home.run(command).expect("applied");
    }
    let family = home.state.certificate_families(&arn(1)).next().cloned();
    let holders: Vec<_> = family.expect("a family").holders.iter().cloned().collect();
    assert_eq!(holders, [arn(1), arn(9)]);
}
