//! Who makes the calls of a bench, in either protocol.

use keyward_load::{CallFailure, Cause};
use std::num::NonZeroUsize;
use std::sync::Arc;

use keyward_client::{Client, ClientConfig};
use keyward_load::aws::{AwsClient, AwsConfig, Endpoint};
use keyward_load::{Attempts, Call, ClientConnection};
use keyward_terminal::Failure;

/// A load keeps statistics for each of its connections. With fewer, its tasks wait for each other.
const SHARDS_MIN: usize = 8;

/// A principal's credentials, with the endpoints.
#[derive(Clone)]
pub enum Caller {
    Grpc(ClientConfig),
    Aws(AwsConfig),
}

impl Caller {
    pub fn endpoints(&self) -> Vec<String> {
        match self {
            Self::Grpc(config) => config.endpoints.clone(),
            Self::Aws(config) => config.endpoints.iter().map(Endpoint::to_string).collect(),
        }
    }

    /// Returns whether all endpoints are on this machine.
    pub fn is_local(&self) -> bool {
        let local = ["127.", "localhost:", "[::1]:"];
        match self {
            Self::Grpc(config) => {
                config.endpoints.iter().all(|one| local.iter().any(|host| one.starts_with(host)))
            }
            Self::Aws(config) => config.endpoints.iter().all(Endpoint::is_loopback),
        }
    }

    /// Returns the caller with at most `count` of its endpoints, beginning at `first`.
    pub fn with_endpoints(&self, first: usize, count: usize) -> Self {
        fn select<T>(all: &mut Vec<T>, first: usize, count: usize) {
            let first = first % all.len();
            all.rotate_left(first);
            all.truncate(count);
        }
        let mut caller = self.clone();
        match &mut caller {
            Self::Grpc(config) => select(&mut config.endpoints, first, count),
            Self::Aws(config) => select(&mut config.endpoints, first, count),
        }
        caller
    }

    /// Returns a client: in AWS's protocol with up to `sockets`, in gRPC with one.
    pub fn connect(&self, sockets: usize, streams: bool) -> Result<ClientConnection, Failure> {
        match self {
            Self::Grpc(config) => {
                Ok(ClientConnection::new(Arc::new(Client::new(config)?), streams))
            }
            Self::Aws(config) => {
                let connections = NonZeroUsize::new(sockets).unwrap_or(NonZeroUsize::MIN);
                let client = AwsClient::new(AwsConfig { connections, ..config.clone() });
                client.map(ClientConnection::aws).map_err(|e| Failure::usage(e.to_string()))
            }
        }
    }

    /// Calls every endpoint once. Returns warnings, for example about an unreachable one. Fails if
    /// all are unreachable.
    pub async fn check_endpoints(&self) -> Result<Vec<String>, Failure> {
        let (count, mut errors) = (self.endpoints().len(), Vec::new());
        for at in 0..count {
            let connection = self.with_endpoints(at, 1).connect(1, false)?;
            let result = connection.call(Call::ListKeys, Attempts::One).await;
            // A rejection is a response, too.
            errors.extend(result.err().filter(|error| error.code.is_none()));
        }
        if let Some(last) = errors.last().filter(|_| errors.len() == count) {
            return Err(self.failure(last.clone()));
        }
        let mut warnings: Vec<_> =
            errors.iter().map(|error| format!("an endpoint is unreachable: {error}")).collect();
        if let Self::Aws(config) = self {
            let exposed =
                config.endpoints.iter().filter(|one| !one.has_tls() && !one.is_loopback());
            warnings.extend(exposed.map(|url| {
                format!("{url} has no TLS: others on the network can read and repeat the calls")
            }));
        }
        Ok(warnings)
    }

    /// Returns the failure of a call, with a hint that fits the bench and the protocol.
    pub fn failure(&self, CallFailure { error, cause }: CallFailure) -> Failure {
        let next = match (self, error.code.as_deref()) {
            (Self::Grpc(_), Some("AccessDeniedException")) => {
                "administrators create and change keys, and users use them: pass the certificate \
                 of a principal with this permission (--cert, --key), existing keys (--key-id), or \
                 other operations (--mix)"
            }
            (Self::Aws(_), Some("AccessDeniedException")) => {
                "use the access key of a principal with this permission, existing keys (--key-id), \
                 or other operations (--mix)"
            }
            (Self::Aws(_), Some("UnrecognizedClientException" | "InvalidSignatureException")) => {
                "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, --region, and \
                 this machine's clock"
            }
            (Self::Aws(_), None) if cause == Some(Cause::Untrusted) => {
                "check that the CA file (--ca, KEYWARD_CA or AWS_CA_BUNDLE) has the authority of \
                 the server's certificate, and that the certificate names the URL's host"
            }
            (_, None) if cause == Some(Cause::WrongResponse) => {
                "the endpoint answers, but not as AWS KMS does: check which server it leads to"
            }
            (Self::Aws(_), None) if !error.outcome_unknown => {
                "check that --endpoint-url has the port and the scheme of a running server of AWS \
                 KMS's protocol, and that the server has this version of HTTP (--http)"
            }
            _ => return error.into(),
        };
        Failure::from(error).next(next)
    }
}

/// Creates `count` connections, but at least one for each caller. The connections of a caller start
/// at different endpoints. If its endpoint is unreachable, a connection continues with the next one.
pub fn open_connections(
    callers: &[Caller],
    count: usize,
    streams: bool,
) -> Result<Vec<ClientConnection>, Failure> {
    let count = count.max(callers.len());
    let clients = match &callers[0] {
        Caller::Grpc(_) => count,
        Caller::Aws(config) => count.min(callers.len() * config.endpoints.len()),
    };
    let open = |number: usize| {
        let caller = &callers[number % callers.len()];
        let sockets = (count - number).div_ceil(clients);
        caller.with_endpoints(number / callers.len(), usize::MAX).connect(sockets, streams)
    };
    let all: Vec<_> = (0..clients).map(open).collect::<Result<_, _>>()?;
    Ok(all.into_iter().cycle().take(SHARDS_MIN.min(count).next_multiple_of(clients)).collect())
}
