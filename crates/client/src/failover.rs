//! Calls on multi-Region keys, with failover between Regions.
//!
//! A multi-Region key has the same key material in every Region. So if one Region does not respond,
//! the client can make a data plane call in the next Region. Changes never fail over, since each
//! change belongs to one Region.
//!
//! Three mechanisms keep the loss of one Region from overloading the others:
//! * A *circuit breaker* skips a Region that does not respond, for a while.
//! * Each attempt in a Region has a timeout of its own.
//! * A *retry budget* limits retries to a fraction of all calls.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use parking_lot::Mutex;

use crate::{CallError, Client, ClientConfig, ConfigError};

/// The limits of failover between Regions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FailoverConfig {
    /// The number of consecutive failures after which a Region is skipped.
    pub failures_max: u32,
    /// How long a Region is skipped at first. Each further failure doubles this time.
    pub pause: Duration,
    /// The longest time for which a Region is skipped.
    pub pause_max: Duration,
    /// The most retries, as a fraction of all calls.
    pub budget: f64,
    /// The number of unused retries that can accumulate.
    pub budget_burst: f64,
}

impl Default for FailoverConfig {
    fn default() -> Self {
        Self {
            failures_max: 3,
            pause: Duration::from_secs(1),
            pause_max: Duration::from_secs(30),
            budget: 0.2,
            budget_burst: 20.0,
        }
    }
}

/// The circuit breaker of one Region.
#[derive(Debug, Default)]
struct CircuitBreaker {
    /// Consecutive failures.
    failures: u32,
    /// When the next call may test the Region.
    open_until: Duration,
}

impl CircuitBreaker {
    /// Returns whether a call may go to the Region at `now`. After the Region was skipped, a single
    /// call tests whether it responds again. Other calls continue to skip it meanwhile.
    fn allows_call(&mut self, now: Duration, config: &FailoverConfig) -> bool {
        if self.failures < config.failures_max {
            return true;
        }
        if now < self.open_until {
            return false;
        }
        self.open_until = now + self.pause(config);
        true
    }

    fn pause(&self, config: &FailoverConfig) -> Duration {
        let doublings = self.failures.saturating_sub(config.failures_max).min(16);
        (config.pause * 2u32.saturating_pow(doublings)).min(config.pause_max)
    }

    fn record_success(&mut self) {
        *self = Self::default();
    }

    fn record_failure(&mut self, now: Duration, config: &FailoverConfig) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= config.failures_max {
            self.open_until = now + self.pause(config);
        }
    }
}

/// The number of retries that are left.
#[derive(Debug)]
struct RetryBudget(f64);

impl RetryBudget {
    /// Adds the fraction of a retry that each call earns.
    fn earn(&mut self, config: &FailoverConfig) {
        self.0 = (self.0 + config.budget).min(config.budget_burst);
    }

    /// Takes one retry, if there is one.
    fn spend(&mut self) -> bool {
        let enough = self.0 >= 1.0;
        if enough {
            self.0 -= 1.0;
        }
        enough
    }
}

struct RegionState {
    region: String,
    client: Arc<Client>,
    breaker: Mutex<CircuitBreaker>,
}

/// A client for multi-Region keys that prefers the first of its Regions and fails over to the
/// others. Share one between all tasks.
pub struct RegionalClient {
    regions: Vec<RegionState>,
    config: FailoverConfig,
    budget: Mutex<RetryBudget>,
}

/// Returns the id that a multi-Region key has in every Region. Returns any other key id unchanged.
#[must_use]
pub fn region_independent_key_id(key_id: &str) -> &str {
    match key_id.rsplit_once(":key/") {
        Some((_, id)) if id.starts_with("mrk-") => id,
        _ => key_id,
    }
}

/// Returns whether to try the next Region, because this one did not respond or cannot serve now. A
/// throttled call does not fail over, because that would bypass the quota.
fn should_fail_over(error: &CallError) -> bool {
    const UNAVAILABLE: [&str; 3] =
        ["DependencyTimeoutException", "KeyUnavailableException", "KMSInternalException"];
    error.throttle.is_none() && error.code.as_deref().is_none_or(|code| UNAVAILABLE.contains(&code))
}

impl RegionalClient {
    /// Returns a client for these Regions, the preferred one first. The timeout in a Region's
    /// configuration applies to one attempt in that Region. A Region that does not respond delays a
    /// call by this time.
    ///
    /// # Errors
    /// Fails if there is no Region, or if the configuration of one is invalid.
    pub fn new(
        regions: Vec<(String, ClientConfig)>,
        config: FailoverConfig,
    ) -> Result<Self, ConfigError> {
        if regions.is_empty() {
            return Err(ConfigError::NoEndpoint);
        }
        let state = |(region, config): (String, ClientConfig)| {
            let client = Arc::new(Client::new(&config)?);
            Ok(RegionState { region, client, breaker: Mutex::default() })
        };
        Ok(Self {
            regions: regions.into_iter().map(state).collect::<Result<_, ConfigError>>()?,
            config,
            budget: Mutex::new(RetryBudget(config.budget_burst)),
        })
    }

