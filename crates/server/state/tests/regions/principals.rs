//! Principals and outside authorities.

use keyward_model::{ErrorCode, PrincipalArn, Timestamp};
use keyward_state::{
    Command, Cursor, FeedEntry, ForeignPrincipal, OutsideAuthority, PrincipalKinds,
};

use super::{MultiRegionTest, arn, error_code, merge_from, region_name};

#[test]
fn a_principal_that_any_region_disables_is_disabled_in_all() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    let serial = test.regions[0].issue_certificate(1).expect("issued");
    test.settle();
    assert!(!test.regions[2].principal_of(0, 1).expect("a replicated principal").is_disabled());
    // The home Region is lost. Another Region disables the principal, and a third one receives
    // that.
    let disable = Command::SetPrincipalDisabled { arn: arn(1), disabled: true };
    test.regions[1].run(disable).expect("disabled");
    while test.pull(2, 1, 9) {}
    assert!(test.regions[2].principal_of(0, 1).expect("a replicated principal").is_disabled());
    // Meanwhile the lost Region disables the principal itself and enables it again, since it does
    // not know of the other change.
    for disabled in [true, false] {
        let command = Command::SetPrincipalDisabled { arn: arn(1), disabled };
        test.regions[0].run(command).expect("switched");
    }
    let revoke = Command::RevokeCertificate { arn: arn(1), serial };
    test.regions[2].run(revoke).expect("revoked");
    test.settle();
    for region in &test.regions {
        let principal = region.principal_of(0, 1).expect("known");
        assert!(
            principal.is_disabled() && principal.certificates.values().all(|record| record.revoked)
        );
    }
    // Only the home Region enables the principal again, for all Regions.
    let enable = || Command::SetPrincipalDisabled { arn: arn(1), disabled: false };
    assert_eq!(error_code(test.regions[2].run(enable())), ErrorCode::KMSInvalidStateException);
    test.regions[0].run(enable()).expect("enabled");
    test.settle();
    assert!(
        test.regions.iter().all(|region| !region.principal_of(0, 1).expect("known").is_disabled())
    );
}

#[test]
fn a_late_update_does_not_enable_a_principal_that_was_disabled_again() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    let switch = |disabled| Command::SetPrincipalDisabled { arn: arn(1), disabled };
    test.settle();
    test.regions[1].run(switch(true)).expect("disabled");
    test.settle();
    test.regions[0].run(switch(false)).expect("enabled");
    // The Region disables the principal again before it receives that it was enabled.
    test.regions[1].run(switch(true)).expect("disabled");
    test.settle();
    assert!(
        test.regions.iter().all(|region| region.principal_of(0, 1).expect("known").is_disabled())
    );
}

#[test]
fn an_outside_authority_that_any_region_removes_is_trusted_nowhere() {
    let mut test = MultiRegionTest::new();
    test.regions[0].set_authority(1, true).expect("added");
    test.regions[1].set_authority(1, true).expect("added there too");
    assert_eq!(
        error_code(test.regions[0].set_authority(1, true)),
        ErrorCode::AlreadyExistsException
    );
    assert_eq!(error_code(test.regions[0].set_authority(2, false)), ErrorCode::NotFoundException);
    test.settle();
    let trusted = |test: &MultiRegionTest, at: usize| {
        let state = &test.regions[at].state;
        state.authorities_of(&[1; 32]).filter(|row| state.trusts(row)).count()
    };
    assert_eq!([0, 1, 2].map(|at| trusted(&test, at)), [2, 2, 2], "once for each Region");
    test.regions[2].set_authority(1, false).expect("removed");
    test.settle();
    assert_eq!([0, 1, 2].map(|at| trusted(&test, at)), [0, 0, 0]);
    // Each Region trusts the authority again for itself.
    test.regions[1].set_authority(1, true).expect("added again");
    test.settle();
    assert_eq!([0, 1, 2].map(|at| trusted(&test, at)), [1, 1, 1]);
    test.check_principals();
    // The authorities of a forgotten Region are no longer trusted.
    test.regions[2].run(Command::ForgetRegion { region: region_name(1) }).expect("forgotten");
    assert_eq!(trusted(&test, 2), 0);
}

