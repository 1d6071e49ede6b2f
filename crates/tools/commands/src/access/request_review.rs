//! What an approver sees of a change in IAM, of a new key or of a deletion, before the request itself.

use keyward_api::request_review::{DeletionReview, PolicyReview, RequestReview};
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, outln, print_fields, print_list};
use serde::Deserialize;
use serde_json::{Value, json};

use super::key_access::{cell, shown_name};
use super::policy_review::{self, changed_lines};
use super::{items, text};

pub(super) fn print(review: &Value) -> Result<(), Failure> {
    let review = RequestReview::deserialize(review).map_err(Failure::from_error)?;
    review.policies.iter().for_each(print_policy);
    review.deletion.iter().for_each(print_deletion);
    Ok(())
}

fn print_policy(review: &PolicyReview) {
    let [present, new] = [&review.present, &review.new].map(|it| it.as_deref().unwrap_or_default());
    outln!("\n{}", review.place.text());
    policy_review::print(
        &json!({"Lines": changed_lines(present, new), "Warnings": review.warnings}),
    );
    outln!("\nWhom it concerns:");
    let rows =
        review.affected.iter().map(|it| vec![shown_name(&it.name).into(), it.effect.text().into()]);
    print_list(Format::Table, "", &["Principal", "Change"], &Vec::from_iter(rows));
    if review.unlisted > 0 {
        outln!("and {} more", review.unlisted);
    }
}

fn print_deletion(review: &DeletionReview) {
    outln!("Who has used the key in the last 90 days, in this Region:");
    let columns = ["Principal", "Used", "LastUsedHour"];
    let rows =
        items(&review.users["Principals"]).iter().map(|one| columns.map(|it| cell(one, it)).into());
    print_list(Format::Table, "", &columns, &Vec::from_iter(rows));
    if !review.users["Marker"].is_null() {
        outln!("and possibly more: see `keyward key access --show used`");
    }
    for gap in items(&review.users["NotCovered"]) {
        outln!("Not covered: {}", text(gap).replace(char::is_control, " "));
    }
    outln!("\nWhat goes with it:");
    print_fields(
        Format::Table,
        &[
            ("KeySpec", json!(review.key_spec)),
            ("KeyUsage", json!(review.key_usage)),
            ("LastUsed", json!(review.last_used)),
            ("Aliases", json!(review.aliases)),
            ("Grants", json!(review.grants)),
            ("Grantees", json!(review.grantees)),
            ("StaysInRegions", json!(review.other_regions)),
        ],
    );
}
