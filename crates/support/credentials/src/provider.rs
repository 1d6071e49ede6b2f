//! Keeps the keys, and renews them before they expire.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

use crate::keys::Issued;
use crate::plan::{Plan, Start};
use crate::sts::Sts;
use crate::{CredentialsError, Keys, Origin, Service, process};

/// How often stored keys are read again.
const READ_AGAIN: Duration = Duration::from_secs(60);
/// The longest pause after a renewal that has failed.
const TRY_AGAIN: Duration = Duration::from_secs(10);

/// The credentials for one service.
pub struct Provider {
    origin: Origin,
    service: Service,
    /// The plan that [`Self::checked`] has read, kept for getting the first keys.
    plan: Mutex<Option<Plan>>,
    held: Mutex<Option<Held>>,
    /// Concurrent calls share one renewal.
    renewal: tokio::sync::Mutex<()>,
}

/// The cached keys, with the times of their renewal and their expiry in boot time.
#[derive(Clone)]
struct Held {
    keys: Arc<Keys>,
    renew_at: Duration,
    end: Duration,
}

impl Provider {
    /// Returns a provider that has read nothing yet.
    #[must_use]
    pub fn new(origin: Origin, service: Service) -> Self {
        let (plan, held, renewal) = Default::default();
        Self { origin, service, plan, held, renewal }
    }

    /// Like [`Self::new`], but fails at once if the settings are wrong. It contacts nobody.
    pub fn checked(origin: Origin, service: Service) -> Result<Self, CredentialsError> {
        let plan = origin.plan()?;
        if !plan.roles.is_empty() || matches!(plan.start, Start::WebIdentity(..)) {
            Sts::new(&service, &plan.sts)?;
        }
        Ok(Self { plan: Mutex::new(Some(plan)), ..Self::new(origin, service) })
    }

    /// Returns the keys for the next request. A session is renewed when two thirds of its time have
    /// passed, and serves on while that fails.
    pub async fn keys(&self) -> Result<Arc<Keys>, CredentialsError> {
        let held_until = |time: fn(&Held) -> Duration| {
            self.held.lock().clone().filter(|held| RealEnv.boot_now() < time(held))
        };
        if let Some(held) = held_until(|held| held.renew_at) {
            return Ok(held.keys);
        }
        let _turn = match (self.renewal.try_lock(), held_until(|held| held.end)) {
            (Ok(turn), _) => turn,
            (_, Some(held)) => return Ok(held.keys),
            _ => self.renewal.lock().await,
        };
        if let Some(held) = held_until(|held| held.renew_at) {
            return Ok(held.keys);
        }
        // A caller's timeout may end this renewal. The next calls then use the old keys.
        self.postpone();
        match self.renew().await {
            Ok(held) => Ok(Arc::clone(&self.held.lock().insert(held).keys)),
            Err(error) => held_until(|held| held.end).map(|held| held.keys).ok_or(error),
        }
    }

    fn postpone(&self) {
        let now = RealEnv.boot_now();
        if let Some(held) = self.held.lock().as_mut() {
            held.renew_at = now + TRY_AGAIN.min(held.end.saturating_sub(now) / 4);
        }
    }

    /// Drops keys that the service no longer accepts.
    pub fn forget(&self) {
        if self.origin.is_lasting() {
            *self.held.lock() = None;
        }
    }

    async fn renew(&self) -> Result<Held, CredentialsError> {
        let (origin, first) = (self.origin.clone(), self.plan.lock().take());
        let plan = match first {
            Some(plan) => plan,
            None => RealEnv.blocking(move || origin.plan()).await?,
        };
        let (asked, is_stored) = (RealEnv.boot_now(), matches!(plan.start, Start::Stored(_)));
        let (keys, lifetime) = self.follow(plan).await?;
        let (renew_at, end) = match lifetime {
            Some(lifetime) => (asked + lifetime * 2 / 3, asked + lifetime),
            // A root must show at once that its file would fail the next start.
            None if matches!(self.origin, Origin::NodeFile(_)) => (asked, asked),
            None if is_stored && self.origin.is_lasting() => (asked + READ_AGAIN, Duration::MAX),
            None => (Duration::MAX, Duration::MAX),
        };
        Ok(Held { keys: Arc::new(keys), renew_at, end })
    }

    async fn follow(&self, plan: Plan) -> Result<Issued, CredentialsError> {
        let sts = || Sts::new(&self.service, &plan.sts);
        let mut issued = match plan.start {
            Start::Stored(keys) => (keys, None),
            Start::Process(command, place) => process::run(&command, &place).await?,
            Start::WebIdentity(role, file) => sts()?.assume_with_token(&role, &file).await?,
        };
        for role in &plan.roles {
            issued = sts()?.assume(role, &issued.0).await?;
        }
        Ok(issued)
    }
}
