//! The first stage of a start. The node reads the files that need no root, and binds its ports.

use std::net::SocketAddr;
use std::sync::Arc;

use keyward_listener::Listener;
use keyward_model::NodeId;
use keyward_server_aws::{AwsServer, AwsServerConfig};
use keyward_server_grpc::{GrpcServer, ServerConfig};
use keyward_server_kmip::KmipServer;
use keyward_terminal::Failure;

use super::RunMode;
use crate::config::Config;
use crate::node_key::{NodeFiles, node_id};
use crate::store_connector::{StoreConnector, StoreSettings};
use crate::{aws_certificate, observe};

/// A node that has opened no root yet. Its ports accept no connection, so clients wait.
pub(super) struct Locked {
    pub(super) id: NodeId,
    pub(super) tls: NodeFiles,
    pub(super) stores: Arc<StoreConnector>,
    pub(super) ports: Ports,
}

/// The ports of a node.
pub(super) struct Ports {
    pub(super) grpc_server: GrpcServer,
    pub(super) aws_server: Option<AwsServer>,
    pub(super) kmip_server: Option<KmipServer>,
    pub(super) observe_listener: Option<Listener>,
    /// What `observe_listener` serves as `/metrics`.
    pub(super) metrics: Option<observe::Metrics>,
}

impl Locked {
    pub(super) async fn bind(config: &Config, mode: RunMode) -> Result<Self, Failure> {
        let tls = NodeFiles::read(config)?;
        let id = node_id(config, &tls.certificate)?;
        let stores = Arc::new(StoreConnector::new(StoreSettings::load(&config.key_stores)?));
        let timers = config.timers.timers();
        let grpc_server = GrpcServer::bind(ServerConfig {
            listen: config.node.listen,
            region: config.node.region.clone(),
            timers,
            tls: tls.without_root()?,
            spool: config.node.data.clone(),
        })
        .await
        .map_err(|error| {
            let files = [&config.tls.certificate, &config.tls.private_key, &config.tls.authority];
            let [certificate, key, authority] = files.map(|file| file.display());
            Failure::from_error(error).next(format!(
                "check node.listen, and the files {certificate}, {key} and {authority}"
            ))
        })?;
        grpc_server.terminator().configure(config.limits, config.proxy.clone());
        let aws_server = match config.aws.listen {
            Some(listen) if mode == RunMode::Serve => {
                Some(bind_aws_server(config, listen, &grpc_server).await?)
            }
            _ => None,
        };
        let kmip_server = match config.kmip.listen {
            Some(listen) if mode == RunMode::Serve => {
                let bound =
                    KmipServer::bind(listen, grpc_server.terminator(), config.tls.names.clone())
                        .await;
                Some(bound.map_err(|error| Failure::from_error(error).next("check kmip.listen"))?)
            }
            _ => None,
        };
        let observe_listener = match config.observe.listen {
            Some(address) => {
                let bound = Listener::bind(address).await;
                Some(
                    bound
                        .map_err(|error| Failure::from_error(error).next("check observe.listen"))?,
                )
            }
            None => None,
        };
        // Without an endpoint that serves them, no metrics are collected.
        let metrics = observe_listener.as_ref().and_then(|_| observe::start_metrics());
        let ports = Ports { grpc_server, aws_server, kmip_server, observe_listener, metrics };
        Ok(Self { id, tls, stores, ports })
    }
}

/// Binds the server for AWS's protocols. Without a certificate of its own, it uses the node's.
async fn bind_aws_server(
    config: &Config,
    listen: SocketAddr,
    grpc_server: &GrpcServer,
) -> Result<AwsServer, Failure> {
    grpc_server.terminator().set_server_certificate(aws_certificate::load(config)?);
    let server_config = AwsServerConfig {
        listen,
        tls: config.aws.tls,
        region: config.node.region.clone(),
        terminator: grpc_server.terminator(),
    };
    let bound = AwsServer::bind(server_config).await;
    bound.map_err(|error| Failure::from_error(error).next("check aws.listen"))
}
