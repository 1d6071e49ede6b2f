//! Quotas: definitions, and the use of quotas per minute or per day.

use std::sync::Arc;

use keyward_model::limits::QUOTAS_MAX;
use keyward_model::{ErrorCode, KmsError};
use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};

use crate::outcome::{DONE, Outcome, Reply};
use crate::quotas::QuotasPart;
use crate::tables::{encoded, meta_row, table};
use crate::tx::Tx;

meta_row! {
    QuotasRow: "quotas" in quotas::QuotasPart, since OLDEST, backup AtOnce;
    fn put_quotas_revision(u64) = |part, row| part.revision = row
}

table! {
    /// Quotas.
    QuotasTable: Quotas = 10, "quotas" in quotas::QuotasPart, since OLDEST,
    backup AtOnce, restore Keeps, link Ignores, budget Ignores;
    row Quota, key QuotaName as encoded;
    key_of |quota| quota.name.clone();
    index |part, quota| part.by_name.insert_mut(quota.name.clone(), Arc::new(quota));
    fn put_quota;
}

table! {
    /// The use of quotas per minute or per day.
    QuotaUseTable: QuotaUse = 11, "quota_use" in quotas::QuotasPart, since OLDEST,
    backup WithOthers, restore Keeps, link Ignores, budget Ignores;
    row (BucketId, WindowUse), key BucketId as encoded;
    key_of |(bucket, _)| bucket.clone();
    index |part, (bucket, used)| part.quota_use.insert_mut(bucket, used);
    fn put_quota_use;
}

impl Tx<'_, QuotasPart> {
    pub(crate) fn put_quotas(&mut self, quotas: &[Quota], profile: bool) -> Outcome {
        for quota in quotas {
            // The node that proposed this has checked the quotas too, but on an earlier state.
            self.state.check_quota(quota)?;
        }
        let added = quotas.iter().filter(|quota| self.state.quota(&quota.name).is_none()).count();
        if self.state.by_name.size() + added > QUOTAS_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("there would be more than {QUOTAS_MAX} quotas, the most allowed"),
            ));
        }
        let revision = self.state.revision + 1;
        self.put_quotas_revision(revision);
        if profile {
            let old: Vec<QuotaName> = self
                .state
                .quotas()
                .filter(|quota| quota.profile.is_some())
                .map(|quota| quota.name.clone())
                .collect();
            old.iter().for_each(|name| self.remove_quota(name));
        }
        for quota in quotas {
            self.put_quota(Quota { revision, ..quota.clone() });
        }
        DONE
    }

    pub(crate) fn delete_quota(&mut self, name: &QuotaName) -> Outcome {
        self.state.existing_quota(name)?;
        self.put_quotas_revision(self.state.revision + 1);
        self.remove_quota(name);
        DONE
    }

    /// Records the use of quotas, and removes windows that are over.
    pub(crate) fn record_quota_use(&mut self, used: &[(BucketId, WindowUse)]) -> Outcome {
        for (bucket, used) in used {
            let known = self.state.quota_use(bucket).unwrap_or_default();
            if used.window >= known.window || self.state.clock.returned.is_some() {
                self.put_quota_use((bucket.clone(), *used));
            }
        }
        let now = u64::try_from(self.date().0).unwrap_or(0);
        let is_over = |bucket: &BucketId, used: &WindowUse| {
            (used.window + 1).saturating_mul(bucket.window.seconds() * 1000) <= now
        };
        let old: Vec<BucketId> = self
            .state
            .quota_use
            .iter()
            .filter(|(bucket, used)| is_over(bucket, used))
            .map(|(bucket, _)| bucket.clone())
            .collect();
        old.iter().for_each(|bucket| self.remove_quota_use(bucket));
        Ok(Reply::Done)
    }

    fn remove_quota(&mut self, name: &QuotaName) {
        self.batch.delete::<QuotasTable>(name);
        self.state.by_name.remove_mut(name);
    }

    fn remove_quota_use(&mut self, bucket: &BucketId) {
        self.batch.delete::<QuotaUseTable>(bucket);
        self.state.quota_use.remove_mut(bucket);
    }
}

#[cfg(test)]
mod tests {
    use keyward_api::Operation;
    use keyward_model::{RegionVersion, Timestamp};
    use keyward_quota::{Covers, Holder, Limit, Pool, Profile, Scope, Window};

    use super::*;
    use crate::apply::apply;
    use crate::cluster::rows::{Purpose, RegionFacts, Timers};
    use crate::codec;
    use crate::command::Command;
    use crate::command::envelope::Envelope;
    use crate::mem_store::MemStore;
    use crate::state::State;
    use crate::store::{Batch, Store};
    use crate::tables::Table;

    fn initialized() -> State {
        let facts = RegionFacts {
            has_retired: false,
            region: "eu-west-1".parse().expect("a Region"),
            region_id: [1; 16],
            initialized: Timestamp(0),
            timers: Timers::DEFAULT,
            purpose: Purpose::Dev,
            ca_certificate: Vec::new(),
            ca_private_key: keyward_sealed::SealedToken::from_bytes(Vec::new()),
            active_domain_key: keyward_model::DomainKeyId::new([1; 16]),
            version: RegionVersion::NEWEST,
        };
        let mut state = State::default();
        state.cluster_for_tests().region = Some(Arc::new(facts));
        state
    }

