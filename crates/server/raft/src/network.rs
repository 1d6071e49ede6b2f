//! openraft's network. It sends each message as a [`PeerRequest`] on the [`Transport`].
//!
//! For each acknowledged append, the [`LeaseManager`] is informed when the append was sent, and by
//! which leader. Leases rely on these times, and not on openraft's own, which stand still while the
//! machine is suspended. Appends use openraft's sequential `stream_append`, with one request in
//! flight. With several, an acknowledgement would count for the last one sent.
//!
//! `docs/decisions/0006-serving-leases.md` has the rules that comments here refer to.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::types::NodeEnv;
use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use keyward_state::{DiskCounter, codec};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use openraft_rt::{AsyncRuntime, Select2};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::disk::DiskVerifier;
use crate::lease::LeaseManager;
use crate::messages::{PeerRequest, PeerResponse, Transport, TransportError};
use crate::types::{LeaderId, SnapshotData, TypeConfig, Vote};
use crate::wire::AppendRange;
use crate::wire::form::AppendResponse;

/// Size of a snapshot chunk.
const CHUNK_BYTES: usize = 128 * 1024;
/// How long sending one chunk may take.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the receiver may take to install a snapshot. The request is repeated every
/// [`CHUNK_TIMEOUT`].
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before a node that could not be reached is called again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The time that a byte of an append may take. That is half a megabit a second.
const BYTE_TIME: Duration = Duration::from_micros(16);
/// The most heartbeats that the round trip of an append, and its sync, may take.
const PATIENCE_MAX: u32 = 4;

/// How long the last answered ping to each node has taken.
pub(crate) type RoundTrips = Arc<Mutex<BTreeMap<NodeId, Duration>>>;

/// Creates a [`PeerClient`] for each target node.
pub(crate) struct NetworkFactory<E: NodeEnv> {
    pub(crate) env: E,
    pub(crate) leases: Arc<LeaseManager>,
    pub(crate) disks: Arc<DiskVerifier>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The number of the next snapshot transfer.
    pub(crate) transfers: Arc<AtomicU64>,
    pub(crate) round_trips: RoundTrips,
}

impl<E: NodeEnv> RaftNetworkFactory<TypeConfig<E>> for NetworkFactory<E> {
    type Network = PeerClient<E>;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> PeerClient<E> {
        PeerClient {
            env: self.env.clone(),
            leases: Arc::clone(&self.leases),
            disks: Arc::clone(&self.disks),
            transport: Arc::clone(&self.transport),
            transfers: Arc::clone(&self.transfers),
            round_trips: Arc::clone(&self.round_trips),
            target,
            node: node.clone(),
            patience: 1,
        }
    }
}

/// Sends openraft's messages to one node.
pub(crate) struct PeerClient<E: NodeEnv> {
    env: E,
    leases: Arc<LeaseManager>,
    disks: Arc<DiskVerifier>,
    transport: Arc<dyn Transport>,
    transfers: Arc<AtomicU64>,
    round_trips: RoundTrips,
    target: NodeId,
    node: BasicNode,
    /// How many heartbeats the next append may take, besides the time for its bytes.
    patience: u32,
}

fn unreachable<C: openraft::RaftTypeConfig>(error: &TransportError) -> RPCError<C> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn transport_error<C: openraft::RaftTypeConfig>(error: TransportError) -> RPCError<C> {
    match error {
        TransportError::Unreachable { .. } => unreachable(&error),
        TransportError::NoResponse { .. } => network_error(error),
    }
}

fn decode_response<E: NodeEnv>(body: &[u8]) -> Result<PeerResponse<E>, RPCError<TypeConfig<E>>> {
    match codec::decode(body).map_err(network_error)? {
        PeerResponse::Failed(reason) => Err(network_error(reason)),
        response => Ok(response),
    }
}

fn network_error<C: openraft::RaftTypeConfig>(error: impl ToString) -> RPCError<C> {
    RPCError::Network(NetworkError::new(&AnyError::error(error)))
}

impl<E: NodeEnv> PeerClient<E> {
    async fn call(
        &self,
        request: &PeerRequest<E>,
        timeout: Duration,
    ) -> Result<PeerResponse<E>, RPCError<TypeConfig<E>>> {
        let body = codec::encode(request);
        let called = self.transport.call(self.target, &self.node, body, timeout).await;
        decode_response(&called.map_err(transport_error)?)
    }

    /// Returns the timeout of a small message. It is short, because the next heartbeat waits for this
    /// one. But where pings pass, heartbeats must too: without them, openraft accepts no change,
    /// while the leader keeps its lease.
    fn short_timeout(&self, heartbeat: Duration) -> Duration {
        let is_distant =
            self.round_trips.lock().get(&self.target).is_some_and(|it| *it > heartbeat * 3 / 4);
        if is_distant { heartbeat * 5 / 2 } else { heartbeat }
    }

