//! Accepts connections, and turns each request into a visit of a page.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_listener::Listener;
use keyward_terminal::{ConnectArgs, Failure};
use tokio::sync::Semaphore;

use crate::credentials::Credentials;
use crate::detached::detached;
use crate::guard::{self, Reach};
use crate::html::layout;
use crate::problem::Problem;
use crate::reply::{self, Reply};
use crate::sessions::{self, Session, Sessions};
use crate::visit::{Fields, Visit};
use crate::{assets, pages, peer, routes};

/// The maximum number of connections. Further ones are closed. A browser opens six.
const CONNECTIONS_MAX: usize = 128;
/// Holds two policies of the largest size, with every byte escaped.
const FORM_BYTES_MAX: usize = 1024 * 1024;
/// The form of a browser that has not signed in has only an address.
const SIGN_IN_FORM_BYTES_MAX: usize = 8 * 1024;
const FORM_TIMEOUT: Duration = Duration::from_secs(20);

/// Shows a new address to the person who runs the console.
pub type Announce = Box<dyn Fn(&str) + Send + Sync>;

/// What all requests share.
pub(crate) struct Console {
    pub credentials: Credentials,
    pub sessions: Sessions,
    pub audit: pages::audit::Memory,
    pub quotas: pages::quotas::Memory,
    pub review: pages::review::Memory,
    address: SocketAddr,
    reach: Reach,
}

/// A console whose port is open.
pub struct Server {
    listener: Listener,
    console: Arc<Console>,
}

impl Server {
    /// Opens the port. Fails if the options name no credentials, or files that cannot be read.
    pub async fn bind(
        address: SocketAddr,
        reach: Reach,
        connect: &ConnectArgs,
    ) -> Result<Self, Failure> {
        if reach == Reach::ThisMachine && !address.ip().is_loopback() {
            return Err(Failure::usage(format!(
                "{address} is not a loopback address, and the console has no TLS"
            ))
            .next("listen on 127.0.0.1, and forward the port: ssh -L 7080:127.0.0.1:7080 HOST"));
        }
        let credentials = Credentials::read(connect)?;
        let listener = Listener::bind(address).await.map_err(|error| {
            Failure::from_error(error).next("choose another port for the console")
        })?;
        Self::new(listener, reach, credentials)
    }

    /// Like [`Self::bind`], on this port of the loopback address, or on a free one if it is in use.
    pub async fn bind_near(
        port: u16,
        reach: Reach,
        connect: &ConnectArgs,
    ) -> Result<Self, Failure> {
        let credentials = Credentials::read(connect)?;
        let listener = match Listener::bind((Ipv4Addr::LOCALHOST, port).into()).await {
            Ok(listener) => Ok(listener),
            Err(_) => Listener::bind((Ipv4Addr::LOCALHOST, 0).into()).await,
        };
        Self::new(listener.map_err(Failure::from_error)?, reach, credentials)
    }

    fn new(listener: Listener, reach: Reach, credentials: Credentials) -> Result<Self, Failure> {
        let console = Console {
            credentials,
            sessions: Sessions::default(),
            audit: pages::audit::Memory::default(),
            quotas: pages::quotas::Memory::default(),
            review: pages::review::Memory::default(),
            address: listener.address().map_err(Failure::from_error)?,
            reach,
        };
        Ok(Self { listener, console: Arc::new(console) })
    }

    /// Returns an address that signs in one browser.
    #[must_use]
    pub fn new_address(&self) -> String {
        let mut address = self.console.address;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let secret = self.console.sessions.first_secret(RealEnv.boot_now());
        format!("http://{address}{}?secret={secret}", routes::SIGN_IN)
    }

    /// Serves until the future is dropped. `announce` gets each further address that a browser asks
    /// for.
    pub fn serve(self, announce: Announce) -> BoxFuture<'static, ()> {
        let (console, announce) = (self.console, Arc::new(announce));
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Box::pin(async move {
            let open = self.listener.accept(std::future::pending(), |socket, from, mut stop| {
                let place = Arc::clone(&places).try_acquire_owned().ok()?;
                let (console, announce) = (Arc::clone(&console), Arc::clone(&announce));
                let to = socket.local_addr().ok()?;
                Some(async move {
                    let user = RealEnv.blocking(move || peer::user_of(from, to)).await;
                    let connection = Arc::new(Connection { console, announce, user });
                    let service = service_fn(move |request| {
                        let connection = Arc::clone(&connection);
                        async move { Ok::<_, Infallible>(connection.respond(request).await) }
                    });
                    let served = keyward_listener::http::http1()
                        .serve_connection(TokioIo::new(socket), service);
                    keyward_listener::http::serve(served, from.ip(), stop.wait(), |it| {
                        it.graceful_shutdown();
                    })
                    .await;
                    drop(place);
                })
            });
            open.await.closed().await;
        })
    }
}

struct Connection {
    console: Arc<Console>,
    announce: Arc<Announce>,
    /// The user of this machine who has opened the connection.
    user: Option<u32>,
}

