//! The definition of a quota.

use std::fmt;
use std::str::FromStr;

use keyward_model::schema::{LaterVariant, Requires};
use keyward_model::{AccountId, CustomKeyStoreId, PrincipalArn};
use serde::{Deserialize, Serialize};

use crate::pool::Pool;

/// The largest limit, in calls per window.
const LIMIT_MAX: u64 = 1_000_000_000_000;
/// The largest limit and burst per second. A node serves some 100,000 calls per second.
const PER_SECOND_MAX: u64 = 10_000_000;
/// The smallest limit and burst per second that are shared among nodes. Smaller ones cannot be
/// split into whole tokens.
const SHARED_LIMIT_MIN: u64 = 30;

/// Whose calls are counted together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// Each account without a quota of its own.
    EachAccount,
    /// One account with all its principals. The account of the caller counts, not that of the key's
    /// owner.
    Account(AccountId),
    /// Each principal without a quota of its own.
    EachPrincipal,
    /// One principal.
    Principal(PrincipalArn),
    /// Each custom key store without a quota of its own.
    #[serde(with = "LaterVariant::<9>")]
    EachKeyStore,
    /// One custom key store: the cryptographic calls that use it, of all accounts together.
    KeyStore(#[serde(with = "Requires::<9>")] CustomKeyStoreId),
}

impl Scope {
    /// Returns `account`, `principal` or `key-store`, or one of these after `each-`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::EachAccount => "each-account",
            Self::Account(_) => "account",
            Self::EachPrincipal => "each-principal",
            Self::Principal(_) => "principal",
            Self::EachKeyStore => "each-key-store",
            Self::KeyStore(_) => "key-store",
        }
    }

    /// Returns whether the scope names its holder.
    #[must_use]
    pub const fn is_specific(&self) -> bool {
        match self {
            Self::Account(_) | Self::Principal(_) | Self::KeyStore(_) => true,
            Self::EachAccount | Self::EachPrincipal | Self::EachKeyStore => false,
        }
    }

    /// Returns the id of the account or key store, or the principal's ARN.
    #[must_use]
    pub fn holder(&self) -> Option<String> {
        match self {
            Self::EachAccount | Self::EachPrincipal | Self::EachKeyStore => None,
            Self::KeyStore(id) => Some(id.to_string()),
            Self::Account(account) => Some(account.to_string()),
            Self::Principal(arn) => Some(arn.to_string()),
        }
    }

    /// Parses the output of [`Self::kind`] and [`Self::holder`].
    pub fn parse(kind: &str, holder: Option<&str>) -> Result<Self, String> {
        match (kind, holder) {
            ("each-account", None) => Ok(Self::EachAccount),
            ("each-principal", None) => Ok(Self::EachPrincipal),
            ("account", Some(id)) => {
                id.parse().map(Self::Account).map_err(|e| format!("the account is {e}"))
            }
            ("principal", Some(arn)) => {
                arn.parse().map(Self::Principal).map_err(|e| format!("the principal is {e}"))
            }
            ("each-key-store", None) => Ok(Self::EachKeyStore),
            ("key-store", Some(id)) => {
                id.parse().map(Self::KeyStore).map_err(|e| format!("the key store is {e}"))
            }
            ("each-account" | "each-principal" | "each-key-store", Some(_)) => {
                Err(format!("scope {kind} takes no holder: leave it out"))
            }
            ("account" | "principal" | "key-store", None) => Err(format!("name the {kind}")),
            _ => Err(format!(
                "unknown scope '{kind}': expected each-account, account, each-principal, principal, \
                 each-key-store or key-store"
            )),
        }
    }
}

/// Which calls are counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Covers {
    /// Every call.
    All,
    /// The calls that draw on a pool.
    Pool(Pool),
}

impl fmt::Display for Covers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Pool(pool) => pool.fmt(f),
        }
    }
}

impl FromStr for Covers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self::All),
            pool => pool.parse().map(Self::Pool).map_err(|error| format!("{error}; or all")),
        }
    }
}

/// The window of a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Window {
    /// A rate: a token bucket that refills continuously.
    Second,
    /// A calendar minute of Region time.
    Minute,
    /// A calendar day (UTC) of Region time.
    Day,
}

impl Window {
    /// All windows.
    pub const ALL: [Self; 3] = [Self::Second, Self::Minute, Self::Day];

    /// Returns the length in seconds.
    #[must_use]
    pub const fn seconds(self) -> u64 {
        match self {
            Self::Second => 1,
            Self::Minute => 60,
            Self::Day => 86_400,
        }
    }

