//! Reads the rows that the parts keep in memory.

use std::io;

use serde::de::DeserializeOwned;

use crate::codec;
use crate::store::{Store, Table};

pub(crate) fn row<T: DeserializeOwned>(table: Table, bytes: &[u8]) -> io::Result<T> {
    codec::decode(bytes).map_err(|e| io::Error::other(format!("table {}: {e}", table.name())))
}

/// Reads a row of the table `meta`.
pub(crate) fn load_meta<T: DeserializeOwned>(
    store: &dyn Store,
    key: &[u8],
) -> io::Result<Option<T>> {
    store.get(Table::Meta, key)?.map(|bytes| row(Table::Meta, &bytes)).transpose()
}

/// Calls `add` with each row of a table, in key order.
pub(crate) fn load_table<T: DeserializeOwned>(
    store: &dyn Store,
    table: Table,
    mut add: impl FnMut(T),
) -> io::Result<()> {
    store.scan(table, &mut |_, bytes| row(table, bytes).map(&mut add))
}
