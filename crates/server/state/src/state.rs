//! The state of a Region in memory. Its maps are persistent data structures, so that a copy is
//! cheap and shares most of its memory with the original. A reader uses an immutable copy without a
//! lock, while `apply` builds the next state.

use std::io;

use crate::invariants::Found;
use crate::store::{Store, StoreSnapshot};
use crate::tables::Declaration;
use crate::tx::{Tx, Uses};

/// Declares that each part, and at last the state, contains those before it.
macro_rules! nest {
    ([$($earlier:ty),*]) => {};
    ([$($earlier:ty),*] $part:ty $(, $next:ty $(, $later:ty)*)?) => {
        impl Uses<$part> for $part {
            fn part(&self) -> &$part { self }
            fn part_mut(&mut self) -> &mut $part { self }
        }
        $(impl Uses<$earlier> for $part {
            fn part(&self) -> &$earlier { self }
            fn part_mut(&mut self) -> &mut $earlier { self }
        })*
        $(
            impl std::ops::Deref for $next {
                type Target = $part;
                #[inline(always)]
                fn deref(&self) -> &$part { &self.earlier }
            }
            impl std::ops::DerefMut for $next {
                #[inline(always)]
                fn deref_mut(&mut self) -> &mut $part { &mut self.earlier }
            }
        )?
        nest!([$($earlier,)* $part] $($next $(, $later)*)?);
    };
}

macro_rules! parts {
    ($($part:ident: $rows:ident,)+) => {
        nest!([] $(crate::$part::$rows,)+ State);

        /// The declarations of all parts.
        pub(crate) const DECLARATIONS: &[&[Declaration]] = &[&[Declaration::META], $(crate::$part::ROWS),+];

        impl<P> Tx<'_, P> {$(
            /// Returns the changes of an earlier part, within this command.
            pub(crate) fn $part(&mut self) -> Tx<'_, crate::$part::$rows>
            where
                P: Uses<crate::$part::$rows>,
            {
                self.of_part()
            }
        )+}

        impl State {
            /// Loads the state from a store. The caller sets `applied`, which is stored with the log id
            /// that Raft needs.
            pub fn load(store: &dyn Store) -> io::Result<Self> {
                let mut state = Self::default();
                $(state.load_rows(crate::$part::ROWS, &store)?;)+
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
    };
}

/// The state of a Region after one log entry, without the sealed material of KMS keys. Cheap to
/// clone. It has the queries of all parts, since it dereferences to the last, and each to the one before.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Index of the last applied log entry. Zero before the first.
    pub applied: u64,
    pub(crate) earlier: crate::risks::RisksPart,
}

impl State {
    pub(crate) fn load_rows(
        &mut self,
        declared: &[Declaration],
        rows: &dyn StoreSnapshot,
    ) -> io::Result<()> {
        declared.iter().filter_map(|it| it.load).try_for_each(|load| load(self, rows))
    }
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
    risks: RisksPart,
}
