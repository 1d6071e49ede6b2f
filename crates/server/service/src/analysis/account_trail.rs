//! LookupEvents and VerifyTrail: the audit trail as one account may see it. Each call concerns one
//! node, and names the others.

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{EventPage, TrailStep};
use keyward_audit::{Filter, Order, TokenFilter, event_name};
use keyward_model::{EntityKind, ErrorCode, KeyId, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_usage::{Gap, GapKind, time_text};

use super::Analyses;
use crate::identities::context::ActionContext;
use crate::messages::{TrailRequest, TrailResponse};
use crate::resolve;
use crate::trails::Trails;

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
        let (token, is_known) = (filter.token.clone(), filter.check_unmatched());
        let request = TrailRequest::Events(Box::new((ctx.account, filter, token)));
        let (node, found) = self.ask_node(ctx, trails, request).await?;
        let page = match found {
            Some(TrailResponse::Page(page)) => Some(page),
            _ => None,
        };
        let is_whole = page.as_ref().is_some_and(|page| page.damage.is_empty());
        let ((nodes, not_covered), page) =
            (self.coverage(ctx, node, is_whole, period), page.unwrap_or_default());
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
        let (node, found) = self
            .ask_node(ctx, trails, TrailRequest::VerifyFor { account: ctx.account, continues })
            .await?;
        let (nodes, not_covered) = self.coverage(ctx, node, found.is_some(), (None, None));
        let status = match found {
            Some(TrailResponse::Verified(check)) if !check.findings.is_empty() => "broken",
            Some(TrailResponse::Verified(check)) if check.done => "intact",
            Some(TrailResponse::Verified(_)) => "running",
            _ => "not checked",
        };
        Ok(TrailStep { node_id: node, nodes, not_covered, status: status.to_owned() }.into())
    }

    /// Returns `None` instead of a node's error, which names addresses and files.
    async fn ask_node(
        &self,
        ctx: &ActionContext<'_>,
        trails: &Trails<E>,
        request: TrailRequest,
    ) -> Result<(NodeId, Option<TrailResponse>), KmsError> {
        let node = match ctx.request.get(p::NodeId).and_then(|text| text.parse().ok()) {
            None if ctx.request.get(p::Marker).is_some() => {
                return Err(KmsError::validation("a Marker needs the NodeId of its response"));
            }
            named => named.unwrap_or(self.host.node.id()),
        };
        match trails.read_trail(node, request, self.host.remaining(ctx.deadline) * 3 / 4).await {
            Err(error)
                if matches!(
                    error.code,
                    ErrorCode::NotFoundException | ErrorCode::ThrottlingException
                ) =>
            {
                Err(error)
            }
            result => Ok((node, result.ok())),
        }
    }

    /// Returns all nodes, and what the response of one does not cover.
    fn coverage(
        &self,
        ctx: &ActionContext<'_>,
        node: NodeId,
        is_whole: bool,
        (since, until): (Option<Timestamp>, Option<Timestamp>),
    ) -> (Vec<NodeId>, Vec<Gap>) {
        let (state, mut gaps) = (ctx.state, Vec::new());
        if !is_whole {
            let why =
                format!("node {node} does not respond, or its trail is damaged: tell an operator");
            gaps.push(Gap::new(GapKind::Unavailable, node, why));
        }
        if let Some(chain) = state.audit_chains().get(&node).filter(|chain| chain.first > 1) {
            // The removed records are older than any head that follows them.
            let next = chain.heads.iter().find(|head| head.sequence >= chain.first);
            let until = next.map(|head| head.committed);
            let period = until.map(|until| format!(", from before {}", time_text(until)));
            let why = format!(
                "retention has removed old records of node {node}{}",
                period.unwrap_or_default()
            );
            gaps.push(Gap::new(GapKind::Retention, node, why).during(None, until));
        }
        for crash in state.losses().filter(|loss| loss.node == Some(node) && !loss.was_removed) {
            let why = format!("node {node} has crashed, and may lack its last records before that");
            gaps.push(
                Gap::new(GapKind::Crash, node, why)
                    .during(None, Some(crash.wall_until.plus_days(1))),
            );
        }
        let known: std::collections::BTreeSet<_> =
            state.audit_chains().keys().chain(state.lost.keys()).copied().collect();
        for former in known.into_iter().filter(|other| !self.host.node.has_member(*other)) {
            let why = format!("only operators can read the records of the former node {former}");
            let removed = state.removed_by(former);
            gaps.push(Gap::new(GapKind::FormerMember, former, why).during(None, removed));
        }
        gaps.retain(|gap| gap.overlaps(since, until));
        let nodes: Vec<_> = self.host.node.members().iter().map(|member| member.node).collect();
        (nodes, gaps)
    }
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