    /// Returns `second`, `minute` or `day`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Second => "second",
            Self::Minute => "minute",
            Self::Day => "day",
        }
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Window {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "s" | "second" => Ok(Self::Second),
            "m" | "minute" => Ok(Self::Minute),
            "d" | "day" => Ok(Self::Day),
            _ => Err(format!("unknown window '{text}': expected s, m or d (second, minute, day)")),
        }
    }
}

/// The number of calls in one window.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limit {
    /// The window.
    pub window: Window,
    /// The number of calls.
    pub limit: u64,
    /// The number of calls at once after a pause. Zero unless the window is a second.
    pub burst: u64,
}

impl Limit {
    /// Returns a limit. The default burst of a limit per second is the limit itself.
    #[must_use]
    pub fn new(window: Window, limit: u64, burst: Option<u64>) -> Self {
        let default = if window == Window::Second { limit } else { 0 };
        Self { window, limit, burst: burst.unwrap_or(default) }
    }

    /// Whether the leader allocates tokens of this limit to nodes in advance. True if the limit is
    /// too small to be shared among nodes, or its window is longer than a second.
    #[must_use]
    pub fn is_prepaid(&self) -> bool {
        self.window != Window::Second
            || self.limit < SHARED_LIMIT_MIN
            || self.burst < SHARED_LIMIT_MIN
    }

    /// Returns the most calls that the limit admits in that many seconds.
    fn max_calls_in(&self, seconds: u64) -> u64 {
        (self.limit * (seconds / self.window.seconds())).saturating_add(self.burst)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls a {}", self.limit, self.window)
    }
}

/// The name of a quota. There is one quota per scope and pool.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct QuotaName {
    /// Whose calls are counted.
    pub scope: Scope,
    /// Which calls are counted.
    pub covers: Covers,
}

impl QuotaName {
    /// Returns whether only a Region that can have custom key stores can store such a quota.
    #[must_use]
    pub const fn needs_key_stores(&self) -> bool {
        matches!(self.scope, Scope::EachKeyStore | Scope::KeyStore(_))
            || matches!(self.covers, Covers::Pool(Pool::Operation(it)) if it.since() == 9)
    }

    /// Returns whether only a Region that can have objects can store such a quota.
    #[must_use]
    pub const fn needs_objects(&self) -> bool {
        matches!(self.covers, Covers::Pool(Pool::Operation(it)) if it.is_about_objects())
    }
}

impl fmt::Display for QuotaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.scope.kind())?;
        if let Some(holder) = self.scope.holder() {
            write!(f, " {holder}")?;
        }
        write!(f, ": {}", self.covers)
    }
}

/// A quota. All its limits apply at the same time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    /// The quota's name.
    pub name: QuotaName,
    /// The limits, sorted by window. At most one per window.
    pub limits: Vec<Limit>,
    /// The profile that the quota came from.
    pub profile: Option<String>,
    /// Increased with each change. Nodes scale down a share of an older revision.
    pub revision: u64,
}

/// Why a quota is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QuotaError {
    /// The quota has no limits.
    #[error("a quota needs at least one limit, such as 500 a second")]
    Empty,
    /// The quota of a key store names a pool.
    #[error(
        "the quota of a key store covers all its cryptographic calls, not only {0}: leave the pool out"
    )]
    PoolOfKeyStore(Pool),
    /// A limit or a burst is zero.
    #[error(
        "a limit of 0 a {0} would reject every call: disable the principal instead (`keyward principal disable`), \
         or name a limit of at least 1"
    )]
    Zero(Window),
    /// A limit is too large.
    #[error("a limit of {limit} a {window} is too large: at most {most}")]
    TooLarge {
        /// The requested limit.
        limit: u64,
        /// The limit's window.
        window: Window,
        /// The largest limit.
        most: u64,
    },
    /// Two limits have the same window.
    #[error("there are two limits a {0}: name one")]
    DuplicateWindow(Window),
    /// A limit of a long window has a burst.
    #[error(
        "a limit a {0} cannot have a burst: leave it out, or name a burst with a limit a second"
    )]
    UnexpectedBurst(Window),
    /// The burst is too small to be counted across nodes.
    #[error(
        "a burst of {burst} is too small for {limit}: calls arrive at several nodes, so it must be at least {least}"
    )]
    BurstTooSmall {
        /// The burst.
        burst: u64,
        /// The limit with that burst.
        limit: Limit,
        /// The smallest burst: the calls that the limit admits in 50 ms.
        least: u64,
    },
    /// A shorter window's limit makes the limit unreachable.
    #[error("{long} can never be reached: {short} (burst {burst}) admits at most {reach} a {window}", window = long.window)]
    Unreachable {
        /// The limit of the longer window.
        long: Limit,
        /// The limit of the shorter window.
        short: Limit,
        /// The burst of the shorter window's limit.
        burst: u64,
        /// The calls that the shorter window's limit admits in the longer window.
        reach: u64,
    },
    /// A shorter window has the larger limit.
    #[error(
        "{short} is more than {long}: raise the limit of the longer window, or leave out the shorter one"
    )]
    Conflict {
        /// The limit of the shorter window.
        short: Limit,
        /// The limit of the longer window.
        long: Limit,
    },
}