#[test]
fn operators_and_principals_of_unknown_regions_are_not_replicated() {
    let mut test = MultiRegionTest::new();
    let operator: PrincipalArn = "arn:aws:iam::111122223333:user/op".parse().expect("an ARN");
    test.regions[0].create_principal(1).expect("created");
    test.settle();
    let entries: Vec<_> = test.regions[0].state.feed_after(0).collect();
    let replicated: Vec<_> = entries
        .iter()
        .filter_map(|entry| test.regions[0].state.replicated_principal(entry))
        .collect();
    assert!(replicated.iter().all(|one| one.principal.arn != operator) && replicated.len() == 1);
    // An update with an operator is rejected as a whole.
    let mut invalid = replicated[0].clone();
    invalid.principal.kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
    let from = region_name(0);
    let cursor = Cursor { history: [1; 16], index: 99, made: Timestamp(0), run: 0 };
    let merge = Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from,
        cursor,
        keys: Vec::new(),
        principals: vec![invalid],
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
    };
    let before = test.regions[1].state.clone();
    assert_eq!(error_code(test.regions[1].run(merge)), ErrorCode::ValidationException);
    assert_eq!(
        before.peer_region(&region_name(0)),
        test.regions[1].state.peer_region(&region_name(0))
    );
    // A Region with a known name and an unknown id: no caller can use its principals.
    let mut other = replicated[0].clone();
    other.home_id = [9; 16];
    let from = region_name(0);
    let merge = Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from,
        cursor,
        keys: Vec::new(),
        principals: vec![other],
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
    };
    test.regions[1].run(merge).expect("merged");
    assert!(test.regions[1].state.foreign_principal(&arn(1), &[9; 16]).is_none());
    // Forgetting a Region removes its principals.
    assert!(test.regions[1].state.has_principal(&arn(1)));
    test.regions[1].run(Command::ForgetRegion { region: region_name(0) }).expect("forgotten");
    assert!(!test.regions[1].state.has_principal(&arn(1)));
    assert!(test.regions[1].state.list_principals(None, 10).items.iter().all(|p| p.home.is_none()));
}

/// After the backup, the Region disables a principal and enables it again. The other Regions know
/// of both changes, and the restored Region must not receive only the first.
#[test]
fn a_restored_region_does_not_disable_a_principal_that_it_had_enabled_again() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    test.settle();
    let old = test.regions[0].state.clone();
    for disabled in [true, false] {
        let command = Command::SetPrincipalDisabled { arn: arn(1), disabled };
        test.regions[0].run(command).expect("switched");
    }
    test.settle();
    test.regions[0].state = old;
    let begin = Command::BeginHistory { history: [7; 16] };
    test.regions[0].run(begin).expect("a new history");
    test.settle();
    assert!(
        test.regions.iter().all(|region| !region.principal_of(0, 1).expect("known").is_disabled())
    );
}

#[test]
fn a_restored_region_learns_which_principals_it_had_disabled() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    test.settle();
    let old = test.regions[0].state.clone();
    test.regions[0].create_principal(2).expect("created");
    let disable = Command::SetPrincipalDisabled { arn: arn(1), disabled: true };
    test.regions[0].run(disable).expect("disabled");
    test.settle();
    test.regions[0].state = old;
    let begin = Command::BeginHistory { history: [7; 16] };
    test.regions[0].run(begin).expect("a new history");
    test.settle();
    assert!(test.regions[0].principal_of(0, 1).expect("known").is_disabled());
    // No other Region can restore the principal that was lost: an operator creates it again.
    assert!(test.regions[0].principal_of(0, 2).is_none());
    test.regions[0].create_principal(2).expect("created");
    test.settle();
    test.check_principals();
}

#[test]
fn a_malicious_region_cannot_grant_access_to_another_region() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    test.regions[2].create_principal(3).expect("created");
    test.regions[2].set_authority(3, true).expect("added");
    test.settle();
    let disable = Command::SetPrincipalDisabled { arn: arn(1), disabled: true };
    test.regions[0].run(disable).expect("disabled");
    test.settle();
    let entries: Vec<FeedEntry<'_>> = test.regions[2].state.feed_after(0).collect();
    let own_authority = entries
        .iter()
        .find_map(keyward_state::ReplicationPart::replicated_authority)
        .expect("its authority");
    let principals: Vec<_> = entries
        .iter()
        .filter_map(|entry| test.regions[2].state.replicated_principal(entry))
        .collect();
    let known = test.regions[1].authorities();
    for (home, id) in [(0, [1; 16]), (1, [2; 16])] {
        // The malicious Region sends its own authority as that of another Region. The authority
        // could then certify the other Region's principals.
        let authority =
            OutsideAuthority { home: region_name(home), home_id: id, ..own_authority.clone() };
        merge_from(&mut test, (2, 1), Vec::new(), Vec::new(), vec![authority]).expect("merged");
        assert_eq!(test.regions[1].authorities(), known, "an authority of Region {home}");
        // The malicious Region sends a principal, or a certificate, that the home Region never
        // created.
        for one in &principals {
            let mut one = ForeignPrincipal { home: region_name(home), home_id: id, ..one.clone() };
            one.principal.arn = arn(3);
            merge_from(&mut test, (2, 1), Vec::new(), vec![one], Vec::new()).expect("merged");
            assert!(
                test.regions[1].principal_of(home, 3).is_none(),
                "a principal of Region {home}"
            );
        }
    }
    // The malicious Region enables a principal that another Region has disabled.
    let mut enabled = principals
        .iter()
        .find(|one| one.principal.arn == arn(1))
        .expect("a replicated principal")
        .clone();
    enabled.principal.disable_counts.values_mut().for_each(|count| count.lifted = count.total);
    merge_from(&mut test, (2, 1), Vec::new(), vec![enabled], Vec::new()).expect("merged");
    assert!(test.regions[1].principal_of(0, 1).expect("known").is_disabled());
}
