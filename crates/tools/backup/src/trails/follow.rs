//! Stores the new audit records of each member as pieces, between the runs of a job that follows.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use keyward_audit::{ChainHead, Filter};
use keyward_client::{Client, ClientConfig};
use keyward_commands::audit::remote::{RegionHeads, about_node, query_request};
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::{ConnectArgs, Failure};
use ring::digest::{SHA256, digest};
use tokio::sync::Notify;

use super::objects::{self, Folders, Span, Writer};
use crate::follow::Complaints;
use crate::layout::TrailName;
use crate::manifest::add_once;
use crate::store::Store;

/// The time between two rounds. A node commits a record within a second, so it is stored within five.
const PACE: Duration = Duration::from_secs(2);
/// The shortest time between two runs that a broken trail causes.
const RUN_INTERVAL: Duration = Duration::from_secs(60);

/// The end of a member's trail in the store.
struct Follower {
    trail: TrailName,
    /// `None` if only a run can continue the trail.
    last: Option<ChainHead>,
    /// How many of the job's endpoints were not this node. A relayed read costs two nodes their CPU time.
    tried: usize,
}

/// What all followers use.
struct Means<'a> {
    store: &'a Store,
    /// Calls any node.
    client: &'a Client,
    /// Each calls one endpoint.
    direct: Vec<Client>,
}

impl Follower {
    async fn read(
        &mut self,
        means: &Means<'_>,
        filter: Filter,
    ) -> Result<Vec<v1::AuditRecord>, Failure> {
        let request = query_request(self.trail.node, filter);
        while let Some(client) = means.direct.get(self.tried) {
            let response =
                RealEnv.timeout(PACE, client.call(request.clone())).await.and_then(Result::ok);
            self.tried += usize::from(response.as_ref().is_none_or(|it| it.relayed));
            if let Some(response) = response {
                return Ok(response.records);
            }
        }
        Ok(means.client.call(request).await?.records)
    }

    /// Stores the records up to a committed head. Unless they continue the stored chain and match the head, it stores
    /// what precedes the flaw, and leaves the rest to a run.
    async fn copy(
        &mut self,
        means: &Means<'_>,
        last: ChainHead,
        head: ChainHead,
    ) -> Result<(), Failure> {
        let (mut writer, mut is_sound) = (Writer::after(self.trail.node, last), true);
        while is_sound && writer.last.sequence < head.sequence {
            let sequences = Some(writer.last.sequence + 1..head.sequence + 1);
            let records = self.read(means, Filter { sequences, ..Filter::default() }).await?;
            let add = move |writer: &mut Writer| {
                for v1::AuditRecord { sequence, json } in &records {
                    if !Writer::continues(writer.last, *sequence, json.as_bytes()) {
                        return Ok(false);
                    }
                    writer.push(*sequence, json)?;
                }
                Ok(!records.is_empty())
            };
            is_sound = writer.with(add).await?;
            if !is_sound || writer.last.sequence >= head.sequence {
                writer.with(Writer::close).await?;
            }
            for piece in writer.take() {
                let span = piece.span.ok_or_else(|| Failure::new("its records have no times"))?;
                let hash = hex::encode(digest(&SHA256, &piece.bytes));
                let name = format!(
                    "{}/{}/{span}-{hash:.8}.jsonl.gz",
                    Folders::OF_STORE.pieces,
                    self.trail
                );
                add_once(means.store, &name, &piece.bytes).await?;
                self.last = Some(piece.last);
                report(means.client, [(self.trail.node, span)]).await;
            }
        }
        if writer.last != head {
            self.last = None;
        }
        Ok(())
    }
}

/// Tells the Region how far trails are stored. If that fails, the Region knows of fewer records than there are,
/// which its check reports.
pub async fn report(client: &Client, ends: impl IntoIterator<Item = (NodeId, Span)>) {
    let trails = ends.into_iter().map(|(node_id, end)| v1::StoredTrail {
        node_id,
        sequence: end.last,
        time_ms: end.until.0,
    });
    drop(client.call(v1::ReportStoredTrailsRequest { trails: trails.collect() }).await);
}

