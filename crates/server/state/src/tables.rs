//! The form in which a part declares a table, beside the type of its rows. Loading, snapshots, the journal,
//! the list of formats, the budgets and the checks in `invariants.rs` follow from the declarations.

use std::{fmt, io};

use keyward_model::RegionVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
pub(crate) use crate::codec::row_key as encoded;
use crate::state::{DECLARATIONS, State};
use crate::store::StoreSnapshot;
use crate::tx::Uses;

/// When a changed row goes to the backup store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    AtOnce,
    /// With a row that the same command has changed, and that may refer to it.
    WithOthers,
    /// With the next snapshot, if at all.
    Later,
}

/// What a restore does with the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restore {
    /// The rows are not in snapshots.
    Omits,
    /// The rows are restored exactly as they are in the backup.
    Keeps,
    /// A restore can end the rows, or merge those of other sources.
    Changes,
}

/// What a link does with the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// The rows are sent in the feed, and those of other Regions are merged.
    Sends,
    /// They have no place in the feed, but merging can write them. The shared properties and the
    /// material of a multi-Region key travel with its replication row.
    Changes,
    /// Merging a feed never writes the rows.
    Ignores,
}

/// What the budget of an account does with the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Budget {
    Counts,
    /// They take no memory, have a limit of their own, or are included in the size of another row.
    Ignores,
}

/// A kind of row. Its type is private to its part, so no other part can write such a row.
pub(crate) trait Schema {
    type Part;
    type Key;
    type Row: Serialize + DeserializeOwned + 'static;
    const KEY_BYTES: fn(&Self::Key) -> Vec<u8>;
    const DECLARATION: Declaration;

    fn decode(bytes: &[u8]) -> io::Result<Self::Row> {
        let table = Self::DECLARATION.name;
        codec::decode(bytes).map_err(|e| io::Error::other(format!("table {table}: {e}")))
    }

    fn read(rows: &dyn StoreSnapshot, key: &Self::Key) -> io::Result<Option<Self::Row>> {
        let bytes = rows.get(Self::DECLARATION.table, &Self::KEY_BYTES(key))?;
        bytes.map(|bytes| Self::decode(&bytes)).transpose()
    }
}

/// A kind of row that has its own key, and that is kept in memory.
pub(crate) trait Indexed: Schema {
    const KEY_OF: fn(&Self::Row) -> Self::Key;

    /// Inserts or replaces a row in memory.
    fn index(part: &mut Self::Part, row: Self::Row);
}

/// A kind of row that counts against a budget, and that can be removed.
pub(crate) trait Removable: Indexed {
    /// Removes a row that is in memory, and stops counting it.
    fn unindex(part: &mut Self::Part, row: &Self::Row);
}

type Load = fn(&mut State, &dyn StoreSnapshot) -> io::Result<()>;

/// What a [`Schema`] declares, without its types.
#[derive(Clone, Copy)]
pub(crate) struct Declaration {
    pub table: Table,
    /// The table's name on disk.
    pub name: &'static str,
    /// Empty, unless the table has several kinds of row. In `meta`, it is the row's key.
    pub kind: &'static str,
    pub since: RegionVersion,
    pub urgency: Urgency,
    pub restore: Restore,
    pub link: Link,
    pub budget: Budget,
    /// `None` if the rows stay on disk.
    pub load: Option<Load>,
    #[cfg(test)]
    pub add_format: fn(&mut crate::formats::Formats, &str),
}

impl Declaration {
    /// Region facts, applied index, membership. Each row belongs to the part that declares it.
    pub const META: Self = Self {
        table: Table::Meta,
        name: "meta",
        kind: "",
        since: RegionVersion::OLDEST,
        urgency: Urgency::AtOnce,
        restore: Restore::Changes,
        link: Link::Changes,
        budget: Budget::Ignores,
        load: Some(|_, _| Ok(())),
        #[cfg(test)]
        add_format: |_, _| {},
    };

    /// Returns the declaration of one kind of row in this table.
    pub const fn of_kind<T: Schema>(self, kind: &'static str) -> Self {
        Self {
            kind,
            #[cfg(test)]
            add_format: |formats, name| formats.record::<T::Row>(name),
            ..self
        }
    }

    pub const fn loaded_by(self, load: Load) -> Self {
        Self { load: Some(load), ..self }
    }

    /// Lets the table's rows be loaded one by one.
    pub const fn indexed<T: Indexed>(self) -> Self
    where
        State: Uses<T::Part>,
    {
        let load: Load = |state, rows| {
            let Self { table, kind, .. } = T::DECLARATION;
            let mut add =
                |bytes: &[u8]| T::decode(bytes).map(|row| T::index(state.part_mut(), row));
            match table {
                Table::Meta => rows.get(table, kind.as_bytes())?.map_or(Ok(()), |row| add(&row)),
                _ => rows.scan(table, &mut |_, row| add(row)),
            }
        };
        Self {
            load: Some(load),
            #[cfg(test)]
            add_format: |formats, name| formats.row(name, |row| T::KEY_BYTES(&T::KEY_OF(&row))),
            ..self
        }
    }
}

