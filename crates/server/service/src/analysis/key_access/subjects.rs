//! The rows that a list about access to a key can have, their order, and their pages.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyward_api::actions::parameters as p;
use keyward_model::{AccountId, EntityKind, KmsError};
use keyward_state::{BoundPolicy, Key};

use super::calls::{Calls, KeyCalls};
use crate::access::authorize::Requester;
use crate::analysis::policies::Analysis;
use crate::resolve;

/// The rows on a page, unless the request has `MaxItems`.
const PAGE_ROWS: u32 = 50;

/// A principal, a role session that a policy or a grant names, or an account that the caller may
/// not see.
#[derive(Default)]
pub(in crate::analysis) struct Subject<'a> {
    pub(in crate::analysis) arn: String,
    /// Those whose decisions count. Linked Regions can each have a principal with the ARN. Empty
    /// for a caller that is deleted or disabled.
    pub(in crate::analysis) requesters: Vec<Requester<'a>>,
    pub(in crate::analysis) calls: Calls,
    /// Set to `role` or `account` if `calls` covers that whole role or account, because the usage
    /// totals do not list the subject itself.
    pub(in crate::analysis) calls_of: Option<&'static str>,
    /// Whether the caller may learn of the subject only through its access.
    is_secret: bool,
}

impl Subject<'_> {
    /// The latest users of the key come first, then its other callers, then the rest.
    fn rank(&self) -> u32 {
        self.calls.last_use().map_or(u32::from(!self.calls.is_empty()), |hour| hour.0 + 2)
    }
}

impl Analysis {
    /// Returns the subjects in the order of their rows. There are no `policies` if the caller may see
    /// only calls.
    pub(in crate::analysis) fn subjects<'a>(
        &'a self,
        key: &Key,
        policies: &[&'a BoundPolicy],
        calls: Option<&KeyCalls>,
    ) -> Vec<Subject<'a>> {
        let calls = calls.and_then(|of_one_key| of_one_key.by_key.values().next());
        let named = (!policies.is_empty()).then(|| self.named(key, policies));
        let named = named.as_ref();
        let is_named = |arn: &str| named.is_some_and(|named| named.contains(arn));
        let mut subjects = BTreeMap::<&str, Subject<'a>>::new();
        let mut accounts = BTreeMap::<AccountId, Subject<'a>>::new();
        let requesters = named
            .into_iter()
            .flat_map(|named| self.everybody().into_iter().chain(self.sessions(named)));
        for one in requesters {
            let is_secret = self.is_hidden(&one);
            if !is_secret || is_named(one.identity.arn()) {
                let subject = subjects.entry(one.identity.arn()).or_default();
                subject.requesters.push(one);
                subject.is_secret = is_secret;
                continue;
            }
            // To the key's side, these differ only in the link through which they call.
            let known = &mut accounts.entry(one.account()).or_default().requesters;
            if known.iter().all(|other| other.identity.home != one.identity.home) {
                known.push(one);
            }
        }
        for (arn, calls) in calls.into_iter().flatten() {
            let subject = subjects.entry(arn.as_str()).or_default();
            (subject.calls, subject.is_secret) = (calls.clone(), false);
            // A caller of another account gets its account's access, whether it still exists or not.
            if arn.kind() != EntityKind::Service
                && !is_named(arn.as_str())
                && let Some(account) = accounts.get_mut(&arn.account())
            {
                subject.requesters.clone_from(&account.requesters);
                account.calls.add_all(calls);
            }
        }
        for (_, session) in subjects.iter_mut().filter(|(arn, _)| arn.starts_with("arn:aws:sts:")) {
            session.calls_of = Some("role");
            let role = session.requesters.first().map(|one| &one.identity.principal.arn);
            if let Some(calls) = calls.zip(role).and_then(|(all, role)| all.get(role)) {
                session.calls = calls.clone();
            }
        }
        let mut outsiders = BTreeMap::<String, Subject<'a>>::new();
        for (account, subject) in self.until_late(accounts) {
            let row = outsiders.entry(self.account_name(account, Some(key), policies)).or_default();
            row.requesters.extend(subject.requesters);
            row.calls.add_all(&subject.calls);
        }
        let accounts = outsiders.into_iter().map(|(arn, subject)| Subject {
            arn,
            calls_of: Some("account"),
            is_secret: true,
            ..subject
        });
        let others = subjects.into_iter().map(|(arn, one)| Subject { arn: arn.to_owned(), ..one });
        let mut all: Vec<_> = others.chain(accounts).collect();
        all.sort_by(|a, b| a.arn.cmp(&b.arn));
        all.sort_by_cached_key(|subject| Reverse(subject.rank()));
        all
    }

    /// Returns the requested page, its marker, and the share searched. `row` returns `None` for a
    /// subject that is not listed. A marker never names a subject that must stay secret.
    pub(in crate::analysis) fn page_of<'a, Row>(
        &self,
        marker_kind: char,
        subjects: &[Subject<'a>],
        mut row: impl FnMut(&Subject<'a>) -> Option<Row>,
    ) -> Result<(Vec<Row>, Option<String>, f64), KmsError> {
        let mut first = 0;
        if let Some(after) = resolve::marker::<String>(marker_kind, self.request.get(p::Marker))? {
            let parts =
                after.split_once(' ').and_then(|(rank, arn)| Some((rank.parse().ok()?, arn)));
            let (rank, arn): (u32, _) = parts.ok_or_else(resolve::invalid_marker)?;
            first = subjects
                .partition_point(|one| (Reverse(one.rank()), &*one.arn) <= (Reverse(rank), arn));
        }
        let limit = self.request.number(p::MaxItems).unwrap_or(PAGE_ROWS) as usize;
        let (mut rows, mut last, mut has_more) = (Vec::new(), None, false);
        for (index, subject) in self.until_late(subjects.iter().enumerate().skip(first)) {
            let is_over = last.is_some() && !self.has_time();
            let found = if is_over { None } else { row(subject) };
            if is_over || (found.is_some() && rows.len() == limit) {
                has_more = true;
                break;
            }
            if found.is_some() || !subject.is_secret {
                last = Some(index);
            }
            rows.extend(found);
        }
        let last = last.filter(|_| has_more);
        let count = |some: &[Subject<'_>]| some.iter().filter(|one| !one.is_secret).count() as f64;
        let marker = last.map(|index| {
            let subject = &subjects[index];
            resolve::marker_of(marker_kind, &format!("{} {}", subject.rank(), subject.arn))
        });
        let searched = last.map_or(1.0, |last| count(&subjects[..=last]) / (count(subjects) + 1.0));
        Ok((rows, marker, searched))
    }
}