impl Quota {
    /// Returns a quota with these limits, sorted by window, if they are consistent.
    pub fn new(name: QuotaName, limits: Vec<Limit>) -> Result<Self, QuotaError> {
        let mut limits = limits;
        limits.sort_by_key(|limit| limit.window);
        if limits.is_empty() {
            return Err(QuotaError::Empty);
        }
        if let (Scope::EachKeyStore | Scope::KeyStore(_), Covers::Pool(pool)) =
            (&name.scope, name.covers)
        {
            return Err(QuotaError::PoolOfKeyStore(pool));
        }
        for limit in &limits {
            let window = limit.window;
            let most = if window == Window::Second { PER_SECOND_MAX } else { LIMIT_MAX };
            if limit.limit == 0 || (window == Window::Second && limit.burst == 0) {
                return Err(QuotaError::Zero(window));
            }
            for number in [limit.limit, limit.burst] {
                if number > most {
                    return Err(QuotaError::TooLarge { limit: number, window, most });
                }
            }
            let least = limit.limit.div_ceil(20);
            if window == Window::Second && limit.burst < least {
                return Err(QuotaError::BurstTooSmall { burst: limit.burst, limit: *limit, least });
            }
            if window != Window::Second && limit.burst != 0 {
                return Err(QuotaError::UnexpectedBurst(window));
            }
        }
        for pair in limits.windows(2) {
            let [short, long] = [pair[0], pair[1]];
            if short.window == long.window {
                return Err(QuotaError::DuplicateWindow(short.window));
            }
            if short.limit > long.limit {
                return Err(QuotaError::Conflict { short, long });
            }
            let reach = short.max_calls_in(long.window.seconds());
            if long.limit > reach {
                let burst = short.burst;
                return Err(QuotaError::Unreachable { long, short, burst, reach });
            }
        }
        Ok(Self { name, limits, profile: None, revision: 0 })
    }

    /// Checks that the limits are consistent. A quota that was decoded may not have come from
    /// [`Self::new`].
    ///
    /// # Errors
    /// The reason why the quota is invalid.
    pub fn check(&self) -> Result<(), QuotaError> {
        Self::new(self.name.clone(), self.limits.clone()).map(drop)
    }
}

/// The holder of a bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Holder {
    /// An account.
    Account(AccountId),
    /// A principal.
    Principal(PrincipalArn),
    /// A custom key store.
    KeyStore(#[serde(with = "Requires::<9>")] CustomKeyStoreId),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(account) => write!(f, "account {account}"),
            Self::Principal(arn) => write!(f, "principal {arn}"),
            Self::KeyStore(id) => write!(f, "key store {id}"),
        }
    }
}

/// Identifies a bucket: one limit of one quota, for one holder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BucketId {
    /// The holder.
    pub holder: Holder,
    /// Which calls.
    pub covers: Covers,
    /// The window of the limit.
    pub window: Window,
}

