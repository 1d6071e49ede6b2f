//! Keeps a link up: connects, checks the health, and connects again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_api::Operation;
use keyward_hsm::StoreCredential;
use keyward_key_store::{
    Fault, PROXY_TIMEOUT_DEFAULT, Proxy, ProxyTarget, RequestMetadata, StoreError, TokenTarget,
};
use keyward_model::{AccountId, ConnectionErrorCode, ConnectionState, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, KeyStoreCommand, StoreBackend};

use super::link::{Backend, Link, Status};
use super::slot::Slot;
use super::{KeyStores, errors};
use crate::audit::uuid;

/// The longest search for a token, which may load its module.
const FIND_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest health check. It may have to open a connection.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// A token is down after so many errors of its health check, without any success between them.
const DEVICE_ERRORS_MAX: u32 = 3;
/// The operation that a proxy sees in a health check without a call.
const PERIODIC: &str = "KmsHealthCheck";
/// The pause between attempts doubles from the first value to the second.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The longest pause after a login that has failed, since each one writes two Raft entries.
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(30);
/// After a connection that has lasted so long, the pauses begin anew.
const STABLE: Duration = Duration::from_secs(10);

/// Why an attempt to connect has not succeeded.
pub(super) enum NotConnected {
    /// The store is not reachable or not healthy.
    Store(StoreError),
    /// The token is present, and the login has failed.
    Login(StoreError),
    /// This says nothing about the store: the link has ended, or the Region has no leader.
    Later,
}

impl From<StoreError> for NotConnected {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// Returns whether a proxy that fails a health check in this way may still serve calls.
fn is_harmless(fault: Fault) -> bool {
    matches!(fault, Fault::Busy | Fault::AccessDenied)
}

impl<E: NodeEnv> KeyStores<E> {
    /// Runs until the link is retired.
    pub(super) async fn run_link(self: Arc<Self>, slot: Arc<Slot>, link: Arc<Link>) {
        let mut pause = Duration::ZERO;
        while !link.is_retired() && !self.host.node.is_stopped() {
            let attempt = self.connect(&slot, &link).await;
            let is_login = matches!(attempt, Err(NotConnected::Login(_)));
            match attempt {
                Ok(backend) => {
                    let began = self.host.boot_now();
                    mark_up(&slot, &link, &backend);
                    let serve = async {
                        self.report_connection(&link, None).await;
                        self.watch(&slot, &link, &backend).await
                    };
                    match link.unless_retired(serve).await {
                        // The token is there, so calls can wait for the next login.
                        Some(error) if error.fault == Fault::LoggedOut => {
                            tracing::info!(store = %slot.id, "a token has ended the login");
                            link.set(Status::Connecting);
                        }
                        Some(error) => mark_down(&slot, &link, error),
                        None => return,
                    }
                    if self.host.boot_now() >= began + STABLE {
                        pause = Duration::ZERO;
                    }
                }
                Err(NotConnected::Store(error) | NotConnected::Login(error)) => {
                    let code = errors::connection_code(slot.store_type, error.fault);
                    mark_down(&slot, &link, error);
                    link.unless_retired(self.report_connection(&link, Some(code))).await;
                }
                Err(NotConnected::Later) => pause = Duration::ZERO,
            }
            pause =
                (pause * 2).clamp(PAUSE_MIN, if is_login { LOGIN_PAUSE_MAX } else { PAUSE_MAX });
            link.unless_retired(self.host.env().sleep(pause)).await;
        }
    }

    async fn connect(&self, slot: &Slot, link: &Link) -> Result<Backend, NotConnected> {
        let (state, connector) = (self.host.node.state(), self.connector()?);
        match &link.store.backend {
            StoreBackend::Token { cluster, .. } => {
                let hsm = state.hsm(cluster).ok_or(NotConnected::Later)?;
                let target = TokenTarget {
                    module: hsm.module.clone(),
                    label: hsm.label.clone(),
                    serial: hsm.serial.clone(),
                };
                drop(state);
                let found =
                    link.unless_retired(self.within(FIND_TIMEOUT, connector.token(&target)));
                let token = found.await.ok_or(NotConnected::Later)??;
                self.log_in(slot, link, &*token).await?;
                Ok(Backend::Token(token))
            }
            StoreBackend::Proxy { endpoint, path, access_key_id } => {
                let region = state.region.as_ref().ok_or(NotConnected::Later)?.region.to_string();
                drop(state);
                let target = ProxyTarget { endpoint: endpoint.clone(), path: path.clone(), region };
                let credential = self.credential(&link.store).await?;
                let proxy = credential.proxy(connector, &target, access_key_id.clone());
                *link.proxy.write() = proxy.as_ref().ok().cloned();
                let proxy = proxy?;
                let is_first = self.is_connecting(link);
                let operation =
                    if is_first { Operation::ConnectCustomKeyStore.name() } else { PERIODIC };
                let health = link.unless_retired(self.proxy_health(&*proxy, operation)).await;
                match health.ok_or(NotConnected::Later)? {
                    Err(error) if is_first || !is_harmless(error.fault) => Err(error.into()),
                    _ => Ok(Backend::Proxy(proxy)),
                }
            }
        }
    }