    /// Sends an append, with a deadline that fits its size and the link.
    async fn send_append(
        &mut self,
        append: &PeerRequest<E>,
        heartbeat: Duration,
    ) -> Result<PeerResponse<E>, RPCError<TypeConfig<E>>> {
        let has_entries =
            matches!(append, PeerRequest::Append { rpc, .. } if !rpc.entries.is_empty());
        if !has_entries || on(Bug::UnlimitedAppends) {
            return self.call(append, self.short_timeout(heartbeat)).await;
        }
        let (body, sent) = (codec::encode(append), self.env.boot_now());
        let timeout =
            heartbeat * self.patience + BYTE_TIME * u32::try_from(body.len()).unwrap_or(u32::MAX);
        let called = self.transport.call(self.target, &self.node, body, timeout).await;
        let took = self.env.boot_now().saturating_sub(sent);
        self.patience =
            (1..PATIENCE_MAX).find(|it| heartbeat * *it > 2 * took).unwrap_or(PATIENCE_MAX);
        decode_response(&called.map_err(transport_error)?)
    }
}

impl<E: NodeEnv> PeerClient<E> {
    /// Implements [`Bug::PipelinedAppends`]: the next append does not wait for this response.
    /// Whenever the response arrives, it counts for the last append sent.
    async fn call_pipelined(
        &self,
        leader: LeaderId,
        append: &PeerRequest<E>,
        timeout: Duration,
    ) -> Result<PeerResponse<E>, RPCError<TypeConfig<E>>> {
        let (leases, env, target) = (Arc::clone(&self.leases), self.env.clone(), self.target);
        let (transport, node) = (Arc::clone(&self.transport), self.node.clone());
        let body = codec::encode(append);
        let (sender, received) = oneshot::channel();
        self.env.spawn(async move {
            let response = transport.call(target, &node, body, CHUNK_TIMEOUT).await;
            let Ok(response) = response.map(|body| codec::decode::<PeerResponse<E>>(&body)) else {
                return;
            };
            if let Ok(PeerResponse::Append { response, .. }) = &response
                && !matches!(response, AppendResponse::HigherVote(_))
            {
                leases.on_ack(leader, target, env.boot_now(), env.boot_now());
            }
            drop(sender.send(response));
        });
        match self.env.timeout(timeout, received).await {
            Some(Ok(response)) => response.map_err(network_error),
            _ => Err(network_error("the request timed out")),
        }
    }

    /// Checks the counter of the target's disk, and sends the target the result (`disk.rs`). Fails
    /// if the disk is rejected.
    async fn verify_disk(
        &self,
        disk: DiskCounter,
        committed: u64,
        timeout: Duration,
    ) -> Result<(), RPCError<TypeConfig<E>>> {
        let rejection = self.disks.check(self.target, disk).err();
        let request = match rejection.filter(|_| !on(Bug::DiskCounterIgnored)) {
            None => {
                let counters = self.disks.known_counters().into_iter().collect();
                PeerRequest::AcceptDisk { boot: disk.boot, counters, committed }
            }
            Some(reason) => {
                tracing::error!(node = self.target, reason, "rejected a node's disk");
                let reject = PeerRequest::RejectDisk { boot: disk.boot, reason: reason.clone() };
                self.call(&reject, timeout).await?;
                return Err(network_error(reason));
            }
        };
        self.call(&request, timeout).await.map(drop)
    }
}

fn unexpected_response<C: openraft::RaftTypeConfig>() -> RPCError<C> {
    network_error("response type does not match the request")
}

