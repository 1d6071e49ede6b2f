//! `keyward audit events`: the events of one account, from all nodes.

use std::collections::VecDeque;

use clap::Args;
use keyward_model::{AccountId, NodeId};
use keyward_terminal::output::{Format, errln, print_line};
use keyward_terminal::{ConnectArgs, Failure};
use keyward_usage::{Gap, GapKind};
use serde::Deserialize;
use serde_json::Value;

use super::{RecordFilter, TimeRange, event_name, print_row};
use crate::access::{Actions, Request, text};
use crate::gaps::Strictness;

const PAGE_EVENTS: usize = 1000;

/// The options of `keyward audit events`.
#[derive(Args)]
pub struct EventsArgs {
    #[command(flatten)]
    matching: RecordFilter,
    #[command(flatten)]
    range: TimeRange,
    /// Maximum number of events
    #[arg(long, value_name = "EVENTS")]
    limit: Option<std::num::NonZeroUsize>,
    /// Print the newest events first
    #[arg(long)]
    newest: bool,
    /// Id of the account (operators only) [default: your own]
    #[arg(long)]
    account: Option<AccountId>,
    #[command(flatten)]
    strictness: Strictness,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    node_id: NodeId,
    nodes: Vec<NodeId>,
    events: VecDeque<String>,
    marker: Option<String>,
    not_covered: Vec<Gap>,
}

fn time_of(event: &str) -> (String, Option<u64>) {
    let event: Value = serde_json::from_str(event).unwrap_or_default();
    (
        text(&event["eventTime"]).to_owned(),
        event["additionalEventData"]["keyward"]["milliseconds"].as_u64(),
    )
}

struct Search {
    actions: Actions,
    request: Request,
    gaps: Vec<Gap>,
}

impl Search {
    /// Returns the next page of a node that has events, or else its last one.
    async fn page(
        &mut self,
        mut node: Option<NodeId>,
        mut marker: Option<String>,
    ) -> Result<Page, Failure> {
        loop {
            let request = self.request.clone().optional("NodeId", node).optional("Marker", marker);
            let mut page: Page = serde_json::from_value(self.actions.call(request).await?)
                .map_err(Failure::from_error)?;
            for gap in page.not_covered.drain(..) {
                if self.gaps.iter().all(|known| known.message != gap.message) {
                    self.gaps.push(gap);
                }
            }
            if !page.events.is_empty() || page.marker.is_none() {
                return Ok(page);
            }
            (node, marker) = (Some(page.node_id), page.marker);
        }
    }
}

pub async fn events(connect: &ConnectArgs, args: EventsArgs) -> Result<(), Failure> {
    let (matching, limit) = (args.matching, args.limit.map_or(usize::MAX, usize::from));
    let format = matching.printer(connect.output).format;
    let request = args
        .range
        .add_to(Request::new("LookupEvents"))?
        .optional("Principal", matching.principal)
        .optional("Issuer", matching.issuer)
        .optional("Subject", matching.subject)
        .optional("KeyId", matching.key_id)
        .optional("EventName", matching.event.as_deref().map(event_name))
        .optional("ErrorCode", matching.error)
        .optional("Outcome", matching.outcome.map(|outcome| outcome.name()))
        .optional("NewestFirst", args.newest.then_some(true))
        .optional("MaxItems", Some(limit.min(PAGE_EVENTS)));
    let mut search =
        Search { actions: Actions::as_operator(connect, args.account)?, request, gaps: Vec::new() };
    let mut pages = vec![search.page(None, None).await?];
    for node in pages[0].nodes.clone() {
        if node != pages[0].node_id {
            pages.push(search.page(Some(node), None).await?);
        }
    }
    let mut printed = 0;
    while printed < limit {
        for page in pages.iter_mut().filter(|page| page.events.is_empty() && page.marker.is_some())
        {
            *page = search.page(Some(page.node_id), page.marker.take()).await?;
        }
        let fronts = pages
            .iter()
            .enumerate()
            .filter_map(|(at, page)| Some((time_of(page.events.front()?), at)));
        let next = if args.newest { fronts.max() } else { fronts.min() };
        let Some(event) = next.and_then(|(_, at)| pages[at].events.pop_front()) else { break };
        match format {
            Format::Table => print_row(&event),
            Format::Json => print_line(&event),
        }
        printed += 1;
    }
    if printed == 0 && format == Format::Table {
        errln!(
            "no events match. A filter needs a complete value, such as an ARN or DisabledException"
        );
    }
    args.strictness.report(&search.gaps)?;
    match search.gaps.iter().any(|gap| gap.kind == GapKind::Unavailable) {
        true => Err(Failure::new("the result may be incomplete: see the warnings")),
        false => Ok(()),
    }
}
