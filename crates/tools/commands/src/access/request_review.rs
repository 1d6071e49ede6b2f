//! What an approver sees of a change, before the request itself.

use keyward_api::request_review::{Change, DeletionReview, PolicyReview, RequestReview};
use keyward_terminal::output::{Format, outln, print_fields, print_rows, print_table};
use keyward_terminal::{fields, row};
use serde_json::json;

use super::key_access::{cell, print_assumers, shown_name};
use super::policy_review::{self, changed_lines};

const NONE: &str = "(none)";

pub(super) fn print(review: &RequestReview) {
    if !review.changes.is_empty() {
        outln!("Before and after:");
        let row = |it: &Change| {
            let after =
                if it.before == it.after { Some("(the same)") } else { it.after.as_deref() };
            // A JSON document, such as a policy, has no line break within a string, so this changes only its layout.
            let on_one_line = |text: Option<&str>| match text.unwrap_or(NONE) {
                text if serde_json::from_str::<serde_json::Map<_, _>>(text).is_ok() => {
                    json!(Vec::from_iter(text.lines().map(str::trim)).join(" "))
                }
                text => json!(text),
            };
            row![
                What = it.what,
                Before = on_one_line(it.before.as_deref()),
                After = on_one_line(after)
            ]
        };
        print_rows(&Vec::from_iter(review.changes.iter().map(row)));
    }
    review.policies.iter().for_each(print_policy);
    review.deletion.iter().for_each(print_deletion);
}

fn print_policy(review: &PolicyReview) {
    let [present, new] = [&review.present, &review.new].map(|it| it.as_deref().unwrap_or_default());
    outln!("\n{}", review.place.text());
    policy_review::print(&policy_review::Review {
        lines: Some(changed_lines(present, new)),
        warnings: Some(review.warnings.clone()),
        ..Default::default()
    });
    for (title, actions) in [("gain", &review.gained_actions), ("lose", &review.lost_actions)] {
        if !actions.is_empty() {
            outln!("\nActions that they may {title}: {}", actions.join(", "));
        }
    }
    outln!("\nWhom it concerns:");
    let rows = review
        .affected
        .iter()
        .map(|it| row![Principal = shown_name(&it.name), Change = it.effect.text()]);
    print_rows(&Vec::from_iter(rows));
    if review.unlisted > 0 {
        outln!("and {} more", review.unlisted);
    }
    for one in &review.affected {
        print_assumers(&one.name, one.assumers.as_ref());
    }
}

fn print_deletion(review: &DeletionReview) {
    outln!("Who has used the key in the last 90 days, in this Region:");
    let columns = ["Principal", "Used", "LastUsedHour"];
    let rows = review.users.principals.iter().map(|one| columns.map(|it| cell(one, it)).into());
    print_table(&columns, &Vec::from_iter(rows));
    if review.users.marker.is_some() {
        outln!("and possibly more: see `keyward key access --show used`");
    }
    for gap in &review.users.not_covered {
        outln!("Not covered: {}", gap.replace(char::is_control, " "));
    }
    outln!("\nWhat goes with it:");
    print_fields(
        Format::Table,
        &fields![
            KeySpec = review.key_spec,
            KeyUsage = review.key_usage,
            LastUsed = review.last_used,
            Aliases = review.aliases,
            Grants = review.grants,
            Grantees = review.grantees,
            KmipObjects = review.objects,
            StaysInRegions = review.other_regions
        ],
    );
}
