//! Messages between Regions over gRPC: the server, and the client, which is a [`RegionTransport`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use hyper_util::rt::TokioIo;
use keyward_env::{Env, RealEnv};
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_model::{ErrorCode, KmsError, Region};
use keyward_proto::v1;
use keyward_proto::v1::link_service_client::LinkServiceClient;
use keyward_proto::v1::link_service_server::LinkService;
use keyward_raft::{BoxFuture, Node};
use keyward_regions::{FORWARDED_BYTES_MAX, RegionTransport};
use keyward_service::Kms;
use keyward_state::PeerRegion;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tower::service_fn;
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::{Zeroize, Zeroizing};

use crate::common::RequestHead;
use crate::errors::status;
use crate::peer::PEER_BYTES_MAX;
use keyward_connection::{HandshakeClock, PeerIdentity, connect as connect_to, region_connector};

/// The time to connect to another Region: enough for several round trips around the world.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The percentage of a certificate's lifetime after which it is renewed.
const RENEW_AFTER_PERCENT: i64 = 50;
/// Maximum size of another Region's request, in bytes: a forwarded request with its headers.
pub(crate) const LINK_REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX + 32 * 1024;

/// Returns a frame that wipes its body when it is dropped. Forwarded requests and their responses
/// contain plaintexts.
fn frame(body: Vec<u8>) -> v1::LinkFrame {
    v1::LinkFrame { body: Bytes::from_owner(Zeroizing::new(body)) }
}

/// Returns the body of a received frame. Wipes the frame, unless tonic still uses its buffer.
fn body_of(frame: v1::LinkFrame) -> Vec<u8> {
    let body = frame.body.to_vec();
    if let Ok(mut buffer) = frame.body.try_into_mut() {
        buffer[..].zeroize();
    }
    body
}

/// Handles the messages of other Regions.
pub struct LinkServiceHandler {
    pub(crate) kms: Arc<Kms<RealEnv>>,
}

#[tonic::async_trait]
impl LinkService for LinkServiceHandler {
    async fn call(
        &self,
        request: Request<v1::LinkFrame>,
    ) -> Result<Response<v1::LinkFrame>, Status> {
        let peer = request.peer().map(|peer| (peer.identity.clone(), Arc::clone(&peer.authority)));
        let (region, id, authority) = match peer {
            Some((PeerIdentity::Region(region, id), authority)) => (region, id, authority),
            Some((PeerIdentity::Unrecognized(why), _)) => {
                return Err(status(KmsError::new(ErrorCode::AccessDeniedException, why)));
            }
            _ => {
                return Err(status(KmsError::new(
                    ErrorCode::AccessDeniedException,
                    "only nodes of other Regions may call LinkService",
                )));
            }
        };
        let body = body_of(request.into_inner());
        let body = self.kms.links.handle_certified_request(region, id, Some(authority), body).await;
        body.map(|body| Response::new(frame(body))).map_err(status)
    }
}

/// The certificate that this node presents to other Regions.
struct LinkCertificate {
    /// The certificate, and the intermediate ones up to the authority that other Regions know.
    chain: Vec<Vec<u8>>,
    private_key: Zeroizing<Vec<u8>>,
    /// When it is used, in milliseconds since the Unix epoch.
    period_ms: std::ops::Range<i64>,
}

/// Calls nodes of other Regions over mutual TLS.
#[derive(Default)]
pub struct GrpcRegionTransport {
    clock: Arc<HandshakeClock>,
    certificate: Mutex<Option<LinkCertificate>>,
    channels: Mutex<BTreeMap<(Region, String), TrustedChannel>>,
}

/// A channel to an endpoint, and the authority that it trusts.
struct TrustedChannel {
    authority: Vec<u8>,
    channel: Channel,
}

impl GrpcRegionTransport {
    /// Verifies certificates by the Region's time, as `node` knows it, from now on.
    pub fn use_region_time(&self, node: &Arc<Node<RealEnv>>) {
        self.clock.use_region_time(node);
    }

    async fn send(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        request: v1::LinkFrame,
        timeout: Duration,
        response_bytes_max: usize,
    ) -> Result<Vec<u8>, String> {
        let mut client = LinkServiceClient::new(self.channel(&peer, &endpoint)?)
            .max_decoding_message_size(response_bytes_max)
            .max_encoding_message_size(PEER_BYTES_MAX);
        match RealEnv.timeout(timeout, client.call(request)).await {
            None => Err("the request timed out".to_owned()),
            Some(Ok(response)) => Ok(body_of(response.into_inner())),
            Some(Err(error)) => {
                // The other Region has identified this one when the connection began. Only a new
                // connection gains from a peer bundle that its operator has added since.
                if error.code() == Code::PermissionDenied {
                    self.channels.lock().remove(&(peer.region.clone(), endpoint));
                }
                Err(crate::describe(&error))
            }
        }
    }

    fn channel(&self, peer: &PeerRegion, endpoint: &str) -> Result<Channel, String> {
        let key = (peer.region.clone(), endpoint.to_owned());
        if let Some(existing) = self.channels.lock().get(&key)
            && existing.authority == peer.ca_certificate
        {
            return Ok(existing.channel.clone());
        }
        let connector = {
            let own = self.certificate.lock();
            let own = own.as_ref().ok_or("this node has no certificate for links yet")?;
            region_connector(&peer.ca_certificate, &own.chain, &own.private_key, &self.clock)
                .map_err(|e| e.to_string())?
        };
        let connect = service_fn(move |uri: Uri| {
            let connector = connector.clone();
            async move {
                let (host, port) = (uri.host(), uri.port_u16());
                let (Some(host), Some(port)) = (host, port) else {
                    return Err(io::Error::other(format!("{uri} has no host or no port")));
                };
                connect_to(&connector, host, port).await.map(TokioIo::new)
            }
        });
        // The URI says http because `connect` does TLS itself.
        let channel = Endpoint::from_shared(format!("http://{endpoint}"))
            .map_err(|e| e.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connect);
        let trusted =
            TrustedChannel { authority: peer.ca_certificate.clone(), channel: channel.clone() };
        self.channels.lock().insert(key, trusted);
        Ok(channel)
    }
}

impl RegionTransport for GrpcRegionTransport {
    fn call(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(self.send(peer, endpoint, frame(body), timeout, PEER_BYTES_MAX))
    }

    fn forward(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(self.send(peer, endpoint, frame(body), timeout, FORWARDED_BYTES_MAX))
    }

    fn needs_identity(&self, now_ms: i64) -> bool {
        self.certificate.lock().as_ref().is_none_or(|own| !own.period_ms.contains(&now_ms))
    }

    fn set_identity(&self, chain: Vec<Vec<u8>>, private_key: &[u8]) -> Result<(), String> {
        let own = chain.first().ok_or("no certificate")?;
        let (_, parsed) = X509Certificate::from_der(own).map_err(|e| e.to_string())?;
        let validity = parsed.validity();
        let (begins, ends) =
            (validity.not_before.timestamp() * 1000, validity.not_after.timestamp() * 1000);
        let period_ms = begins..begins + (ends - begins) * RENEW_AFTER_PERCENT / 100;
        let private_key = Zeroizing::new(private_key.to_vec());
        *self.certificate.lock() = Some(LinkCertificate { chain, private_key, period_ms });
        // Calls in flight keep their connections: the other Region has verified the former
        // certificate.
        self.channels.lock().clear();
        Ok(())
    }
}