    /// Applies a command, and checks that a store with the same rows loads the same quotas.
    fn run(state: &mut State, number: u8, time: i64, command: Command) -> Outcome {
        let envelope = Envelope::new([number; 16], Timestamp(time), command);
        let before = state.clone();
        let mut batch = Batch::default();
        let outcome = apply(state, &mut batch, &envelope);
        let store = MemStore::default();
        let mut rows = Batch::default();
        for quota in before.quotas() {
            rows.put(Table::Quotas, codec::row_key(&quota.name), codec::encode(quota));
        }
        for (bucket, used) in &before.quota_use {
            rows.put(Table::QuotaUse, codec::row_key(bucket), codec::encode(&(bucket, used)));
        }
        rows.put(Table::Meta, *b"quotas", codec::encode(&before.revision));
        rows.changes.extend(batch.changes);
        store.write(rows, false).expect("written");
        let read = State::load(&store).expect("read");
        assert_eq!(read.by_name, state.by_name);
        assert_eq!(read.quota_use, state.quota_use);
        assert_eq!(read.revision, state.revision);
        outcome
    }

    fn quota(scope: Scope, limit: u64) -> Quota {
        let name = QuotaName { scope, covers: Covers::All };
        Quota::new(name, vec![Limit { window: Window::Second, limit, burst: limit }]).expect("fine")
    }

    fn put(quotas: Vec<Quota>, profile: bool) -> Command {
        Command::PutQuotas { quotas, profile }
    }

    #[test]
    fn a_specific_quota_takes_precedence_over_the_general_one() {
        let mut state = initialized();
        let account = "111122223333".parse().expect("an account");
        let bucket = |account| BucketId {
            holder: Holder::Account(account),
            covers: Covers::All,
            window: Window::Second,
        };
        let quotas = vec![quota(Scope::EachAccount, 100), quota(Scope::Account(account), 500)];
        assert!(run(&mut state, 1, 1, put(quotas, false)).is_ok());
        let limit =
            |state: &State, account| state.quota_of(&bucket(account)).map(|q| q.limits[0].limit);
        let other = "444455556666".parse().expect("an account");
        assert_eq!((limit(&state, account), limit(&state, other)), (Some(500), Some(100)));
        let before = state.revision;
        let name = QuotaName { scope: Scope::Account(account), covers: Covers::All };
        assert!(run(&mut state, 2, 2, Command::DeleteQuota { name: name.clone() }).is_ok());
        assert_eq!(limit(&state, account), Some(100));
        assert!(state.revision > before);
        let error = run(&mut state, 3, 3, Command::DeleteQuota { name }).unwrap_err();
        assert_eq!(error.code, ErrorCode::NotFoundException);
    }

    #[test]
    fn invalid_quotas_and_unknown_principals_are_rejected() {
        let mut state = initialized();
        let arn = "arn:aws:iam::111122223333:user/nobody".parse().expect("an ARN");
        let rejected = run(&mut state, 1, 1, put(vec![quota(Scope::Principal(arn), 5)], false));
        assert_eq!(rejected.unwrap_err().code, ErrorCode::NotFoundException);
        let mut invalid = quota(Scope::EachAccount, 5);
        invalid.limits[0].limit = 0;
        let rejected =
            run(&mut state, 2, 2, put(vec![quota(Scope::EachPrincipal, 5), invalid], false));
        assert_eq!(rejected.unwrap_err().code, ErrorCode::ValidationException);
        assert_eq!((state.quotas().count(), state.revision), (0, 0));
    }

    #[test]
    fn a_profile_replaces_another_profile_and_no_other_quotas() {
        let mut state = initialized();
        assert!(run(&mut state, 1, 1, put(vec![quota(Scope::EachAccount, 7)], false)).is_ok());
        let symmetric = |state: &State| {
            let covers = Covers::Pool(Pool::SymmetricCrypto);
            let name = QuotaName { scope: Scope::EachAccount, covers };
            state.quota(&name).map(|quota| quota.limits[0].limit)
        };
        for (number, (profile, limit)) in
            (2..).zip([("aws-us-east-1", 100_000), ("aws-eu-north-1", 10_000)])
        {
            let quotas = Profile::named(profile).expect("known").quotas().collect();
            assert!(run(&mut state, number, 2, put(quotas, true)).is_ok());
            assert_eq!(symmetric(&state), Some(limit));
        }
        let own = Covers::Pool(Pool::Operation(Operation::CreateKey));
        assert!(state.quota(&QuotaName { scope: Scope::EachAccount, covers: own }).is_some());
        assert!(state.quotas().any(|quota| quota.profile.is_none()));
    }

    #[test]
    fn recorded_use_never_goes_back_and_is_removed_after_its_window() {
        let mut state = initialized();
        let bucket = BucketId {
            holder: Holder::Account("111122223333".parse().expect("an account")),
            covers: Covers::All,
            window: Window::Minute,
        };
        let note = |window, used| Command::RecordQuotaUse {
            used: vec![(bucket.clone(), WindowUse { window, used })],
        };
        assert!(run(&mut state, 1, 60_000, note(1, 30)).is_ok());
        assert!(run(&mut state, 2, 61_000, note(0, 99)).is_ok());
        assert_eq!(state.quota_use(&bucket), Some(WindowUse { window: 1, used: 30 }));
        let nothing = Command::RecordQuotaUse { used: Vec::new() };
        assert!(run(&mut state, 3, 120_000, nothing).is_ok());
        assert_eq!(state.quota_use(&bucket), None);
    }
}
