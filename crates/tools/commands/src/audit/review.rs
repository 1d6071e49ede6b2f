//! `keyward audit review`, and the access review that it shares with the console.

mod render;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use keyward_client::Client;
use keyward_model::{AccountId, NodeId};
use keyward_terminal::output::{Format, errln, print_fields, print_json};
use keyward_terminal::{ConnectArgs, Failure, status_line};
use keyward_usage::Gap;
use keyward_usage::review::{Places, ReviewPage, ReviewedKey, SetId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::account_events::{FetchError, fetch};
use super::{TimeRange, parse_time};
use crate::access::{Request, items, text};
use crate::save::Destinations;

/// The options of `keyward audit review`.
#[derive(Args)]
pub struct ReviewArgs {
    #[command(flatten)]
    range: TimeRange,
    /// Write the review to this .html or .csv file; can be repeated
    #[arg(long, value_name = "FILE")]
    save: Vec<PathBuf>,
    /// Id of the account (operators only) [default: your own]
    #[arg(long)]
    account: Option<AccountId>,
    /// Exit with status 1 if the review does not cover all calls, for example after retention
    #[arg(long)]
    strict: bool,
}

/// All keys of an account, with who can use them and who did.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Review {
    account: String,
    region: String,
    since: String,
    until: String,
    /// What the verification has found on each node.
    trails: BTreeMap<NodeId, String>,
    not_covered: BTreeSet<String>,
    not_included: String,
    sets: Vec<BTreeSet<String>>,
    assumable_by: BTreeMap<String, SetId>,
    keys: Vec<ReviewedKey>,
}

impl Review {
    /// Reads all pages of a request of ReviewAccess, and verifies the trails. `progress` hears of each step,
    /// with the number of keys so far, and can end the review.
    pub async fn fetch<E: From<FetchError>>(
        client: &Client,
        mut request: Request,
        progress: &mut (dyn FnMut(usize, String) -> Result<(), E> + Send),
    ) -> Result<Self, E> {
        let (mut review, mut sets) = (Self::default(), Places::default());
        loop {
            let page: Value = fetch(client, request.clone()).await?;
            review.add(&page, &mut sets).ok_or(FetchError::Unreadable)?;
            progress(review.keys.len(), format!("{} keys are reviewed", review.keys.len()))?;
            let Some(marker) = page["Marker"].as_str() else { break };
            // All pages get the period of the first.
            request = request
                .with("Marker", marker)
                .with("Since", &review.since)
                .with("Until", &review.until);
        }
        review.sets = sets.into_list();
        let [since, until] = [&review.since, &review.until].map(|time| parse_time(time).ok());
        let mut request = Request::new("VerifyTrail");
        loop {
            let step: Value = fetch(client, request).await?;
            let node = step["NodeId"].as_u64().ok_or(FetchError::Unreadable)?;
            progress(review.keys.len(), format!("verifying the audit trail of node {node}"))?;
            review.trails.insert(node, text(&step["Status"]).to_owned());
            let gaps = Vec::<Gap>::deserialize(&step["NotCovered"]);
            let gaps = gaps.map_err(|_| FetchError::Unreadable)?.into_iter();
            review
                .not_covered
                .extend(gaps.filter(|gap| gap.overlaps(since, until)).map(|gap| gap.message));
            let is_running = step["Status"] == "running";
            let mut nodes = items(&step["Nodes"]).iter().filter_map(Value::as_u64);
            let next = is_running
                .then_some(node)
                .or(nodes.find(|other| !review.trails.contains_key(other)));
            if next.is_none() {
                return Ok(review);
            }
            request = Request::new("VerifyTrail")
                .optional("NodeId", next)
                .optional("Continue", Some(is_running));
        }
    }

    fn add(&mut self, response: &Value, sets: &mut Places<BTreeSet<String>>) -> Option<()> {
        let mut page = ReviewPage::deserialize(response).ok()?;
        let names = |set: &Vec<usize>| {
            set.iter().map(|at| page.names.get(*at).cloned()).collect::<Option<_>>()
        };
        let places: Vec<_> =
            page.sets.iter().map(|set| Some(sets.of(names(set)?))).collect::<Option<_>>()?;
        let of_keys = page.keys.iter_mut().flat_map(|key| {
            let access = key.access.iter_mut().flat_map(|it| {
                [&mut it.principals, &mut it.can_use, &mut it.can_manage, &mut it.unused]
            });
            access.chain(key.callers.iter_mut().flat_map(|it| [&mut it.called, &mut it.unused]))
        });
        for set in of_keys.chain(page.assumable_by.values_mut()) {
            *set = *places.get(*set)?;
        }
        self.keys.append(&mut page.keys);
        self.assumable_by.append(&mut page.assumable_by);
        self.not_covered
            .extend(items(&response["NotCovered"]).iter().map(|gap| text(gap).to_owned()));
        [self.account, self.region, self.since, self.until, self.not_included] =
            ["Account", "Region", "Since", "Until", "NotIncluded"]
                .map(|name| text(&response[name]).to_owned());
        Some(())
    }

    fn verifies(&self) -> bool {
        self.trails.values().all(|status| status == "intact")
    }

    fn summary(&self) -> [(&'static str, String); 9] {
        let count = |is: &dyn Fn(&ReviewedKey) -> bool| {
            self.keys.iter().filter(|key| is(key)).count().to_string()
        };
        let trails = self.trails.iter().map(|(node, status)| format!("node {node} {status}"));
        [
            ("Account", self.account.clone()),
            ("Region", self.region.clone()),
            ("Since", self.since.clone()),
            ("Until", self.until.clone()),
            ("Keys", self.keys.len().to_string()),
            ("Keys without use", count(&|key| !key.was_used)),
            (
                "Keys without automatic rotation",
                count(&|key| key.rotation_period_in_days.is_none()),
            ),
            ("Audit trail", trails.collect::<Vec<_>>().join(", ")),
            ("Not included", self.not_included.clone()),
        ]
    }
}

pub async fn review(connect: &ConnectArgs, args: ReviewArgs) -> Result<(), Failure> {
    let files = Destinations::new(&args.save, &[("html", Review::page), ("csv", Review::csv)])?;
    let request =
        args.range.add_to(Request::new("ReviewAccess"))?.optional("Account", args.account);
    let review = {
        let mut show = status_line();
        let mut progress = |_, step| {
            show(step);
            Ok::<_, Failure>(())
        };
        Review::fetch(&connect.operator_or_caller()?, request, &mut progress).await?
    };
    files.write(&review)?;
    match connect.output {
        Format::Json => print_json(json!(review)),
        Format::Table => {
            print_fields(
                Format::Table,
                &review.summary().map(|(name, value)| (name, value.into())),
            );
            if args.save.is_empty() {
                errln!("note: to see each key, add --save review.html or --save review.csv");
            }
        }
    }
    review.not_covered.iter().for_each(|gap| errln!("warning: not covered: {gap}"));
    if !review.verifies() {
        return Err(Failure::new("the audit trail does not verify on every node")
            .next("ask an operator to run `keyward audit verify`"));
    }
    match args.strict && !review.not_covered.is_empty() {
        true => Err(Failure::new("the review is incomplete: see the warnings")),
        false => Ok(()),
    }
}