impl BucketId {
    /// Returns the names of the quotas that may define the bucket, the most specific one first.
    #[must_use]
    pub fn names(&self) -> [QuotaName; 2] {
        let [specific, general] = match &self.holder {
            Holder::Account(account) => [Scope::Account(*account), Scope::EachAccount],
            Holder::Principal(arn) => [Scope::Principal(arn.clone()), Scope::EachPrincipal],
            Holder::KeyStore(id) => [Scope::KeyStore(*id), Scope::EachKeyStore],
        };
        let covers = self.covers;
        [QuotaName { scope: specific, covers }, QuotaName { scope: general, covers }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name() -> QuotaName {
        QuotaName { scope: Scope::EachPrincipal, covers: Covers::All }
    }

    fn limit(window: Window, limit: u64, burst: u64) -> Limit {
        Limit { window, limit, burst }
    }

    #[test]
    fn consistent_limits_are_sorted_by_window() {
        let limits = vec![
            limit(Window::Day, 1_000_000, 0),
            limit(Window::Second, 100, 200),
            limit(Window::Minute, 5000, 0),
        ];
        let quota = Quota::new(name(), limits).expect("valid");
        let windows: Vec<Window> = quota.limits.iter().map(|limit| limit.window).collect();
        assert_eq!(windows, Window::ALL);
    }

    #[test]
    fn invalid_quotas_are_rejected_with_the_reason() {
        use Window::{Day, Minute, Second};
        let error = |limits: &[Limit]| Quota::new(name(), limits.to_vec()).unwrap_err();
        assert_eq!(error(&[]), QuotaError::Empty);
        assert_eq!(error(&[limit(Second, 0, 1)]), QuotaError::Zero(Second));
        assert_eq!(error(&[limit(Second, 5, 0)]), QuotaError::Zero(Second));
        assert_eq!(error(&[limit(Day, 0, 0)]), QuotaError::Zero(Day));
        assert!(matches!(error(&[limit(Second, u64::MAX, 1)]), QuotaError::TooLarge { .. }));
        assert!(matches!(error(&[limit(Second, 5, u64::MAX)]), QuotaError::TooLarge { .. }));
        assert!(matches!(error(&[limit(Day, LIMIT_MAX + 1, 0)]), QuotaError::TooLarge { .. }));
        assert_eq!(error(&[limit(Minute, 5, 1)]), QuotaError::UnexpectedBurst(Minute));
        let burst_too_small = error(&[limit(Second, 100, 4)]);
        assert!(burst_too_small.to_string().contains("at least 5"), "{burst_too_small}");
        assert_eq!(error(&[limit(Day, 5, 0), limit(Day, 6, 0)]), QuotaError::DuplicateWindow(Day));
        let conflict = error(&[limit(Second, 100, 100), limit(Minute, 50, 0)]);
        assert!(matches!(conflict, QuotaError::Conflict { .. }));
        let unreachable = error(&[limit(Second, 100, 100), limit(Minute, 6101, 0)]);
        assert!(unreachable.to_string().contains("6100 a minute"), "{unreachable}");
        assert!(Quota::new(name(), vec![limit(Second, 100, 100), limit(Minute, 6100, 0)]).is_ok());
    }

    #[test]
    fn scopes_parse_and_unknown_ones_are_rejected() {
        let principal = "arn:aws:iam::111122223333:user/a";
        for (kind, holder) in [
            ("each-account", None),
            ("each-principal", None),
            ("account", Some("111122223333")),
            ("principal", Some(principal)),
        ] {
            let scope = Scope::parse(kind, holder).expect("valid");
            assert_eq!((scope.kind(), scope.holder().as_deref()), (kind, holder));
        }
        assert!(Scope::parse("each-account", Some("x")).unwrap_err().contains("no holder"));
        assert!(Scope::parse("account", None).unwrap_err().contains("name the account"));
        assert!(Scope::parse("account", Some("12")).unwrap_err().contains("12 decimal digits"));
        assert!(Scope::parse("planet", None).unwrap_err().contains("each-principal"));
        assert!("everything".parse::<Covers>().unwrap_err().contains("or all"));
    }

    #[test]
    fn small_limits_and_long_windows_are_prepaid() {
        assert!(limit(Window::Second, 29, 100).is_prepaid());
        assert!(limit(Window::Second, 100, 29).is_prepaid());
        assert!(!limit(Window::Second, 30, 30).is_prepaid());
        assert!(limit(Window::Minute, 1_000_000, 0).is_prepaid());
    }

    #[test]
    fn fuzz_quota_names() {
        let samples = [
            "each-account all",
            "account symmetric-crypto 111122223333",
            "principal CreateKey arn:aws:iam::111122223333:user/a",
            "key-store data-key-pair-RSA_2048 cks-1234567890abcdef0",
        ];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let mut words = text.splitn(3, ' ');
            let (kind, pool) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
            let holder = words.next();
            let (Ok(scope), Ok(covers)) = (Scope::parse(kind, holder), pool.parse::<Covers>())
            else {
                return false;
            };
            assert_eq!((scope.kind(), scope.holder().as_deref()), (kind, holder));
            assert_eq!(covers.to_string(), pool);
            true
        });
    }
}
