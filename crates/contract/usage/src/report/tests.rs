use keyward_api::Operation;
use keyward_model::Timestamp;

use super::*;

/// The start of April 2026, which has 30 days.
const APRIL: Timestamp = Timestamp(1_775_001_600_000);

fn account(digit: &str) -> AccountId {
    digit.repeat(12).parse().unwrap()
}

fn key(number: u128) -> OwnedKey {
    (KeyId::from_random(number.to_be_bytes()), account("1"))
}

fn april(by: Grouping) -> Query {
    let (region, hours) = ("eu-west-1".parse().unwrap(), Hour::of(APRIL).month());
    Query {
        region,
        hours,
        by,
        account: None,
        key: None,
        reached_keys: None,
        principal: None,
        after: String::new(),
    }
}

/// Returns calls of account 2 on a key of account 1.
fn series(kind: RequestKind, cache: Option<Cache>) -> Series {
    let principal = "arn:aws:iam::222222222222:user/app".parse().ok();
    Series {
        account: account("2"),
        key: Some(key(1)),
        operation: Operation::Decrypt,
        kind,
        cache,
        principal,
    }
}

fn lifetime(number: u128) -> KeyLifetime {
    KeyLifetime { key: key(number), created: Timestamp(0), rotations: Vec::new(), ended: None }
}

#[test]
fn every_grouping_has_the_total_that_was_computed_by_hand() {
    use Grouping as G;
    for by in [G::Key, G::Principal, G::Account, G::Operation, G::Kind, G::Month, G::Hour] {
        let mut builder = ReportBuilder::new(april(by));
        // 1 + 1 + 0.50 dollars: the third rotation is free.
        let rotations = vec![Timestamp(1), APRIL.plus_days(15), APRIL.plus_days(20)];
        builder.add_key(&KeyLifetime { rotations, ..lifetime(1) });
        // The first of these keys costs 0.10 dollars, and the second nothing.
        builder.add_key(&KeyLifetime {
            ended: Some(Timestamp(APRIL.plus_days(3).0 - 1)),
            ..lifetime(2)
        });
        builder.add_key(&KeyLifetime { created: APRIL.plus_days(30), ..lifetime(3) });
        let counts = Counts { succeeded: 90_012, denied: 9000, throttled: 5, failed: 988 };
        for hour in [APRIL, APRIL.plus_days(30)].map(Hour::of) {
            builder.add_calls(
                hour,
                &series(RequestKind::Standard, Some(Cache::BucketKeys)),
                counts,
            );
            builder.add_calls(hour, &series(RequestKind::Asymmetric, None), counts);
        }
        let Report { rows, total, free_tier, .. } = builder.finish();
        assert_eq!((total.calls, total.denied, total.throttled), (200_010, 18_000, 10));
        assert_eq!(
            (total.key_months, total.key_cost, total.request_cost),
            (1.1, 2.6, 1.8),
            "{by:?}"
        );
        assert_eq!((free_tier, total.bucket_key_savings, total.caching_savings), (0.06, 0.27, 0.0));
        let costs: Vec<_> = rows.iter().map(|row| row.figures.cost).collect();
        assert!((costs.iter().sum::<f64>() - 4.4).abs() < 0.001, "{by:?}");
        assert!(by != G::Account || costs == [2.6, 1.8], "the caller pays for requests");
    }
}

#[test]
fn an_account_does_not_learn_of_a_key_that_denied_it() {
    let names = |viewer, key| {
        let mut builder = ReportBuilder::new(Query {
            account: Some(account(viewer)),
            key,
            ..april(Grouping::Key)
        });
        builder.add_key(&lifetime(1));
        let denied = Counts { denied: 1, ..Counts::default() };
        builder.add_calls(Hour::of(APRIL), &series(RequestKind::Standard, None), denied);
        builder.finish().rows.into_iter().map(|row| row.name).collect::<Vec<_>>()
    };
    assert!(names("1", None)[0].starts_with("arn:"));
    assert_eq!(names("2", None), ["(no key)"]);
    assert!(names("2", Some(key(1).0)).is_empty() && names("3", None).is_empty());
}

#[test]
fn pages_have_each_row_once_and_in_full() {
    let page = |after: &str| {
        let mut builder =
            ReportBuilder::new(Query { after: after.to_owned(), ..april(Grouping::Key) });
        (0..6000).rev().chain(0..6000).for_each(|number| builder.add_key(&lifetime(number)));
        builder.finish()
    };
    let first = page("");
    let second = page(&first.rows[PAGE_ROWS - 1].name);
    assert!(first.is_truncated && !second.is_truncated);
    assert_eq!((second.rows.len(), second.total.cost), (1000, 12_000.0));
    assert!(first.rows.iter().chain(&second.rows).all(|row| row.figures.cost == 2.0));
}