/// Returns where the store's trail of each member ends.
async fn followers(means: &Means<'_>) -> Result<BTreeMap<NodeId, Follower>, Failure> {
    let (listing, members) =
        (objects::list(means.store, Folders::OF_STORE).await?, heads(means.client).await?);
    let (mut followers, newest) = (BTreeMap::new(), objects::newest(&listing));
    for (&node, &(trail, objects)) in &newest {
        let last = match objects.end().filter(|_| members.contains_key(&node)) {
            Some((_, object)) => {
                objects::read(means.store, &object.name).await?.and_then(|it| it.last())
            }
            None => None,
        };
        followers.insert(node, Follower { trail, last, tried: 0 });
    }
    let ends =
        newest.iter().rev().filter_map(|(node, (_, objects))| Some((*node, objects.end()?.0)));
    report(means.client, ends.take(super::REPORTED_MAX)).await;
    Ok(followers)
}

/// Returns the last head that each member has committed.
async fn heads(client: &Client) -> Result<BTreeMap<NodeId, ChainHead>, Failure> {
    let heads =
        RegionHeads::of(client.call(v1::GetAuditHeadsRequest { members_only: true }).await?)?;
    let members = heads.chains.iter().filter(|(node, _)| heads.members.contains(node));
    Ok(members.map(|(node, it)| (*node, it.heads.last().copied().unwrap_or_default())).collect())
}

/// Follows all members until the Region or the store's listing fails. A slow node delays no other.
/// Without `is_run_due`, it only continues the trails that the store has.
pub async fn follow(
    (connect, store): (&ConnectArgs, &Store),
    (is_run_due, asked): (Option<&Notify>, &mut Option<Duration>),
    complaints: &mut Complaints,
) -> Result<Infallible, Failure> {
    let client = &connect.operator()?;
    let config = if connect.operator_cert.is_some() {
        connect.operator_config()?
    } else {
        connect.config()?
    };
    let direct = config.endpoints.iter().filter(|_| config.endpoints.len() > 1);
    let direct = direct
        .map(|it| Client::new(&ClientConfig { endpoints: vec![it.clone()], ..config.clone() }));
    let means = &Means { store, client, direct: direct.collect::<Result<_, _>>()? };
    let mut idle = followers(means).await?;
    let (mut busy, mut copies) = (Vec::new(), FuturesUnordered::new());
    let (mut next, mut due) = (Duration::ZERO, Vec::new());
    loop {
        for (node, head) in std::mem::take(&mut due)
            .into_iter()
            .filter(|(node, _)| !busy.contains(node))
            .collect::<Vec<(NodeId, ChainHead)>>()
        {
            let new = || Follower {
                trail: TrailName { node, part: 1 },
                last: is_run_due.map(|_| ChainHead::default()),
                tried: 0,
            };
            let mut follower = idle.remove(&node).unwrap_or_else(new);
            match follower.last {
                Some(last) if last != head && last.sequence <= head.sequence => {
                    busy.push(node);
                    copies.push(async move { (follower.copy(means, last, head).await, follower) });
                    continue;
                }
                None if let Some(is_run_due) = is_run_due
                    && head.sequence > 0
                    && asked.is_none_or(|at| RealEnv.boot_now() >= at + RUN_INTERVAL) =>
                {
                    *asked = Some(RealEnv.boot_now());
                    is_run_due.notify_one();
                }
                _ => {}
            }
            idle.insert(node, follower);
        }
        let mut round = pin!(async move {
            RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
            (RealEnv.boot_now(), heads(client).await)
        });
        let (began, found) = loop {
            tokio::select! {
                found = &mut round => break found,
                Some((result, follower)) = copies.next() => {
                    let node = follower.trail.node;
                    if let Err(failure) = result {
                        complaints.add(Failure::new(about_node(node, failure.message())));
                    }
                    busy.retain(|it| *it != node);
                    idle.insert(node, follower);
                }
            }
        };
        due = found?.into_iter().collect();
        next = began + PACE;
    }
}
