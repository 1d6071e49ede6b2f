//! The budgets of accounts for the records of calls that need no permission, such as denied ones.
//! Calls beyond a budget are only counted, in a summary for their account.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_audit::{Audience, Record, SUMMARY_EVENT, UserIdentity, Value, json};
use keyward_model::{AccountId, ErrorCode, PrincipalArn, Region, Timestamp};
use parking_lot::Mutex;

/// The time in which an empty budget fills up.
pub const REFILL_TIME: Duration = Duration::from_secs(1000);
/// The time from the first call of a summary until it is written.
const SUMMARY_TIME: Duration = Duration::from_secs(1);
/// The most combinations of caller, event and error that a summary lists.
const GROUPS_MAX: usize = 32;
/// The number of maps, each with its own lock.
const SHARDS: usize = 16;
/// The most accounts in a map. Further ones share the budget of unidentified callers.
const ACCOUNTS_PER_SHARD_MAX: usize = 1024;

/// A call, as a summary describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedCall<'a> {
    /// `None` if the caller could not be identified.
    principal: Option<&'a PrincipalArn>,
    payer: Payer,
    has_token: bool,
    name: &'a str,
    /// `None` if the call succeeded.
    error: Option<CountedError>,
}

/// An error, and its name in records.
type CountedError = (ErrorCode, &'static str);

impl<'a> CountedCall<'a> {
    pub(crate) fn of(record: &Record<'a>) -> Self {
        let actor = match record.identity {
            UserIdentity::Principal(actor) => Some(actor),
            UserIdentity::Unknown | UserIdentity::Service => None,
        };
        Self {
            principal: actor.map(|actor| &actor.principal),
            payer: actor.map(|actor| actor.payer),
            has_token: actor.is_some_and(|actor| actor.has_token),
            name: record.name,
            error: record.failure.map(|failure| failure.code).zip(record.error_name()),
        }
    }

    /// Returns the index of the budget that pays. Busy applications are throttled a lot. That has
    /// its own budget, so that it does not hide denials. So do web identities and their sessions: whoever
    /// gets a token from a public issuer can be denied in the account's name.
    fn budget(&self) -> usize {
        match self.has_token {
            true => 2,
            false => usize::from(self.error.is_some_and(|(code, _)| code.is_retryable())),
        }
    }
}

/// An account. `None` stands for all unidentified callers.
type Payer = Option<AccountId>;

#[derive(Default)]
struct Spending {
    /// The boot times at which the budgets are full again.
    full_at: [Duration; 3],
    summary: Option<Summary>,
}

struct Summary {
    /// The boot time at which it is written.
    due: Duration,
    first_call: Timestamp,
    count: i64,
    groups: Vec<Group>,
}

struct Group {
    principal: Option<PrincipalArn>,
    name: String,
    error: Option<CountedError>,
    count: i64,
}

pub(crate) struct Budgets {
    bytes: u64,
    shards: [Mutex<BTreeMap<Payer, Spending>>; SHARDS],
    /// The calls in all summaries so far.
    pub(crate) summarized: AtomicU64,
}

impl Budgets {
    pub(crate) fn new(bytes: u64) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { bytes: bytes.max(1), shards, summarized: AtomicU64::new(0) }
    }

    fn with_spending<T>(
        &self,
        call: &CountedCall<'_>,
        now: Duration,
        work: impl FnOnce(&mut Spending) -> T,
    ) -> T {
        let mut payer = call.payer;
        let hash = crc32fast::hash(&payer.map_or(0, AccountId::number).to_le_bytes());
        let mut shard = self.shards[hash as usize % SHARDS].lock();
        if shard.len() >= ACCOUNTS_PER_SHARD_MAX && !shard.contains_key(&payer) {
            shard.retain(|_, one| one.summary.is_some() || one.full_at.iter().any(|at| *at > now));
            payer = payer.filter(|_| shard.len() < ACCOUNTS_PER_SHARD_MAX);
        }
        work(shard.entry(payer).or_default())
    }

    /// Returns whether the call's account has any budget left.
    pub(crate) fn allows(&self, call: &CountedCall<'_>, now: Duration) -> bool {
        self.with_spending(call, now, |one| one.full_at[call.budget()] < now + REFILL_TIME)
    }

    /// Charges the call's account for a record. That can take more than is left.
    pub(crate) fn charge(&self, call: &CountedCall<'_>, bytes: usize, now: Duration) {
        let cost = REFILL_TIME.mul_f64(bytes as f64 / self.bytes as f64);
        self.with_spending(call, now, |one| {
            let full_at = &mut one.full_at[call.budget()];
            *full_at = now.max(*full_at) + cost;
        });
    }

    /// Adds a call to its account's summary. Returns true if this begins a summary.
    pub(crate) fn count(&self, call: &CountedCall<'_>, now: Duration, time: Timestamp) -> bool {
        let CountedCall { principal, name, error, .. } = *call;
        self.summarized.fetch_add(1, Ordering::Relaxed);
        self.with_spending(call, now, |one| {
            let summary = one.summary.get_or_insert_with(|| Summary {
                due: now + SUMMARY_TIME,
                first_call: time,
                count: 0,
                groups: Vec::new(),
            });
            let groups = &mut summary.groups;
            let known = groups.iter().position(|group| {
                (group.principal.as_ref(), &*group.name, group.error) == (principal, name, error)
            });
            match known {
                Some(index) => groups[index].count += 1,
                None if groups.len() < GROUPS_MAX => {
                    let (principal, name) = (principal.cloned(), name.to_owned());
                    groups.push(Group { principal, name, error, count: 1 });
                }
                None => {}
            }
            summary.count += 1;
            summary.count == 1
        })
    }

    /// Passes the summaries that are due at `now` to `append`. If that returns false, a summary goes
    /// on counting. Returns whether any summary is left.
    pub(crate) fn write_summaries(
        &self,
        now: Duration,
        (time, region): (Timestamp, &Region),
        mut append: impl FnMut(&Record<'_>) -> bool,
    ) -> bool {
        let mut any_left = false;
        for shard in &self.shards {
            for (payer, one) in &mut *shard.lock() {
                one.summary.take_if(|summary| {
                    summary.due <= now && summary.write(*payer, time, region, &mut append)
                });
                any_left |= one.summary.is_some();
            }
        }
        any_left
    }
}

impl Summary {
    fn write(
        &self,
        payer: Payer,
        time: Timestamp,
        region: &Region,
        append: impl FnOnce(&Record<'_>) -> bool,
    ) -> bool {
        let groups = self.groups.iter().map(|group| {
            [
                ("principalArn", group.principal.as_ref().map(PrincipalArn::as_str).into()),
                ("eventName", Value::Str(&group.name)),
                ("errorCode", group.error.map(|(_, name)| name).into()),
                ("count", Value::Int(group.count)),
            ]
        });
        let groups: Vec<_> = groups.collect();
        let calls: Vec<_> = groups.iter().map(|group| Value::Object(group)).collect();
        let account = payer.map(|account| account.to_string());
        let first_call = json::iso_8601_text(self.first_call);
        let details = [
            ("accountId", account.as_deref().into()),
            ("firstCallTime", Value::Str(&first_call)),
            ("count", Value::Int(self.count)),
            ("calls", Value::List(&calls)),
        ];
        let audience = &payer.map(Audience::of).unwrap_or_default();
        append(&Record { audience, ..Record::service_event(SUMMARY_EVENT, time, region, &details) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(5);

    fn user(account: usize) -> PrincipalArn {
        format!("arn:aws:iam::{account:012}:user/a").parse().unwrap()
    }

    fn call(principal: &PrincipalArn, error: ErrorCode) -> CountedCall<'_> {
        let payer = Some(principal.account());
        let error = Some((error, keyward_audit::error_code(error)));
        CountedCall { principal: Some(principal), payer, has_token: false, name: "Decrypt", error }
    }

    /// Returns how many records of 1,000 bytes the budget allows.
    fn spend(budgets: &Budgets, call: &CountedCall<'_>, now: Duration) -> usize {
        let allowed = (0..10_000).take_while(|_| budgets.allows(call, now));
        allowed.map(|_| budgets.charge(call, 1000, now)).count()
    }

    #[test]
    fn each_account_has_budgets_that_refill() {
        let (budgets, users) = (Budgets::new(500_000), [user(1), user(2)]);
        let denied = users.each_ref().map(|user| call(user, ErrorCode::AccessDeniedException));
        let throttled = call(&users[0], ErrorCode::ThrottlingException);
        let web_identity = CountedCall { has_token: true, ..denied[0] };
        for call in [&web_identity, &throttled, &denied[0], &denied[1]] {
            assert_eq!(spend(&budgets, call, START), 500);
        }
        assert_eq!(spend(&budgets, &denied[0], START + Duration::from_secs(10)), 5);
        assert_eq!(spend(&budgets, &denied[0], START + 9 * REFILL_TIME), 500);
    }

    #[test]
    fn the_session_of_a_web_identity_does_not_spend_the_budget_of_other_sessions() {
        let (budgets, user, region) =
            (Budgets::new(500_000), user(1), "eu-west-1".parse().unwrap());
        let token =
            keyward_audit::TokenSubject { provider: "p", issuer: "i", subject: "s", audience: "a" };
        for token in [Some(token), None] {
            let actor = keyward_audit::Actor::of_session(
                &user,
                "ASIA",
                None,
                &user,
                None,
                ("id", Timestamp(0)),
                token,
            );
            let identity = UserIdentity::Principal(&actor);
            let record =
                Record { identity, ..Record::service_event("Decrypt", Timestamp(0), &region, &[]) };
            assert_eq!(spend(&budgets, &CountedCall::of(&record), START), 500);
        }
    }

    #[test]
    fn the_number_of_accounts_in_memory_is_limited() {
        let budgets = Budgets::new(500_000);
        let charge = |account, now| {
            budgets.charge(&call(&user(account), ErrorCode::AccessDeniedException), 1000, now);
            budgets.shards.iter().map(|shard| shard.lock().len()).sum::<usize>()
        };
        let most = (1..20_000).map(|account| charge(account, START)).max().unwrap();
        assert_eq!(most, SHARDS * (ACCOUNTS_PER_SHARD_MAX + 1));
        assert!(charge(20_000, START + 9 * REFILL_TIME) <= most - ACCOUNTS_PER_SHARD_MAX);
    }

    #[test]
    fn a_summary_counts_every_call_until_it_is_written() {
        let (budgets, user, region) = (Budgets::new(1), user(1), "eu-west-1".parse().unwrap());
        let denied = call(&user, ErrorCode::AccessDeniedException);
        let mut written = Vec::new();
        let mut write = |now, works| {
            budgets.write_summaries(now, (Timestamp(0), &region), |record| {
                let mut line = Vec::new();
                record.write(&mut line);
                written.extend(String::from_utf8(line).ok().filter(|_| works));
                works
            })
        };
        assert!(budgets.count(&denied, START, Timestamp(0)));
        assert!(write(START + SUMMARY_TIME / 2, true), "it is not due");
        assert!(write(START + SUMMARY_TIME, false), "the trail fails");
        for name in (0..100).map(|n| format!("Event{n}")).chain(["Decrypt".to_owned()]) {
            assert!(!budgets.count(&CountedCall { name: &name, ..denied }, START, Timestamp(0)));
        }
        assert!(!write(START + SUMMARY_TIME, true) && !write(Duration::MAX, true));
        let [line] = &written[..] else { panic!("{written:?}") };
        assert!(line.contains(r#""count":102,"calls":["#), "{line}");
        assert!(line.contains(r#""Decrypt","errorCode":"AccessDenied","count":2}"#), "{line}");
        assert_eq!(line.matches("principalArn").count(), GROUPS_MAX);
    }
}
