//! The calls of all logs, in order and without duplicates.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use keyward_api::Operation;
use keyward_audit::SUMMARY_EVENT;
use keyward_quota::{Pool, Window};

use crate::event::{Event, Identity, KMS, text};
use crate::pages::Pages;

const CALLS_MAX: usize = 200_000_000;
const SOURCES_MAX: usize = 200_000;
const NAME_BYTES_MAX: usize = 2048;
/// Stands for the millisecond of a call until [`spread`] has given it one.
const UNKNOWN: u16 = u16::MAX;

/// The part of the logs that counts.
#[derive(Clone, Default)]
pub struct Selection {
    /// The first second, since 1970.
    pub since: Option<i64>,
    /// The second after the last one.
    pub until: Option<i64>,
    /// The only Region.
    pub region: Option<String>,
}

/// The kind of cache that could avoid a call.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Saving {
    Nothing,
    DataKeyCache,
    BucketKey,
}

/// The properties by which calls are grouped.
#[expect(missing_docs, reason = "named as in a quota")]
pub struct Source {
    pub region: String,
    pub account: String,
    pub principal: String,
    pub key_store: Option<String>,
    pub operation: Operation,
    pub pool: Pool,
    pub(crate) saving: Saving,
    pub(crate) is_pool_guessed: bool,
    /// Whether the pool is still a guess, because no other call of the principal shows the kind of
    /// key.
    pub(crate) is_pool_open: bool,
    pub(crate) was_throttled: bool,
    /// The limit that has throttled its calls, if the log names it.
    pub(crate) exceeded: Option<(u64, Window)>,
    /// Whether the calls come from a table without a column for errors, so that throttling would
    /// not show.
    pub(crate) hides_errors: bool,
    pub(crate) is_of_keyward: bool,
    has_arn: bool,
}

pub(crate) struct Call {
    pub second: u32,
    pub millisecond: u16,
    /// A hash that tells the calls of one second apart.
    id: [u8; 6],
    pub source: u32,
    /// A hash that is the same for calls that could share a cached key.
    pub cache_entry: u32,
}

impl Call {
    pub fn at(&self) -> Duration {
        Duration::new(self.second.into(), u32::from(self.millisecond) * 1_000_000)
    }
}

