//! The state of a Region in memory. Its maps are persistent data structures, so that a copy is
//! cheap and shares most of its memory with the original. A reader uses an immutable copy without a
//! lock, while `apply` builds the next state.

use std::io;

use crate::invariants::Found;
use crate::store::Store;

macro_rules! parts {
    ($($part:ident: $rows:ident,)+) => {
        /// The state of a Region after one log entry, without the sealed material of KMS keys. Cheap to
        /// clone.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct State {
            /// Index of the last applied log entry. Zero before the first.
            pub applied: u64,
            $(pub(crate) $part: crate::$part::$rows,)+
        }

        impl State {
            /// Loads the state from a store. The caller sets `applied`, which is stored with the log id
            /// that Raft needs.
            pub fn load(store: &dyn Store) -> io::Result<Self> {
                let mut state = Self::default();
                $(crate::$part::load(&mut state, store)?;)+
                Ok(state)
            }

            /// Describes each row that contradicts another one. It reads the whole state.
            #[must_use]
            pub fn contradictions(&self) -> Vec<String> {
                let mut found = Found::default();
                $(crate::$part::check(self, &mut found);)+
                found.0
            }
        }

        #[cfg(test)]
        pub(crate) const PARTS: &[&str] = &[$(stringify!($part)),+];
    };
}

// A part uses only those before it.
parts! {
    cluster: ClusterPart,
    budgets: BudgetsPart,
    links: LinksPart,
    records: RecordsPart,
    backups: BackupsPart,
    identities: IdentitiesPart,
    certificates: CertificatesPart,
    stores: StoresPart,
    keys: KeysPart,
    quotas: QuotasPart,
    retries: RetriesPart,
    secrets: SecretsPart,
    replication: ReplicationPart,
}