    /// Unseals the PIN or the secret access key.
    pub(super) async fn credential(&self, store: &KeyStore) -> Result<StoreCredential, StoreError> {
        let failed = |why: &dyn std::fmt::Display| {
            StoreError::new(Fault::Internal, format!("cannot unseal the credential: {why}"))
        };
        if let Some(domain_key) = store.credential.domain_key_id() {
            let state = self.host.node.state();
            self.host.open_domain_key(&state, domain_key).await.map_err(|e| failed(&e))?;
        }
        self.host.hsm.open_store_credential(store.id, &store.credential).map_err(|e| failed(&e))
    }

    /// Checks the health, and returns when the node must connect again.
    async fn watch(&self, slot: &Slot, link: &Link, backend: &Backend) -> StoreError {
        let env = self.host.env();
        let (mut device_errors, mut successes_at_error) = (0, 0);
        loop {
            env.sleep(PAUSE_MIN).await;
            if matches!(link.status(), Status::Up(_)) {
                env.timeout(HEALTH_INTERVAL - PAUSE_MIN, link.suspected.notified()).await;
            }
            let successes = link.successes.load(Ordering::Relaxed);
            let health = match backend {
                Backend::Token(token) => self.within(HEALTH_TIMEOUT, token.health()).await,
                Backend::Proxy(proxy) => self.proxy_health(&**proxy, PERIODIC).await,
            };
            match health {
                Ok(()) => {
                    device_errors = 0;
                    mark_up(slot, link, backend);
                }
                // A token that fails only some requests must serve the others.
                Err(error)
                    if matches!(backend, Backend::Token(_)) && error.fault == Fault::Internal =>
                {
                    let has_served =
                        std::mem::replace(&mut successes_at_error, successes) != successes;
                    device_errors = if has_served { 1 } else { device_errors + 1 };
                    if device_errors == DEVICE_ERRORS_MAX {
                        return error;
                    }
                    link.suspected.notify_one();
                }
                Err(error) if matches!(backend, Backend::Proxy(_)) && is_harmless(error.fault) => {
                    link.set(Status::Up(backend.clone()));
                }
                Err(error) if !matches!(error.fault, Fault::Timeout | Fault::Busy) => return error,
                // A store that has served calls meanwhile is only busy.
                Err(_) if link.successes.load(Ordering::Relaxed) != successes => {}
                // A timeout or a busy store does not mean that the login is lost.
                Err(error) => mark_down(slot, link, error),
            }
        }
    }

    pub(super) fn proxy_timeout(&self) -> Duration {
        self.connector.get().map_or(PROXY_TIMEOUT_DEFAULT, |connector| connector.proxy_timeout())
    }

    /// Checks a proxy without a caller that waits for it.
    async fn proxy_health(
        &self,
        proxy: &dyn Proxy,
        operation: &'static str,
    ) -> Result<(), StoreError> {
        let mut id = [0; 16];
        self.host.entropy.fill(&mut id);
        self.proxy_health_for(proxy, (operation, id)).await
    }

    async fn proxy_health_for(
        &self,
        proxy: &dyn Proxy,
        (operation, id): (&'static str, [u8; 16]),
    ) -> Result<(), StoreError> {
        let call =
            RequestMetadata { request_id: uuid(id), operation, ..RequestMetadata::default() };
        self.within(HEALTH_TIMEOUT.max(self.proxy_timeout()), proxy.health(&call)).await
    }

    /// Checks a proxy before its settings are stored.
    pub(crate) async fn check_proxy(
        &self,
        account: AccountId,
        (operation, request_id): (Operation, [u8; 16]),
        target: &ProxyTarget,
        (access_key_id, secret): (String, StoreCredential),
    ) -> Result<(), KmsError> {
        let check = async {
            let turn = async { Ok(self.checks.enter(account).await) };
            let _turn = self.within(HEALTH_TIMEOUT, turn).await?;
            let proxy = secret.proxy(self.connector()?, target, access_key_id)?;
            self.proxy_health_for(&*proxy, (operation.name(), request_id)).await
        };
        check.await.map_err(|cause: StoreError| {
            tracing::info!(%account, endpoint = target.endpoint, %cause, "a proxy failed its check");
            errors::of_proxy_check(cause.fault)
        })
    }

    fn is_connecting(&self, link: &Link) -> bool {
        self.host.node.state().key_store(&link.store.id).is_some_and(|store| {
            store.revision == link.store.revision && store.connection == ConnectionState::Connecting
        })
    }

    /// Ends the state CONNECTING, if the store has it.
    async fn report_connection(&self, link: &Link, error: Option<ConnectionErrorCode>) {
        while self.is_connecting(link) && !self.host.node.is_stopped() {
            let (store, revision) = (link.store.id, link.store.revision);
            let command = KeyStoreCommand::ReportConnection { store, revision, error };
            match self.host.change(self.host.step_deadline(), command.into()).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%store, %error, "failed to report a connection"),
            }
            self.host.env().sleep(PAUSE_MIN).await;
        }
    }
}

fn mark_up(slot: &Slot, link: &Link, backend: &Backend) {
    if let Status::Connecting | Status::Down(_) = link.set(Status::Up(backend.clone())) {
        let mut troubles = slot.troubles.lock();
        (troubles.connection, troubles.call) = (None, None);
        drop(troubles);
        slot.inventory.lock().retry_if_failed();
        tracing::info!(store = %slot.id, "connected to a custom key store");
    }
}

fn mark_down(slot: &Slot, link: &Link, cause: StoreError) {
    match link.set(Status::Down(cause.clone())) {
        Status::Down(before) if before == cause => {}
        _ => tracing::warn!(store = %slot.id, %cause, "cannot use a custom key store"),
    }
    slot.troubles.lock().connection = Some(cause);
}