pub(crate) fn raw(key: &impl AsRef<[u8]>) -> Vec<u8> {
    key.as_ref().to_vec()
}

pub(crate) fn big_endian(key: &u64) -> Vec<u8> {
    key.to_be_bytes().to_vec()
}

/// Declares a table. Its number is the next free one, and its part lists it in `ROWS`.
///
/// With `key_of` and `index`, the rows are loaded into memory, and `fn` names the method of `Tx` that writes one.
/// With `load`, that function loads them. With neither, they stay on disk.
///
/// With `budget Counts`, each row counts with its [size](crate::budgets::sizes::Charged) while it is in memory. The
/// declaration then has `replaces`, which finds the row with the same key, and `index` names the method of the part that
/// counts and inserts a row. If rows can be removed, it also has `unindex`, for [`Tx::remove`](crate::tx::Tx::remove).
macro_rules! table {
    (
        $(#[$doc:meta])+
        $schema:ident: $table:ident = $number:literal, $name:literal in $module:ident::$part:ident,
        since $since:ident,
        backup $urgency:ident, restore $restore:ident, link $link:ident, budget Counts;
        row $row:ty, key $key:ty as $key_bytes:expr;
        key_of $key_of:expr;
        replaces |$old_part:ident, $new:ident| $old:expr;
        index $method:ident($held:ty) = $index:expr;
        $(unindex $unindex:expr;)?
        $(fn $put:ident;)?
    ) => {
        $crate::tables::table! {
            @declare $(#[$doc])+
            $schema: $table = $number, $name in $module::$part, since $since,
            backup $urgency, restore $restore, link $link, budget Counts;
            row $row, key $key as $key_bytes;
            key_of $key_of; index |part, row| part.$method(<$held>::from(row)); $(fn $put;)?
        }

        impl $schema {
            /// Returns the size of the row in memory that has the same key.
            fn size_in_memory($old_part: &$crate::$module::$part, $new: &$row) -> Option<(keyward_model::AccountId, u64)> {
                use $crate::budgets::sizes::Charged as _;
                $old.map(|old| old.charge())
            }
        }

        impl $crate::$module::$part {
            /// Inserts or replaces a row in memory, and counts the difference.
            pub(crate) fn $method(&mut self, row: $held) {
                let old = $schema::size_in_memory(self, &row);
                self.footprint.replace(old, $crate::budgets::sizes::Charged::charge(&row));
                let index: fn(&mut Self, $held) -> _ = $index;
                index(self, row);
            }
        }

        $(impl $crate::tables::Removable for $schema {
            fn unindex(part: &mut Self::Part, row: &$row) {
                if let Some(size) = Self::size_in_memory(part, row) {
                    part.footprint.release(size);
                }
                let unindex: fn(&mut Self::Part, &$row) -> _ = $unindex;
                unindex(part, row);
            }
        })?
    };
    (
        $(#[$doc:meta])+
        $schema:ident: $table:ident = $number:literal, $name:literal in $module:ident::$part:ident,
        since $since:ident,
        backup $urgency:ident, restore $restore:ident, link $link:ident, budget Ignores;
        $($rows:tt)+
    ) => {
        $crate::tables::table! {
            @declare $(#[$doc])+
            $schema: $table = $number, $name in $module::$part, since $since,
            backup $urgency, restore $restore, link $link, budget Ignores;
            $($rows)+
        }
    };
    (
        @declare $(#[$doc:meta])+
        $schema:ident: $table:ident = $number:literal, $name:literal in $module:ident::$part:ident,
        since $since:ident,
        backup $urgency:ident, restore $restore:ident, link $link:ident, budget $budget:ident;
        row $row:ty $(as $kind:literal)?, key $key:ty as $key_bytes:expr;
        $(key_of $key_of:expr; index $index:expr; $(fn $put:ident;)?)?
        $(load $load:expr;)?
    ) => {
        impl $crate::tables::Table {
            $(#[$doc])+
            #[allow(non_upper_case_globals)]
            pub const $table: Self = Self($number);
        }

        pub(in $crate::$module) struct $schema;

        impl $crate::tables::Schema for $schema {
            type Part = $crate::$module::$part;
            type Key = $key;
            type Row = $row;
            const KEY_BYTES: fn(&$key) -> Vec<u8> = $key_bytes;
            const DECLARATION: $crate::tables::Declaration = $crate::tables::Declaration {
                table: $crate::tables::Table::$table,
                name: $name,
                since: keyward_model::RegionVersion::$since,
                urgency: $crate::tables::Urgency::$urgency,
                restore: $crate::tables::Restore::$restore,
                link: $crate::tables::Link::$link,
                budget: $crate::tables::Budget::$budget,
                load: None,
                ..$crate::tables::Declaration::META
            }
            .of_kind::<Self>(concat!($($kind)?))
            $(.loaded_by(|state, rows| {
                let load: fn(&mut Self::Part, _) -> _ = $load;
                load(state, rows)
            }))?
            $(.indexed::<$crate::tables::with_index!($schema, $index)>())?;
        }

        $($crate::tables::with_index!($schema in $module::$part, $row, $key_of, $index $(, $put)?);)?
    };
}

/// Declares a row of the table `meta`, with the method of `Tx` that writes it.
macro_rules! meta_row {
    (
        $schema:ident: $key:literal in $module:ident::$part:ident, since $since:ident, backup $urgency:ident;
        $(fn $put:ident)? ($row:ty) = $index:expr
    ) => {
        pub(in $crate::$module) struct $schema;

        impl $crate::tables::Schema for $schema {
            type Part = $crate::$module::$part;
            type Key = ();
            type Row = $row;
            const KEY_BYTES: fn(&()) -> Vec<u8> = |()| $key.into();
            const DECLARATION: $crate::tables::Declaration = $crate::tables::Declaration {
                kind: $key,
                since: keyward_model::RegionVersion::$since,
                urgency: $crate::tables::Urgency::$urgency,
                ..$crate::tables::Declaration::META
            }
            .indexed::<Self>();
        }

        $crate::tables::with_index!($schema in $module::$part, $row, |_| (), $index $(, $put)?);
    };
}

/// Implements [`Indexed`]. As a type, it is just the schema.
macro_rules! with_index {
    ($schema:ident, $index:expr) => { $schema };
    ($schema:ident in $module:ident::$part:ident, $row:ty, $key_of:expr, $index:expr $(, $put:ident)?) => {
        impl $crate::tables::Indexed for $schema {
            const KEY_OF: fn(&$row) -> Self::Key = $key_of;

            fn index(part: &mut Self::Part, row: $row) {
                let index: fn(&mut Self::Part, $row) -> _ = $index;
                index(part, row);
            }
        }

        $(impl $crate::tx::Tx<'_, $crate::$module::$part> {
            pub(crate) fn $put(&mut self, row: $row) {
                self.batch.put::<$schema>(&row);
                <$schema as $crate::tables::Indexed>::index(self.state, row);
            }
        })?
    };
}

pub(crate) use {meta_row, table, with_index};

/// A table. Log tables and state tables are in two stores, because a checkpoint of the state must
/// not contain a vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table(pub(crate) u8);

/// Returns the first declaration of a table of the state.
const fn find(number: usize) -> Option<Declaration> {
    let (mut found, mut part): (Option<Declaration>, _) = (None, 0);
    while part < DECLARATIONS.len() {
        let mut rest = DECLARATIONS[part];
        while let [declared, others @ ..] = rest {
            if declared.table.0 as usize == number {
                assert!(found.is_none() || !declared.kind.is_empty(), "two tables have one number");
                found = if found.is_none() { Some(*declared) } else { found };
            }
            rest = others;
        }
        part += 1;
    }
    found
}

const COUNT: usize = {
    let mut count = 0;
    while find(count).is_some() {
        count += 1;
    }
    count
};

static BY_NUMBER: [Declaration; COUNT] = {
    let (mut all, mut number) = ([Declaration::META; COUNT], 0);
    while number < Table::Log.0 as usize {
        if let Some(declared) = find(number) {
            assert!(number < COUNT, "the numbers of the tables have a gap");
            all[number] = declared;
        }
        number += 1;
    }
    all
};

#[allow(non_upper_case_globals)]
impl Table {
    /// Region facts, applied index, membership.
    pub const Meta: Self = Self(0);
    /// The log's entries, by index.
    pub const Log: Self = Self(254);
    /// The log's vote, committed index and purged index.
    pub const LogMeta: Self = Self(255);
    /// The tables of the log store.
    pub const LOG: [Self; 2] = [Self::Log, Self::LogMeta];
    /// The tables of the state store.
    pub const STATE: [Self; COUNT] = {
        let (mut all, mut number) = ([Self::Meta; COUNT], 0);
        while number < COUNT {
            all[number] = Self(number as u8);
            number += 1;
        }
        all
    };

    /// Returns the first Region version that has the table.
    #[must_use]
    pub fn since(self) -> RegionVersion {
        self.declaration().map_or(RegionVersion::OLDEST, |it| it.since)
    }

    /// Returns the table's name on disk.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.declaration().map_or(if self == Self::Log { "log" } else { "log_meta" }, |it| it.name)
    }

    /// Returns whether snapshots have the table.
    #[must_use]
    pub fn is_in_snapshots(self) -> bool {
        self.declaration().is_some_and(|it| it.restore != Restore::Omits)
    }

    pub(crate) fn is_in_memory(self) -> bool {
        self.declaration().is_some_and(|it| it.load.is_some())
    }

    /// Returns `None` for the tables of the log.
    fn declaration(self) -> Option<&'static Declaration> {
        BY_NUMBER.get(usize::from(self.0))
    }

    /// Returns what is declared for a row of the state.
    pub(crate) fn declaration_of(self, key: &[u8]) -> &'static Declaration {
        let mut all = DECLARATIONS.iter().copied().flatten();
        let of_meta = (self == Self::Meta)
            .then(|| all.find(|it| it.table == self && it.kind.as_bytes() == key));
        of_meta.flatten().unwrap_or(&BY_NUMBER[usize::from(self.0)])
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