impl Connection {
    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let mut response = match self.admit(&head, body).await {
            Ok(response) => response,
            Err(problem) => reply::html(problem.status, layout::refusal(&problem)),
        };
        guard::protect(response.headers_mut());
        response.map(Full::new)
    }

    async fn admit(&self, head: &Parts, body: Incoming) -> Result<Response<Bytes>, Problem> {
        let Console { sessions, address, reach, .. } = &*self.console;
        let host = guard::check(head, *address, *reach)?;
        let (path, is_post, now) =
            (head.uri.path(), head.method == Method::POST, RealEnv.boot_now());
        let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes())?;
        if let Some(asset) = assets::find(path).filter(|_| !is_post) {
            return Ok(asset);
        }
        let session = sessions::cookies(&head.headers, host)
            .find_map(|cookie| sessions.find(cookie, self.user, now));
        match (path, is_post, session) {
            (routes::SIGN_IN, false, session) => {
                let secret = query.get("secret").unwrap_or_default();
                Ok(match sessions.open(secret, self.user, now) {
                    Some((cookie, target)) => {
                        let mut response = reply::redirect(&target);
                        response.headers_mut().extend(
                            sessions::set_cookie(host, &cookie).map(|it| (header::SET_COOKIE, it)),
                        );
                        response
                    }
                    None if session.is_some() => reply::redirect("/"),
                    None => sign_in(layout::SignIn::Used, "/"),
                })
            }
            (routes::SIGN_IN, true, _) => {
                let form = read_form(head, body, SIGN_IN_FORM_BYTES_MAX).await?;
                let target = form.get("target").filter(|it| guard::is_own_path(it)).unwrap_or("/");
                let Some(secret) = sessions.further_secret(target, now) else {
                    return Ok(sign_in(layout::SignIn::TooOften, target));
                };
                (self.announce)(&format!("http://{host}{}?secret={secret}", routes::SIGN_IN));
                Ok(sign_in(layout::SignIn::Printed, target))
            }
            (_, _, None) => {
                let target = head.uri.path_and_query().filter(|_| !is_post);
                Ok(sign_in(layout::SignIn::Needed, target.map_or("/", |it| it.as_str())))
            }
            (_, false, Some(session)) => self.visit(session, path, query, None).await,
            (_, true, Some(session)) => {
                let form = read_form(head, body, FORM_BYTES_MAX).await?;
                if !session.accepts(form.get(sessions::TOKEN_FIELD).unwrap_or_default()) {
                    return Err(guard::forged(
                        "the form is from an earlier session, or another site",
                    ));
                }
                if path == routes::SIGN_OUT {
                    sessions.close(&session);
                    return Ok(sign_in(layout::SignIn::SignedOut, "/"));
                }
                self.visit(session, path, query, Some(form)).await
            }
        }
    }

    async fn visit(
        &self,
        session: Arc<Session>,
        path: &str,
        query: Fields,
        form: Option<Fields>,
    ) -> Result<Response<Bytes>, Problem> {
        let visit = Visit::new(&self.console, session, path, query, form).await;
        let (outcome, visit) =
            detached(async move { Ok((routes::respond(&visit).await, visit)) }).await?;
        let page = match outcome {
            Ok(Reply::Page(page)) => *page,
            Ok(Reply::File { disposition, content }) => {
                return Ok(reply::file(disposition, content));
            }
            Ok(Reply::Redirect { to, done }) => {
                visit.session.remember(done);
                return Ok(reply::redirect(&to.to_string()));
            }
            Err(problem) => problem.page(&visit),
        };
        Ok(reply::html(page.status, layout::document(&visit, &page)))
    }
}

fn sign_in(state: layout::SignIn, target: &str) -> Response<Bytes> {
    let status = match state {
        layout::SignIn::Needed | layout::SignIn::Used => StatusCode::FORBIDDEN,
        layout::SignIn::TooOften => StatusCode::TOO_MANY_REQUESTS,
        layout::SignIn::Printed | layout::SignIn::SignedOut => StatusCode::OK,
    };
    reply::html(status, layout::sign_in(state, target))
}

async fn read_form(head: &Parts, body: Incoming, limit: usize) -> Result<Fields, Problem> {
    let kind = head.headers.get(header::CONTENT_TYPE).map(|it| it.as_bytes());
    if !kind.is_some_and(|kind| kind.starts_with(b"application/x-www-form-urlencoded")) {
        return Err(Problem::invalid("The request is not a form of this console.")
            .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    match RealEnv.timeout(FORM_TIMEOUT, Limited::new(body, limit).collect()).await {
        Some(Ok(body)) => Fields::parse(&body.to_bytes()),
        Some(Err(_)) => Err(Problem::invalid(format!(
            "The form is incomplete, or larger than {} KiB. Nothing was changed.",
            limit / 1024
        ))
        .next("Go back, and shorten the text.")
        .with_status(StatusCode::PAYLOAD_TOO_LARGE)),
        None => Err(Problem::invalid("The form did not arrive in time. Nothing was changed.")
            .with_status(StatusCode::REQUEST_TIMEOUT)),
    }
}
