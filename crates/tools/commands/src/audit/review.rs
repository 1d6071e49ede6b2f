//! `keyward audit review`, and the access review that it shares with the console.

mod render;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{Places, ReviewPage, ReviewedKey, SetId};
use keyward_client::Client;
use keyward_client::DetailedError;
use keyward_model::{AccountId, NodeId};
use keyward_terminal::output::{Format, errln, print_fields, print_json};
use keyward_terminal::{ConnectArgs, Failure, Fields, status_line};
use serde::Serialize;

use super::{TimeRange, parse_time};
use crate::access::Request;
use crate::gaps::{incomplete, lacks_records};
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
    /// Exit with status 1 if the review may not cover all calls, for example after a crash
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
    #[serde(skip)]
    lacks_records: bool,
    not_included: String,
    sets: Vec<BTreeSet<String>>,
    assumable_by: BTreeMap<String, SetId>,
    keys: Vec<ReviewedKey>,
}

impl Review {
    /// Reads all pages of a request of ReviewAccess, and verifies the trails. `progress` hears of each step,
    /// with the number of keys so far, and can end the review.
    pub async fn fetch<E: From<DetailedError> + From<Failure>>(
        client: &Client,
        mut request: Request<calls::ReviewAccess>,
        progress: &mut (dyn FnMut(usize, String) -> Result<(), E> + Send),
    ) -> Result<Self, E> {
        let (mut review, mut sets) = (Self::default(), Places::default());
        loop {
            let mut page = client.act(request.clone()).await?;
            let marker = page.marker.take();
            review.add(page, &mut sets).ok_or_else(|| {
                Failure::new("cannot read the node's response: use the node's version of keyward")
            })?;
            progress(review.keys.len(), format!("{} keys are reviewed", review.keys.len()))?;
            let Some(marker) = marker else { break };
            // All later pages use the period of the first page.
            request = request
                .with(p::Marker, marker)
                .with(p::Since, &review.since)
                .with(p::Until, &review.until);
        }
        review.sets = sets.into_list();
        let [since, until] = [&review.since, &review.until].map(|time| parse_time(time).ok());
        let mut request = Request::new(calls::VerifyTrail);
        loop {
            let step = client.act(request).await?;
            let node = step.node_id;
            progress(review.keys.len(), format!("verifying the audit trail of node {node}"))?;
            review.trails.insert(node, step.status.to_owned());
            for gap in step.not_covered.into_iter().filter(|gap| gap.overlaps(since, until)) {
                review.lacks_records |= lacks_records(&gap);
                review.not_covered.insert(gap.message);
            }
            let is_running = step.status == "running";
            let mut nodes = step.nodes.into_iter();
            let next = is_running
                .then_some(node)
                .or(nodes.find(|other| !review.trails.contains_key(other)));
            if next.is_none() {
                return Ok(review);
            }
            request = Request::new(calls::VerifyTrail)
                .optional(p::NodeId, next)
                .optional(p::Continue, Some(is_running));
        }
    }

    fn add(&mut self, mut page: ReviewPage, sets: &mut Places<BTreeSet<String>>) -> Option<()> {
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
        self.not_covered.extend(page.not_covered);
        [self.account, self.region, self.since, self.until, self.not_included] =
            [page.account, page.region, page.since, page.until, page.not_included];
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
        args.range.add_to(Request::new(calls::ReviewAccess))?.optional(p::Account, args.account);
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
        Format::Json => print_json(&review),
        Format::Table => {
            print_fields(
                Format::Table,
                &Fields::from_iter(review.summary().map(|(name, value)| (name, value.into()))),
            );
            if args.save.is_empty() {
                errln!("note: to see each key, add --save review.html or --save review.csv");
            }
        }
    }
    review.not_covered.iter().for_each(|gap| errln!("warning: not covered: {gap}"));
    if review.trails.values().any(|status| status == "broken") {
        return Err(Failure::new("the audit trail does not verify on every node")
            .next("ask an operator to run `keyward audit verify`"));
    }
    if review.lacks_records {
        return Err(incomplete());
    }
    match args.strict && !review.not_covered.is_empty() {
        true => Err(Failure::new("the review is incomplete: see the warnings")),
        false => Ok(()),
    }
}