/// The calls of all logs.
#[derive(Default)]
pub struct Log {
    /// Calls name these by their index.
    pub sources: Vec<Source>,
    /// How much was left out, by reason.
    pub skipped: BTreeMap<&'static str, u64>,
    /// Each file that was not read to its end, with the cause.
    pub unreadable: Vec<String>,
    pub(crate) calls: Vec<Call>,
    /// Whether calls were left out that would have counted.
    pub(crate) lacks_calls: bool,
    /// Whether a table was read that does not say who has called.
    pub(crate) lacks_arns: bool,
    /// Whether the table that is being read has no column for errors.
    pub(crate) hides_errors: bool,
    /// The names in the first row of Athena's result.
    pub(crate) athena_columns: Vec<String>,
    pub(crate) has_whole_seconds: bool,
    pub(crate) pages: Pages,
    selection: Selection,
    source_by_hash: BTreeMap<u64, u32>,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Log {
    pub(crate) fn new(selection: Selection) -> Self {
        Self { selection, ..Self::default() }
    }

    /// Returns the first second since 1970, and the one after the last.
    #[must_use]
    pub fn seconds(&self) -> std::ops::Range<u64> {
        let ends = self.calls.first().zip(self.calls.last());
        ends.map_or(0..0, |(first, last)| first.second.into()..u64::from(last.second) + 1)
    }

    pub(crate) fn skip(&mut self, reason: &'static str, count: u64) {
        if count > 0 {
            *self.skipped.entry(reason).or_default() += count;
        }
    }

    /// Adds an event, or counts why it does not matter.
    pub(crate) fn add(&mut self, event: &Event<'_>) -> Result<(), &'static str> {
        let name = text(&event.event_name);
        let reason = match text(&event.event_source) {
            None if event.bookkeeping.is_some() => "digests, Insights and headers",
            None => return Err("this is no CloudTrail event: it has no eventSource"),
            Some(source) if source != KMS && name != Some(SUMMARY_EVENT) => {
                "events of other services"
            }
            Some(_) => {
                let name = name.ok_or("the event has no name")?;
                if let Some(region) = event.region_of_dry_run() {
                    self.add_of_kms(event, Operation::CreateKey.name(), Some(region))?;
                }
                match self.add_of_kms(event, name, text(&event.aws_region))? {
                    Some(reason) => reason,
                    None => return Ok(()),
                }
            }
        };
        self.skip(reason, 1);
        Ok(())
    }

    /// Returns the reason if the event is left out.
    fn add_of_kms(
        &mut self,
        event: &Event<'_>,
        name: &str,
        region: Option<&str>,
    ) -> Result<Option<&'static str>, &'static str> {
        let (second, millisecond) =
            event.time().ok_or("the event has no time such as 2026-11-02T12:00:00Z")?;
        let region = region.ok_or("the event has no Region")?;
        let Selection { since, until, region: only } = &self.selection;
        if !(since.unwrap_or(0)..until.unwrap_or(i64::MAX)).contains(&second.into())
            || only.as_ref().is_some_and(|it| it != region)
        {
            return Ok(Some("events of other times or Regions"));
        }
        if name == SUMMARY_EVENT {
            let count = event.service_event_details.as_ref().and_then(|it| it.count);
            self.skip("rejected calls that Keyward has only counted", count.unwrap_or(1).into());
            self.lacks_calls = true;
            return Ok(None);
        }
        if text(&event.event_type) == Some("AwsServiceEvent") {
            return Ok(Some("the key service's own actions"));
        }
        let Some(operation) = Operation::named(name) else {
            return Ok(Some("events of KMS that are no known operation"));
        };
        let nobody = Identity::default();
        let identity = event.user_identity.as_ref().unwrap_or(&nobody);
        let source = self.source(event, identity, region, operation)?;
        // Both events of a call across accounts have its request id.
        let [id @ .., _, _] = match text(&event.request_id).or(text(&event.event_id)) {
            Some(id) => hash((id, text(&event.event_name), region)),
            None => hash(self.calls.len()),
        }
        .to_le_bytes();
        let cache_entry = match self.sources[source as usize].saving {
            Saving::Nothing => 0,
            Saving::DataKeyCache => hash((&identity.arn, &event.resources, event.cached_context())),
            Saving::BucketKey => hash((&identity.arn, &event.resources, event.bucket())),
        } as u32;
        if self.calls.len() == CALLS_MAX {
            return Err(
                "the logs have over 200 million calls: choose a period with --since and --until",
            );
        }
        self.calls.push(Call {
            second,
            millisecond: millisecond.unwrap_or(UNKNOWN),
            id,
            source,
            cache_entry,
        });
        Ok(None)
    }

    fn source(
        &mut self,
        event: &Event<'_>,
        identity: &Identity<'_>,
        region: &str,
        operation: Operation,
    ) -> Result<u32, &'static str> {
        let account =
            text(&identity.account_id).or(text(&event.recipient_account_id)).unwrap_or("unknown");
        let principal = identity.principal().unwrap_or("unknown");
        let key_store =
            event.additional_event_data.as_ref().and_then(|it| text(&it.custom_key_store_id));
        let found = event.pool(operation);
        let (Ok(pool) | Err(pool)) = found;
        let is_data_key = matches!(operation, Operation::GenerateDataKey | Operation::Decrypt)
            && pool == Pool::SymmetricCrypto
            && event.request_parameters.is_some()
            && text(&event.error_code).is_none();
        let saving = match (is_data_key, event.bucket(), text(&identity.invoked_by)) {
            (true, Some(_), _) => Saving::BucketKey,
            (true, None, None) => Saving::DataKeyCache,
            _ => Saving::Nothing,
        };
        let was_throttled = text(&event.error_code) == Some("ThrottlingException");
        let names = [region, account, principal, key_store.unwrap_or_default()];
        let exceeded = event.exceeded_limit().filter(|_| was_throttled);
        let limit = exceeded.map(|(limit, window)| (limit, window.seconds()));
        let errors = (was_throttled, limit, self.hides_errors);
        let key = hash((names, operation as usize, pool.index(), found.is_ok(), saving, errors));
        if let Some(known) = self.source_by_hash.get(&key) {
            return Ok(*known);
        }
        if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            return Err("the event has a name of over 2,048 bytes");
        }
        if self.sources.len() == SOURCES_MAX {
            return Err(
                "the logs have over 200,000 pairs of principal and operation: choose a period with --since and --until",
            );
        }
        let index = self.sources.len() as u32;
        self.source_by_hash.insert(key, index);
        self.sources.push(Source {
            region: region.into(),
            account: account.into(),
            principal: principal.into(),
            key_store: key_store.map(Into::into),
            operation,
            pool,
            saving,
            is_pool_guessed: found.is_err(),
            is_pool_open: found.is_err(),
            was_throttled,
            exceeded,
            hides_errors: self.hides_errors,
            is_of_keyward: event.is_of_keyward(),
            has_arn: text(&identity.arn).is_some(),
        });
        Ok(index)
    }

