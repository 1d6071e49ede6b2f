//! `keyward kmip import`: a client of another KMIP server. It only reads there, and writes no file.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_kmip::object::{registration, state_name};
use keyward_kmip::{
    Attribute, AttributeKind, Fields, HEAD_BYTES, Item, KmipError, Operation, ResultReason, Tag,
    Value, Version, message_length, one_request, one_result,
};
use keyward_outgoing::Trust;
use keyward_proto::v1;
use keyward_terminal::output::{Format, print_list};
use keyward_terminal::{Failure, pem, row, status_line};
use rustls_pki_types::{PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use zeroize::Zeroizing;

use super::KeyArg;

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The attribute that records where an object came from. With it, a second run can tell its own
/// copy from another server's object with the same id.
const ORIGIN: &str = "y-Imported From";

/// The options of `keyward kmip import`.
#[derive(Args)]
pub struct ImportArgs {
    #[command(flatten)]
    key: KeyArg,
    /// The other server
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Authority of its certificate
    #[arg(long, value_name = "FILE")]
    from_ca: PathBuf,
    /// Certificate of the client whose objects to copy
    #[arg(long, value_name = "FILE")]
    from_cert: PathBuf,
    /// Private key of that client
    #[arg(long, value_name = "FILE")]
    from_key: PathBuf,
    /// Name in the server's certificate [default: the host of --from]
    #[arg(long, value_name = "NAME")]
    from_name: Option<String>,
    /// Only copy these objects [default: all that Locate finds]
    #[arg(long, value_delimiter = ',', value_name = "ID")]
    ids: Vec<String>,
}

/// A connection to the other server.
struct Source {
    stream: TlsStream<TcpStream>,
    address: String,
    version: Version,
}

async fn in_time<T: Send>(
    address: &str,
    step: impl Future<Output = io::Result<T>> + Send,
) -> Result<T, Failure> {
    let result =
        RealEnv.timeout(TIMEOUT, step).await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
    result.map_err(|error| {
        Failure::new(format!("cannot speak KMIP with {address}: {error}"))
            .next("check the options --from-*, and run the command again: it continues")
    })
}

impl Source {
    async fn connect(args: &ImportArgs) -> Result<Self, Failure> {
        let (host, _) = keyward_client::host_and_port(&args.from)
            .ok_or_else(|| Failure::usage("--from must be HOST:PORT"))?;
        let name = ServerName::try_from(args.from_name.as_deref().unwrap_or(host).to_owned());
        let name = name.map_err(|_| Failure::usage("--from or --from-name names no host"))?;
        let chain =
            Input::file(&args.from_cert, Kind::PEM)?.chain()?.into_iter().map(Into::into).collect();
        let key = PrivateKeyDer::try_from(
            Input::file(&args.from_key, Kind::PEM)?.private_key()?.der.to_vec(),
        );
        let unusable = |why: &dyn std::fmt::Display| {
            Failure::new(format!("cannot use --from-cert with --from-key: {why}"))
        };
        let tls = Trust::new(pem::authorities(&args.from_ca)?).tls();
        let tls = tls
            .with_client_auth_cert(chain, key.map_err(|why| unusable(&why))?)
            .map_err(|why| unusable(&why))?;
        let open = async {
            let socket = TcpStream::connect(&args.from).await?;
            socket.set_nodelay(true)?;
            TlsConnector::from(Arc::new(tls)).connect(name, socket).await
        };
        let mut source = Self {
            stream: in_time(&args.from, open).await?,
            address: args.from.clone(),
            version: Version(1),
        };
        let response = source.ask(Operation::DiscoverVersions, Vec::new()).await?;
        let offered = one_result(&response)
            .unwrap_or_default()
            .all(Tag::PROTOCOL_VERSION)
            .filter_map(|it| Version::read(it.ok()?).ok()?);
        // Only the latest version says whether an object is sensitive.
        source.version = offered.filter(|it| *it <= Version::LATEST).max().unwrap_or(Version(0));
        Ok(source)
    }

    async fn ask(&mut self, operation: Operation, payload: Vec<Item>) -> Result<Item, Failure> {
        let (request, stream) =
            (one_request(self.version, operation, payload).encode(), &mut self.stream);
        let exchange = async {
            stream.write_all(&request).await?;
            stream.flush().await?;
            let mut head = [0; HEAD_BYTES];
            stream.read_exact(&mut head).await?;
            let length = message_length(&head, Tag::RESPONSE_MESSAGE, RESPONSE_BYTES_MAX)
                .map_err(io::Error::other)?;
            let mut response = Zeroizing::new(vec![0; length]);
            response[..HEAD_BYTES].copy_from_slice(&head);
            stream.read_exact(&mut response[HEAD_BYTES..]).await?;
            Item::decode(&response).map_err(io::Error::other)
        };
        in_time(&self.address, exchange).await
    }

    /// Returns the ids of all objects. A server can limit its answer, so this asks for more until none is new.
    async fn locate(&mut self) -> Result<Vec<String>, Failure> {
        let mut ids = BTreeSet::new();
        loop {
            let known = ids.len();
            let offset =
                (known > 0).then_some(Item(Tag::OFFSET_ITEMS, Value::Integer(known as i32)));
            let response = self.ask(Operation::Locate, Vec::from_iter(offset)).await?;
            let found = one_result(&response)
                .and_then(|it| it.all(Tag::UNIQUE_IDENTIFIER).collect::<Result<Vec<&str>, _>>());
            let found = found.map_err(|error| {
                Failure::new(format!("Locate has failed: {error}"))
                    .next("name the objects with --ids")
            })?;
            ids.extend(found.into_iter().map(str::to_owned));
            if ids.len() == known || self.version < Version(3) {
                return Ok(Vec::from_iter(ids));
            }
        }
    }
}

/// Returns the request that stores an object with these attributes, as the other server has them.
fn copy_of(
    object: Fields<'_>,
    attributes: Fields<'_>,
    address: &str,
) -> Result<v1::CreateObjectRequest, KmipError> {
    let mut all = Attribute::read_all(attributes)?;
    let value = |name: &str| all.iter().find(|it| it.name == name);
    let unknown = || ResultReason::InvalidField.because("it is destroyed, or has no State");
    let state = value("State").map(|it| it.value_as().map(state_name)).transpose()?;
    let is_opaque = object.get::<Fields<'_>>(Tag::OPAQUE_OBJECT)?.is_some();
    let state = state.unwrap_or(is_opaque.then_some("PreActive")).ok_or_else(unknown)?;
    let created = value("Initial Date")
        .map(|it| it.value_as::<prost_types::Timestamp>())
        .transpose()?
        .map(|it| it.seconds);
    // The policies of the KMS key replace those of the other server.
    let is_kept = |name: &str| {
        AttributeKind::of(name) != AttributeKind::OfServer
            && !["Fresh", "Operation Policy Name"].contains(&name)
    };
    all.retain(|it| is_kept(&it.name));
    all.splice(..0, created.map(|it| Attribute::new("Original Creation Date", Value::Date(it))));
    let mut request = registration(object, all)?;
    request.state = (state != "PreActive").then(|| state.to_owned());
    request.attributes.insert(ORIGIN.to_owned(), format!("{address} {}", created.unwrap_or(0)));
    Ok(request)
}

/// Stores an object, and returns the outcome. The inner error concerns only this object. The outer
/// one would recur for every other object.
async fn store(
    client: &Client,
    request: v1::CreateObjectRequest,
) -> Result<Result<&'static str, String>, Failure> {
    let describe = v1::DescribeObjectRequest {
        key_id: request.key_id.clone(),
        object_id: request.object_id.clone(),
    };
    let (origin, state) = (request.attributes.get(ORIGIN).cloned(), request.state.clone());
    Ok(match client.call(request).await {
        Ok(_) => Ok("imported"),
        Err(error) if error.code.as_deref() == Some("AlreadyExistsException") => {
            let own = client.call(describe).await?.object.unwrap_or_default();
            let is_in_use = |state: &str| matches!(state, "PreActive" | "Active");
            match state.as_deref() {
                _ if own.attributes.get(ORIGIN) != origin.as_ref() => {
                    Err("the key has another object with this id: import into another key"
                        .to_owned())
                }
                Some(there) if is_in_use(&own.state) && there != own.state => Err(format!(
                    "it was imported earlier, and has since become {there} there: let a client repeat that here"
                )),
                _ => Ok("imported earlier"),
            }
        }
        Err(error)
            if matches!(
                error.code.as_deref(),
                Some("ValidationException" | "LimitExceededException")
            ) =>
        {
            Err(error.to_string())
        }
        Err(error) => return Err(error.into()),
    })
}

