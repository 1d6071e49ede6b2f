//! The gRPC server of one node: its listener and all its services.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyward_connection::{Terminator, TlsFiles, TlsMode, TrustedAuthorities};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_listener::{BindError, Listener};
use keyward_model::Region;
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_proto::DESCRIPTOR_SET;
use keyward_proto::v1::access_service_server::AccessServiceServer;
use keyward_proto::v1::data_plane_server::DataPlaneServer;
use keyward_proto::v1::link_service_server::LinkServiceServer;
use keyward_proto::v1::peer_service_server::PeerServiceServer;
use keyward_service::{Kms, Pipeline};
use keyward_state::Timers;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

use crate::access::AccessServiceHandler;
use crate::adapters::Handlers;
use crate::connection::{self, Services};
use crate::data_plane::DataPlaneHandler;
use crate::health::HealthHandler;
use crate::key_service::KeyService;
use crate::link::{LINK_REQUEST_BYTES_MAX, LinkServiceHandler};
use crate::peer::{PEER_BYTES_MAX, PeerServiceHandler};

/// The most bytes of a request to gRPC's own services, which every connection may call.
const PUBLIC_REQUEST_BYTES_MAX: usize = 4 * 1024;
/// The interval at which the trusted authorities are read from the state.
const TRUST_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of a [`GrpcServer`].
pub struct ServerConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The node's configured Region.
    pub region: Region,
    /// The node's configured timers.
    pub timers: Timers,
    /// The node's certificates and key.
    pub tls: TlsFiles,
    /// A directory with room for a snapshot of the Region. The snapshot is stored there in an
    /// unlinked file while it is sent.
    pub spool: PathBuf,
}

/// An error that keeps the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The address cannot be used.
    #[error(transparent)]
    Listen(#[from] BindError),
    /// A certificate or the key cannot be used.
    #[error(transparent)]
    Tls(#[from] keyward_connection::TlsError),
    /// The built-in protobuf descriptors are broken.
    #[error("cannot set up gRPC reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// A server that is bound to its address and does not serve yet.
pub struct GrpcServer {
    listener: Listener,
    config: ServerConfig,
    terminator: Terminator,
}

impl GrpcServer {
    /// Binds the address, so that a port conflict shows before anything else starts.
    pub async fn bind(config: ServerConfig) -> Result<Self, ServerError> {
        let terminator = Terminator::new(&config.tls)?;
        let listener = Listener::bind(config.listen).await?;
        Ok(Self { listener, config, terminator })
    }

    /// Returns the node's TLS. Its files can be replaced while the server runs.
    #[must_use]
    pub fn terminator(&self) -> Terminator {
        self.terminator.clone()
    }

    /// Serves until `stop` completes, then waits for the calls in flight.
    pub fn serve(
        self,
        kms: Arc<Kms<RealEnv>>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), ServerError>> {
        Box::pin(self.serve_until(kms, stop))
    }

    async fn serve_until(
        self,
        kms: Arc<Kms<RealEnv>>,
        stop: BoxFuture<'static, ()>,
    ) -> Result<(), ServerError> {
        self.terminator.clock().use_region_time(kms.node());
        RealEnv.spawn(update_trust(self.terminator.clone(), Arc::clone(&kms)));

        let pipeline = Pipeline::on_host(Arc::clone(&kms));
        let (stop_streams, stopping) = watch::channel(false);
        let terminator = self.terminator.clone();
        let stop = async move {
            stop.await;
            stop_streams.send_replace(true);
        };
        let data_plane = DataPlaneServer::new(DataPlaneHandler {
            pipeline: pipeline.clone(),
            kms: Arc::clone(&kms),
            stopping: stopping.clone(),
        })
        .max_decoding_message_size(REQUEST_BYTES_MAX);
        let key_service = Arc::new(KeyService { pipeline, kms: Arc::clone(&kms) });
        let handlers = Arc::new(Handlers {
            kms: Arc::clone(&kms),
            region: self.config.region,
            timers: self.config.timers,
            terminator: self.terminator,
            spools: crate::snapshot::Spools::new(self.config.spool),
        });
        let access = AccessServiceServer::new(AccessServiceHandler(Arc::clone(&kms)))
            .max_decoding_message_size(REQUEST_BYTES_MAX);
        // Requests of other Regions are small, responses to them are not.
        let link = LinkServiceServer::new(LinkServiceHandler { kms: Arc::clone(&kms) })
            .max_decoding_message_size(LINK_REQUEST_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX);
        let peer = |request_bytes_max| {
            PeerServiceServer::new(PeerServiceHandler { node: Arc::clone(kms.node()) })
                .max_decoding_message_size(request_bytes_max)
                .max_encoding_message_size(PEER_BYTES_MAX)
        };
        let small_message_routes = Routes::new(peer(REQUEST_BYTES_MAX)).prepare();
        let peer = peer(PEER_BYTES_MAX);
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()?
            .max_decoding_message_size(PUBLIC_REQUEST_BYTES_MAX);
        let health = HealthServer::new(HealthHandler { kms, stopping });

        let routes = Routes::new(health.max_decoding_message_size(PUBLIC_REQUEST_BYTES_MAX))
            .add_service(reflection)
            .add_service(access)
            .add_service(link)
            .add_service(peer)
            .add_service(data_plane);
        let routes = crate::adapters::add_services(routes, &handlers).prepare();
        let services = Arc::new(Services { key_service, routes, small_message_routes });
        let serve = move |opened, stop| connection::serve(opened, Arc::clone(&services), stop);
        terminator.serve(self.listener, TlsMode::Mutual, stop, serve).await;
        Ok(())
    }
}

/// Keeps the trusted authorities up to date with the state.
async fn update_trust(terminator: Terminator, kms: Arc<Kms<RealEnv>>) {
    while !kms.node().is_stopped() {
        terminator.set_trusted(|| TrustedAuthorities::of(&kms.node().state()));
        RealEnv.sleep(TRUST_INTERVAL).await;
    }
}
