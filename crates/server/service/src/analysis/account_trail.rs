//! LookupEvents and VerifyTrail: the audit trail as one account may see it. Each call concerns one
//! node, and names the others.

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{EventPage, TrailStep};
use keyward_audit::{Filter, Order, TokenFilter, event_name};
use keyward_model::{EntityKind, ErrorCode, KeyId, KmsError, NodeId};
use keyward_raft::NodeEnv;
use keyward_state::State;
use keyward_usage::{Gap, GapKind, time_text};

use super::Analyses;
use crate::identities::context::ActionContext;
use crate::messages::{TrailRequest, TrailResponse};
use crate::resolve;
use crate::trails::Trails;
use crate::trails::history::{HistoryPage, removed_until};

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn lookup_events(
        &self,
        ctx: &ActionContext<'_>,
        trails: &Trails<E>,
    ) -> Result<ActionResponse, KmsError> {
        let mut filter = ctx.event_filter()?;
        filter.name = filter.name.as_deref().map(|name| event_name(name).to_owned());
        filter.check()?;
        let period = (filter.since, filter.until);
        let (is_known, node) = (filter.check_unmatched(), self.node_of(ctx)?);
        let timeout = self.host.remaining(ctx.deadline) * 3 / 4;
        let HistoryPage { page, gaps: mut not_covered } =
            trails.search_history(ctx.state, node, filter, timeout).await?;
        not_covered.extend((!page.damage.is_empty()).then(|| unreadable(node)));
        not_covered.extend(crashes(ctx.state, node));
        not_covered.retain(|gap| gap.overlaps(period.0, period.1));
        let nodes = Vec::from_iter(trails.all_nodes(ctx.state));
        // Only a service can put a name into a record that Keyward does not know.
        let has_services = || ctx.state.principals().any(|it| it.arn.kind() == EntityKind::Service);
        if is_known.is_err() && page.records.is_empty() && !has_services() {
            is_known?;
        }
        let events = page.records.into_iter().map(|record| record.line).collect();
        let marker = page
            .remaining
            .map(|left| resolve::marker_of('e', &format!("{} {}", left.start, left.end)));
        Ok(EventPage { node_id: node, nodes, not_covered, events, marker }.into())
    }

    pub(crate) async fn verify_trail(
        &self,
        ctx: &ActionContext<'_>,
        trails: &Trails<E>,
    ) -> Result<ActionResponse, KmsError> {
        let continues = ctx.request.flag(p::Continue);
        let (node, state) = (self.node_of(ctx)?, ctx.state);
        let request = TrailRequest::VerifyFor { account: ctx.account, continues };
        let timeout = self.host.remaining(ctx.deadline) * 3 / 4;
        let found = match trails.read_trail(node, request, timeout).await {
            Err(error)
                if matches!(
                    error.code,
                    ErrorCode::NotFoundException | ErrorCode::ThrottlingException
                ) =>
            {
                return Err(error);
            }
            // Any other error names addresses and files.
            result => result.ok(),
        };
        let nodes = Vec::from_iter(self.host.node.members().iter().map(|member| member.node));
        let mut not_covered = Vec::from_iter(found.is_none().then(|| unreadable(node)));
        not_covered.extend(crashes(state, node));
        if state.audit_chains().get(&node).is_some_and(|chain| chain.first > 1) {
            let until = removed_until(state, node);
            let period = until.map(|until| format!(", from before {}", time_text(until)));
            let why = format!(
                "retention has removed old records of node {node}{}",
                period.unwrap_or_default()
            );
            not_covered.push(Gap::new(GapKind::Retention, node, why).during(None, until));
        }
        for former in trails.all_nodes(state).into_iter().filter(|it| !nodes.contains(it)) {
            let until = state.removed_by(former);
            let period = until.map(|until| format!(" from before {}", time_text(until)));
            let why = format!(
                "the records of the former node {former}{} are not verified: `keyward backup verify` checks their copy",
                period.unwrap_or_default()
            );
            not_covered.push(Gap::new(GapKind::FormerMember, former, why).during(None, until));
        }
        let status = match found {
            Some(TrailResponse::Verified(check)) if !check.findings.is_empty() => "broken",
            Some(TrailResponse::Verified(check)) if check.done => "intact",
            Some(TrailResponse::Verified(_)) => "running",
            _ => "not checked",
        };
        Ok(TrailStep { node_id: node, nodes, not_covered, status: status.to_owned() }.into())
    }

    fn node_of(&self, ctx: &ActionContext<'_>) -> Result<NodeId, KmsError> {
        match ctx.request.get(p::NodeId).and_then(|text| text.parse().ok()) {
            None if ctx.request.get(p::Marker).is_some() => {
                Err(KmsError::validation("a Marker needs the NodeId of its response"))
            }
            named => Ok(named.unwrap_or(self.host.node.id())),
        }
    }
}

fn unreadable(node: NodeId) -> Gap {
    let why = format!("node {node} does not respond, or its trail is damaged: tell an operator");
    Gap::new(GapKind::Unavailable, node, why)
}

fn crashes(state: &State, node: NodeId) -> impl Iterator<Item = Gap> {
    state.losses().filter(move |loss| loss.node == Some(node) && !loss.was_removed).map(
        move |crash| {
            let why = format!("node {node} has crashed, and may lack its last records before that");
            Gap::new(GapKind::Crash, node, why).during(None, Some(crash.wall_until.plus_days(1)))
        },
    )
}

impl ActionContext<'_> {
    fn event_filter(&self) -> Result<Filter, KmsError> {
        let range = |marker: String| {
            let (start, end) = marker.split_once(' ')?;
            Some(start.parse().ok()?..end.parse().ok()?)
        };
        // The account's own calls can name a key of another one.
        let key = |name: &str| match name.rsplit_once(":key/") {
            Some((_, id)) if id.parse::<KeyId>().is_ok() => Ok(name.to_owned()),
            _ => self.reported_key(name).map(|id| id.to_string()),
        };
        let marker = resolve::marker('e', self.request.get(p::Marker))?;
        Ok(Filter {
            sequences: marker
                .map(|marker| range(marker).ok_or_else(resolve::invalid_marker))
                .transpose()?,
            since: self.time(p::Since)?,
            until: self.time(p::Until)?,
            principal: self.request.get(p::Principal).map(str::to_owned),
            key: self.request.get(p::KeyId).map(key).transpose()?,
            name: self.request.get(p::EventName).map(str::to_owned),
            error: self.request.get(p::ErrorCode).map(str::to_owned),
            outcome: self
                .request
                .get(p::Outcome)
                .map(str::parse)
                .transpose()
                .map_err(KmsError::validation)?,
            limit: Some(self.max_items()),
            order: if self.request.flag(p::NewestFirst) {
                Order::NewestFirst
            } else {
                Order::OldestFirst
            },
            token: TokenFilter {
                issuer: self.request.get(p::Issuer).map(str::to_owned),
                subject: self.request.get(p::Subject).map(str::to_owned),
            },
            account: Some(self.account),
        })
    }
}
