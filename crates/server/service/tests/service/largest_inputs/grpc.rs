//! The real gRPC server on the test's thread, since it has a part of each operator's handler.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Full};
use keyward_api::{RPCS, Rpc};
use keyward_authority::{Authority, signing_request};
use keyward_connection::{PrivateKeyPem, TlsFiles};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_server_grpc::{GrpcServer, ServerConfig};
use keyward_state::Timers;
use prost::Message;
use prost::bytes::Bytes;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};
use tower::ServiceExt;

use super::Meter;
use crate::authorization::principal;
use crate::common::{OPERATOR, TIMEOUT};

pub const SECOND_OPERATOR: &str = "arn:aws:iam::111122223333:user/second";

/// `Call` carries the messages between nodes, and between Regions.
pub fn is_for_callers(rpc: &Rpc) -> bool {
    rpc.name != "Call"
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
        .into()
}

pub struct Grpc<'a> {
    pub meter: &'a Meter,
    server: (u16, Vec<u8>),
    channel: Channel,
}

impl<'a> Grpc<'a> {
    /// Starts the server, and connects as [`SECOND_OPERATOR`].
    pub async fn start(meter: &'a Meter, authority: &Authority, spool: &Path) -> Self {
        drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
        let (kms, (key, request)) = (&meter.kms, signing_request().unwrap());
        let node = authority
            .issue_node(&request, 1, &["127.0.0.1".to_owned()], &OsEntropy, kms.node().wall_now())
            .unwrap();
        let authority = pem("CERTIFICATE", authority.certificate());
        let tls = TlsFiles {
            certificate: pem("CERTIFICATE", &node.certificate),
            private_key: PrivateKeyPem::new(pem("PRIVATE KEY", &key)),
            authority: authority.clone(),
        };
        let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let config = ServerConfig {
            listen,
            region: "eu-west-1".parse().unwrap(),
            timers: Timers::DEFAULT,
            tls,
            spool: spool.to_owned(),
        };
        let served = GrpcServer::bind(config)
            .await
            .unwrap()
            .serve(Arc::clone(kms), Box::pin(std::future::pending()));
        RealEnv.spawn(async { served.await.unwrap() });
        let (kinds, (key, request)) = (["operator".to_owned()], signing_request().unwrap());
        let create = |call| {
            kms.identities.create_principal(call, SECOND_OPERATOR, &kinds, Some(&request), None)
        };
        let created = kms
            .operate("CreatePrincipal", &principal(kms, OPERATOR), TIMEOUT, create)
            .await
            .unwrap();
        Self::connect(meter, (listen.port(), authority), &created.1.unwrap(), &key)
    }

    fn connect(meter: &'a Meter, server: (u16, Vec<u8>), certificate: &[u8], key: &[u8]) -> Self {
        let identity = Identity::from_pem(pem("CERTIFICATE", certificate), pem("PRIVATE KEY", key));
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&server.1))
            .identity(identity);
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", server.0)).unwrap();
        Self { meter, server, channel: endpoint.tls_config(tls).unwrap().connect_lazy() }
    }

    pub fn with(&self, certificate: &[u8], key: &[u8]) -> Self {
        Self::connect(self.meter, self.server.clone(), certificate, key)
    }

    /// Returns the first message of the response. It is not decoded, since that is no work of the node.
    pub async fn call(&self, name: &str, message: &[u8]) -> Bytes {
        let service = RPCS
            .iter()
            .find(|it| it.name == name)
            .unwrap()
            .service
            .trim_start_matches("keyward.v1.");
        let frame =
            [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat();
        let request = http::Request::post(format!("/keyward.v1.{service}/{name}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("grpc-timeout", "60S")
            .body(tonic::body::Body::new(Full::<Bytes>::from(frame)));
        let call = async {
            let (head, body) =
                self.channel.clone().oneshot(request.unwrap()).await.unwrap().into_parts();
            let body = body.collect().await.unwrap();
            match Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap() {
                status if status.code() == Code::Ok => Ok(body.to_bytes().split_off(5)),
                status => Err(status.message().to_owned()),
            }
        };
        self.meter.measure(name, Box::pin(call)).await
    }
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> M {
    M::decode(bytes).unwrap()
}