    /// Returns the Regions that are currently skipped.
    #[must_use]
    pub fn skipped_regions(&self) -> Vec<&str> {
        let now = RealEnv.boot_now();
        let is_skipped = |state: &&RegionState| {
            let breaker = state.breaker.lock();
            breaker.failures >= self.config.failures_max && now < breaker.open_until
        };
        self.regions.iter().filter(is_skipped).map(|state| state.region.as_str()).collect()
    }

    /// Makes an idempotent call on a multi-Region key, with failover. Also returns the Region that
    /// responded.
    ///
    /// # Errors
    /// Fails with the error of the last Region that was tried.
    pub async fn call<T, F, Fut>(&self, call: F) -> Result<(T, &str), CallError>
    where
        F: Fn(Arc<Client>) -> Fut,
        Fut: Future<Output = Result<T, CallError>>,
    {
        self.budget.lock().earn(&self.config);
        let mut last = None;
        for include_skipped in [false, true] {
            for state in &self.regions {
                // Only asked when it is this Region's turn: the check can use up its test call.
                let is_allowed = || {
                    let now = RealEnv.boot_now();
                    state.breaker.lock().allows_call(now, &self.config)
                };
                if !include_skipped && !is_allowed() {
                    continue;
                }
                // The first attempt does not use the retry budget.
                if last.is_some() && !self.budget.lock().spend() {
                    break;
                }
                match call(Arc::clone(&state.client)).await {
                    Ok(response) => {
                        state.breaker.lock().record_success();
                        return Ok((response, &state.region));
                    }
                    Err(error) if should_fail_over(&error) => {
                        state.breaker.lock().record_failure(RealEnv.boot_now(), &self.config);
                        last = Some(error);
                    }
                    Err(error) => {
                        // The Region is available, even though the call failed.
                        state.breaker.lock().record_success();
                        return Err(error);
                    }
                }
            }
            // Skipped Regions are tried only if there was no other.
            if last.is_some() {
                break;
            }
        }
        Err(last.unwrap_or_else(|| CallError {
            code: None,
            message: "no Region is configured".to_owned(),
            retryable: false,
            outcome_unknown: false,
            throttle: None,
        }))
    }

    /// Encrypts under a multi-Region key.
    ///
    /// # Errors
    /// As [`RegionalClient::call`].
    pub async fn encrypt(
        &self,
        mut request: v1::EncryptRequest,
    ) -> Result<v1::EncryptResponse, CallError> {
        request.key_id = region_independent_key_id(&request.key_id).to_owned();
        let call = |client: Arc<Client>| {
            let request = request.clone();
            async move { client.key_once(request, |mut c, r| async move { c.encrypt(r).await }).await }
        };
        self.call(call).await.map(|(response, _)| response)
    }

    /// Decrypts a ciphertext of a multi-Region key.
    ///
    /// # Errors
    /// As [`RegionalClient::call`].
    pub async fn decrypt(
        &self,
        mut request: v1::DecryptRequest,
    ) -> Result<v1::DecryptResponse, CallError> {
        request.key_id =
            request.key_id.as_deref().map(|id| region_independent_key_id(id).to_owned());
        let call = |client: Arc<Client>| {
            let request = request.clone();
            async move { client.key_once(request, |mut c, r| async move { c.decrypt(r).await }).await }
        };
        self.call(call).await.map(|(response, _)| response)
    }