    /// A throttled call has no parameters in CloudTrail. The caller's other calls show its kind of key.
    fn improve_guesses(&mut self) {
        let mut known = BTreeMap::new();
        for it in self.sources.iter().filter(|it| !it.is_pool_guessed) {
            let pool = known.entry((it.principal.clone(), it.operation)).or_insert(it.pool);
            *pool = it.pool.max(*pool);
        }
        for it in self.sources.iter_mut().filter(|it| it.is_pool_guessed) {
            if let Some(pool) = known.get(&(it.principal.clone(), it.operation)) {
                (it.pool, it.is_pool_open) = (*pool, false);
            }
        }
    }

    /// Sorts the calls. Of duplicates, the one that says most stays.
    pub(crate) fn finish(&mut self) {
        self.improve_guesses();
        if self.pages.lacks_some() {
            self.skip("pages of a listing that are missing", 1);
            self.lacks_calls = true;
        }
        let (calls, sources) = (&mut self.calls, &self.sources);
        let vagueness = |call: &Call| {
            let source = &sources[call.source as usize];
            let errors = (!source.was_throttled, source.exceeded.is_none(), source.hides_errors);
            (errors, !source.has_arn, call.millisecond)
        };
        calls.sort_unstable_by(|a, b| {
            (a.second, a.id).cmp(&(b.second, b.id)).then_with(|| vagueness(a).cmp(&vagueness(b)))
        });
        let read = calls.len();
        calls.dedup_by_key(|call| (call.second, call.id));
        self.has_whole_seconds = calls.iter().any(|call| call.millisecond == UNKNOWN);
        let phase = |it: &Source| hash((&it.principal, it.operation.name())) as usize % 1000;
        let phases: Vec<_> = sources.iter().map(phase).collect();
        calls.chunk_by_mut(|a, b| a.second == b.second).for_each(|second| spread(second, &phases));
        self.skip("duplicates", (read - self.calls.len()) as u64);
    }
}

/// Spreads each source's calls without a millisecond evenly over their second. The phases keep the
/// sources from calling all at once.
fn spread(second: &mut [Call], phases: &[usize]) {
    second.sort_unstable_by_key(|call| (call.millisecond, call.source, call.id));
    let exact = second.partition_point(|call| call.millisecond != UNKNOWN);
    for calls in second[exact..].chunk_by_mut(|a, b| a.source == b.source) {
        let count = calls.len();
        for (at, call) in calls.iter_mut().enumerate() {
            call.millisecond = ((at * 1000 + phases[call.source as usize]) / count) as u16;
        }
    }
    second.sort_unstable_by_key(|call| (call.millisecond, call.id));
}