impl ImportArgs {
    pub(super) async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        // Nothing leaves the other server for a key that does not exist.
        client
            .call(v1::ListObjectsRequest {
                key_id: self.key.key_id.clone(),
                limit: Some(1),
                ..Default::default()
            })
            .await?;
        let mut source = Source::connect(self).await?;
        let ids = if self.ids.is_empty() { source.locate().await? } else { self.ids.clone() };
        if ids.is_empty() {
            return Err(Failure::new(format!("{} shows this client no object", self.from))
                .next("use the certificate of the client that has made them"));
        }
        let (mut rows, mut failed, mut show) = (Vec::new(), 0, status_line());
        for id in &ids {
            let named = || vec![Item(Tag::UNIQUE_IDENTIFIER, Value::text(id))];
            let attributes = source.ask(Operation::GetAttributes, named()).await?;
            let object = source.ask(Operation::Get, named()).await?;
            let copy = one_result(&object)
                .and_then(|object| copy_of(object, one_result(&attributes)?, &self.from));
            let result = match copy {
                Ok(copy) => {
                    store(
                        client,
                        v1::CreateObjectRequest {
                            key_id: self.key.key_id.clone(),
                            object_id: id.clone(),
                            ..copy
                        },
                    )
                    .await?
                }
                Err(error) => Err(error.message),
            };
            failed += usize::from(result.is_err());
            rows.push(row![
                ObjectId = id,
                Result = result.as_ref().map_or("failed", |it| it),
                Error = result.as_ref().err()
            ]);
            show(format!("copied {} of {} objects", rows.len(), ids.len()));
        }
        drop(show);
        print_list(format, "Objects", &rows);
        match failed {
            0 => Ok(()),
            _ => Err(Failure::new(format!("{failed} of {} objects were not imported", ids.len()))
                .next("keep the other server until you have all that you need")),
        }
    }
}
