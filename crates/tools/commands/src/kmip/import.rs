//! `keyward kmip import`: a client of another KMIP server. It only reads there, and writes no file.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use clap::Args;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_kmip::object::{registration, state_name};
use keyward_kmip::{
    Attribute, AttributeKind, Fields, HEAD_BYTES, Item, KmipError, Operation, ResultReason, Tag,
    Value, Version, message_length, one_request, one_result,
};
use keyward_model::Reason;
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
    /// How many objects the other server has for this client. Needed if Locate cannot show that it has listed all
    #[arg(long, value_name = "NUMBER", conflicts_with = "ids")]
    count: Option<usize>,
}

/// The objects to copy.
struct Listing {
    ids: Vec<String>,
    /// Why the other server may have more.
    doubt: Option<Doubt>,
}

/// Why a listing may be incomplete.
enum Doubt {
    NoOffsets,
    OffsetIgnored,
    OffsetRefused(KmipError),
    /// The server's Located Items is higher.
    ServerCounts(usize),
    /// `--count` differs.
    UserCounts(usize),
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoOffsets => f.write_str("before KMIP 1.3, nobody can ask a server for the rest"),
            Self::OffsetIgnored => {
                f.write_str("the server ignores Offset Items, which asks for the rest")
            }
            Self::OffsetRefused(error) => write!(f, "the request for the rest has failed: {error}"),
            Self::ServerCounts(count) => write!(f, "the server counts {count} objects"),
            Self::UserCounts(count) => write!(f, "--count is {count}"),
        }
    }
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

    /// Lists the objects. A server can limit its answer without saying so. So only an empty page after the
    /// last object shows that there are no more, or else the `count` that a person has given.
    async fn locate(&mut self, count: Option<usize>) -> Result<Listing, Failure> {
        let (mut ids, mut located) = (BTreeSet::new(), 0);
        let doubt = loop {
            let known = ids.len();
            let offset =
                (known > 0).then_some(Item(Tag::OFFSET_ITEMS, Value::Integer(known as i32)));
            let response = self.ask(Operation::Locate, Vec::from_iter(offset)).await?;
            let page = one_result(&response).and_then(|it| {
                let found = it.all(Tag::UNIQUE_IDENTIFIER).collect::<Result<Vec<&str>, _>>()?;
                Ok((found, it.get::<i32>(Tag::LOCATED_ITEMS)?))
            });
            let (found, total) = match page {
                Ok(page) => page,
                Err(error) if known > 0 => break Some(Doubt::OffsetRefused(error)),
                Err(error) => {
                    return Err(Failure::new(format!("Locate has failed: {error}"))
                        .next("name the objects with --ids"));
                }
            };
            located = located.max(total.and_then(|it| it.try_into().ok()).unwrap_or(0));
            if found.is_empty() {
                break None;
            }
            ids.extend(found.into_iter().map(str::to_owned));
            if self.version < Version(3) {
                break Some(Doubt::NoOffsets);
            } else if ids.len() == known {
                break Some(Doubt::OffsetIgnored);
            }
        };
        let doubt = match count {
            _ if located > ids.len() => Some(Doubt::ServerCounts(located)),
            Some(count) => (count != ids.len()).then_some(Doubt::UserCounts(count)),
            None => doubt,
        };
        Ok(Listing { ids: Vec::from_iter(ids), doubt })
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
        Err(error) if error.reason() == Reason::NameTaken => Err(format!(
            "object {} has the name of this one: rename one of them on the other server, or import this one into another key",
            error.subject().unwrap_or_default()
        )),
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
        let Listing { ids, doubt } = match self.ids.is_empty() {
            true => source.locate(self.count).await?,
            false => Listing { ids: self.ids.clone(), doubt: None },
        };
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
        let failures = format!("{failed} of {} objects were not imported", ids.len());
        match doubt {
            None if failed == 0 => Ok(()),
            None => Err(Failure::new(failures)
                .next("keep the other server until you have all that you need")),
            Some(doubt) => {
                let also = if failed > 0 { format!(". Also, {failures}") } else { String::new() };
                Err(Failure::new(format!(
                    "the import may be incomplete: {} has listed {} objects, but {doubt}{also}",
                    self.from,
                    ids.len()
                ))
                .next(
                    "keep the other server, and count this client's objects with its own tools. Pass \
                     that number as --count, or copy the missing objects with --ids",
                ))
            }
        }
    }
}