impl<E: NodeEnv> RaftNetworkV2<TypeConfig<E>> for PeerClient<E> {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig<E>>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig<E>>, RPCError<TypeConfig<E>>> {
        let (leader, range) = (*rpc.vote.leader_id(), AppendRange::of(&rpc));
        let committed = rpc.leader_commit.map_or(0, |id| id.index);
        let append = PeerRequest::Append { rpc, disk: self.disks.synced_counter() };
        let mut sent = self.env.boot_now();
        let mut response = if on(Bug::PipelinedAppends) {
            self.call_pipelined(leader, &append, option.hard_ttl()).await?
        } else {
            self.send_append(&append, option.hard_ttl()).await?
        };
        if let PeerResponse::Unverified { disk } = response {
            self.verify_disk(
                disk,
                committed,
                self.short_timeout(option.hard_ttl()) * self.patience,
            )
            .await?;
            sent = self.env.boot_now();
            response = self.send_append(&append, option.hard_ttl()).await?;
        }
        match response {
            PeerResponse::Append { response, disk } => {
                // Check the counter again. While there was no leader, other voters may have
                // accepted a stale disk, and this node may be the only one that knows a higher
                // counter.
                if self.disks.check(self.target, disk).is_err() {
                    self.verify_disk(
                        disk,
                        committed,
                        self.short_timeout(option.hard_ttl()) * self.patience,
                    )
                    .await?;
                }
                self.disks.record_counters([(self.target, disk)]);
                if !matches!(response, AppendResponse::HigherVote(_)) {
                    self.leases.on_ack(leader, self.target, sent, self.env.boot_now());
                }
                range.result(response).map_err(network_error)
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<E>>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<E>>, RPCError<TypeConfig<E>>> {
        let candidate = *rpc.vote.leader_id();
        if !self.leases.may_vote_for(
            candidate,
            rpc.leadership_transfer_from.is_some(),
            self.env.boot_now(),
        ) {
            return Err(network_error("this node follows a leader"));
        }
        match self.call(&PeerRequest::Vote(rpc), option.hard_ttl()).await? {
            PeerResponse::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<E>>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<E>>, RPCError<TypeConfig<E>>> {
        if self.leases.has_recent_ping(self.env.boot_now()) {
            return Err(network_error("this node follows a leader"));
        }
        match self.call(&PeerRequest::PreVote(rpc), option.hard_ttl()).await? {
            PeerResponse::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig<E>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig<E>>, RPCError<TypeConfig<E>>> {
        // Rule 6: the self-lease ends before the message is sent, whatever caused the transfer.
        self.leases.begin_transfer(self.env.boot_now());
        self.call(&PeerRequest::TransferLeader(req), option.hard_ttl()).await?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig<E>, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig<E>>, StreamingError<TypeConfig<E>>> {
        match E::Runtime::select2(cancel, self.send_snapshot(vote, snapshot)).await {
            Select2::First(closed) => Err(StreamingError::Closed(closed)),
            Select2::Second(sent) => sent,
        }
    }
}

impl<E: NodeEnv> PeerClient<E> {
    #[expect(clippy::result_large_err, reason = "openraft's trait returns this error")]
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig<E>, SnapshotData>,
    ) -> Result<SnapshotResponse<TypeConfig<E>>, StreamingError<TypeConfig<E>>> {
        let SnapshotData::Local(checkpoint) = snapshot.snapshot else {
            return Err(network_error("only a node's own snapshot can be sent").into());
        };
        let transfer = self.transfers.fetch_add(1, Ordering::Relaxed);
        let committed = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let mut number = 0;
        for (file, len) in checkpoint.files() {
            let mut offset = 0;
            // An empty file is sent as one empty chunk.
            loop {
                let (source, name) = (Arc::clone(&checkpoint), file.clone());
                let bytes = self
                    .env
                    .blocking(move || source.read(&name, offset, CHUNK_BYTES))
                    .await
                    .map_err(network_error)?;
                let sent = bytes.len() as u64;
                let file = file.clone();
                let chunk = PeerRequest::SnapshotChunk { transfer, number, file, offset, bytes };
                let mut response = self.call(&chunk, CHUNK_TIMEOUT).await?;
                if let PeerResponse::Unverified { disk } = response {
                    // The target has ignored the chunk, since its disk was not verified. Verify the
                    // disk, and send the chunk again.
                    self.verify_disk(disk, committed, CHUNK_TIMEOUT).await?;
                    response = self.call(&chunk, CHUNK_TIMEOUT).await?;
                }
                if !matches!(response, PeerResponse::Ok) {
                    return Err(unexpected_response().into());
                }
                number += 1;
                offset += sent;
                if offset >= len || sent == 0 {
                    break;
                }
            }
        }
        let install = PeerRequest::InstallSnapshot {
            transfer,
            chunks: number,
            vote,
            last_log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership,
        };
        self.request_install(&install).await
    }

    /// Requests that the receiver install the snapshot, until a response arrives: responses can get
    /// lost, and installing takes a while.
    #[expect(clippy::result_large_err, reason = "openraft's trait returns this error")]
    async fn request_install(
        &self,
        install: &PeerRequest<E>,
    ) -> Result<SnapshotResponse<TypeConfig<E>>, StreamingError<TypeConfig<E>>> {
        let body = codec::encode(install);
        let end = self.env.boot_now() + INSTALL_TIMEOUT;
        loop {
            match self.transport.call(self.target, &self.node, body.clone(), CHUNK_TIMEOUT).await {
                Ok(response) => match decode_response(&response)? {
                    PeerResponse::Snapshot(response) => return Ok(response),
                    _ => return Err(unexpected_response().into()),
                },
                Err(error) if self.env.boot_now() >= end => {
                    return Err(transport_error(error).into());
                }
                Err(_) => self.env.sleep(RETRY_DELAY).await,
            }
        }
    }
}