    /// Generates a data key under a multi-Region key.
    ///
    /// # Errors
    /// As [`RegionalClient::call`].
    pub async fn generate_data_key(
        &self,
        mut request: v1::GenerateDataKeyRequest,
    ) -> Result<v1::GenerateDataKeyResponse, CallError> {
        request.key_id = region_independent_key_id(&request.key_id).to_owned();
        let call = |client: Arc<Client>| {
            let request = request.clone();
            async move {
                client
                    .key_once(request, |mut c, r| async move { c.generate_data_key(r).await })
                    .await
            }
        };
        self.call(call).await.map(|(response, _)| response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: FailoverConfig = FailoverConfig {
        failures_max: 3,
        pause: Duration::from_secs(1),
        pause_max: Duration::from_secs(4),
        budget: 0.25,
        budget_burst: 2.0,
    };

    fn client_config() -> ClientConfig {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(vec![]).unwrap().self_signed(&key).unwrap();
        ClientConfig {
            endpoints: vec!["localhost:1".to_owned()],
            authority: certificate.pem().into_bytes(),
            certificate: certificate.pem().into_bytes(),
            private_key: key.serialize_pem().into_bytes().into(),
            timeout: Duration::from_secs(1),
        }
    }

    /// A Region that failed once and has recovered since is tried when the preferred one fails,
    /// although the preferred one has served calls in between.
    #[tokio::test]
    async fn calls_to_one_region_do_not_use_up_the_test_call_of_another() {
        let config = FailoverConfig {
            failures_max: 1,
            pause: Duration::from_millis(20),
            budget_burst: 10.0,
            ..CONFIG
        };
        let regions = ["first", "second"].map(|region| (region.to_owned(), client_config()));
        let client = RegionalClient::new(regions.to_vec(), config).unwrap();
        let call = async |available: &[&str]| {
            let region_of = |one: Arc<Client>| {
                let found = client.regions.iter().find(|state| Arc::ptr_eq(&state.client, &one));
                found.map_or("", |state| &state.region)
            };
            let call = |one: Arc<Client>| {
                let result = match available.contains(&region_of(one)) {
                    true => Ok(()),
                    false => Err(CallError::from(tonic::Status::unavailable("no connection"))),
                };
                std::future::ready(result)
            };
            client.call(call).await.map(|((), region)| region.to_owned()).ok()
        };
        assert_eq!(call(&[]).await, None);
        RealEnv.sleep(Duration::from_millis(50)).await;
        assert_eq!(call(&["first"]).await.as_deref(), Some("first"));
        assert_eq!(call(&["second"]).await.as_deref(), Some("second"));
    }

    #[test]
    fn the_circuit_breaker_skips_a_failing_region_and_tests_it_again() {
        let mut breaker = CircuitBreaker::default();
        let at = Duration::from_millis;
        for _ in 0..2 {
            breaker.record_failure(at(0), &CONFIG);
            assert!(breaker.allows_call(at(0), &CONFIG));
        }
        breaker.record_failure(at(0), &CONFIG);
        assert!(!breaker.allows_call(at(999), &CONFIG));
        assert!(breaker.allows_call(at(1000), &CONFIG), "one call tests the Region");
        assert!(!breaker.allows_call(at(1000), &CONFIG), "other calls still skip it");
        breaker.record_failure(at(1000), &CONFIG);
        assert!(!breaker.allows_call(at(2999), &CONFIG));
        assert!(breaker.allows_call(at(3000), &CONFIG));
        for _ in 0..20 {
            breaker.record_failure(at(3000), &CONFIG);
        }
        assert!(breaker.allows_call(at(7000), &CONFIG), "`pause_max` limits the pause");
        breaker.record_success();
        assert!(breaker.allows_call(at(7000), &CONFIG));
    }

    #[test]
    fn the_retry_budget_limits_retries_to_a_fraction_of_all_calls() {
        let mut budget = RetryBudget(CONFIG.budget_burst);
        assert!(budget.spend() && budget.spend() && !budget.spend());
        let retries = (0..100)
            .filter(|_| {
                budget.earn(&CONFIG);
                budget.spend()
            })
            .count();
        assert_eq!(retries, 25);
    }

    #[test]
    fn only_unavailability_causes_failover() {
        let error = |code: Option<&str>| CallError {
            code: code.map(str::to_owned),
            message: String::new(),
            retryable: true,
            outcome_unknown: false,
            throttle: None,
        };
        assert!(should_fail_over(&error(None)));
        assert!(should_fail_over(&error(Some("DependencyTimeoutException"))));
        for code in ["AccessDeniedException", "NotFoundException", "InvalidCiphertextException"] {
            assert!(!should_fail_over(&error(Some(code))), "{code}");
        }
        let throttled = CallError {
            throttle: Some(v1::Throttle::default()),
            ..error(Some("ThrottlingException"))
        };
        assert!(!should_fail_over(&throttled));
    }

    #[test]
    fn a_multi_region_key_has_one_id_in_all_regions() {
        let id = "mrk-0123456789abcdef0123456789abcdef";
        assert_eq!(
            region_independent_key_id(&format!("arn:aws:kms:eu-west-1:111122223333:key/{id}")),
            id
        );
        assert_eq!(region_independent_key_id(id), id);
        let single = "arn:aws:kms:eu-west-1:111122223333:key/12345678-1234-4234-8234-123456789012";
        assert_eq!(region_independent_key_id(single), single);
        assert_eq!(region_independent_key_id("alias/x"), "alias/x");
    }
}
