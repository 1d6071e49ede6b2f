//! The records in the chunks: tables, rows, and the number of rows.
//!
//! | record | bytes |
//! |---|---|
//! | 1: a table begins | length of its name (1), the name |
//! | 2: a row | length of the key (4, big-endian), length of the value (4), key, value |
//! | 3: the end | number of rows (8, big-endian) |

use keyward_state::Table;

use crate::{ROW_PART_BYTES_MAX, SnapshotError};

pub(crate) const TABLE: u8 = 1;
pub(crate) const ROW: u8 = 2;
pub(crate) const END: u8 = 3;

/// Whether to continue reading after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowControl {
    /// Continue with the next row.
    Continue,
    /// Stop reading.
    Stop,
}

/// Called with each row as it is opened: table, key, value.
pub type VisitRows<'a, E> = &'a mut dyn FnMut(Table, &[u8], &[u8]) -> Result<RowControl, E>;

/// Returns whether snapshots exclude a table. They exclude outcomes and receipts, which only serve
/// retries within minutes, and what the Region knows about changes that are in no backup.
#[must_use]
pub fn is_excluded(table: Table) -> bool {
    !table.is_in_snapshots()
}

/// Returns the tables in the order in which a snapshot contains them. The tables with the roots and
/// domain keys come first, and the keys and their tokens last. So each token can be opened as soon
/// as it is read.
#[must_use]
pub fn table_order() -> Vec<Table> {
    let last = [Table::Keys, Table::Tokens];
    let first =
        Table::STATE.into_iter().filter(|table| !is_excluded(*table) && !last.contains(table));
    first.chain(last).collect()
}

/// Parses records from the opened chunks.
#[derive(Default)]
pub(crate) struct RowParser {
    /// Opened bytes that were not parsed before the last chunk was added.
    opened: Vec<u8>,
    /// Number of bytes in `opened` that have been parsed since.
    parsed: usize,
    table: Option<Table>,
    rows: u64,
    ended: bool,
}

impl RowParser {
    /// Adds the bytes of another chunk.
    pub(crate) fn feed(&mut self, chunk: &[u8]) {
        self.opened.drain(..self.parsed);
        self.parsed = 0;
        self.opened.extend_from_slice(chunk);
    }

    fn rest(&self) -> &[u8] {
        &self.opened[self.parsed..]
    }

    fn number(bytes: &[u8]) -> usize {
        bytes.iter().fold(0, |sum, byte| (sum << 8) | usize::from(*byte))
    }

    /// Passes all complete rows to `visit`.
    pub(crate) fn visit<E: From<SnapshotError>>(
        &mut self,
        visit: VisitRows<'_, E>,
    ) -> Result<RowControl, E> {
        loop {
            let rest = self.rest();
            let Some(kind) = rest.first().copied() else { return Ok(RowControl::Continue) };
            if self.ended {
                return Err(SnapshotError::Rows("there are records after the end".into()).into());
            }
            match kind {
                TABLE => {
                    let Some(length) = rest.get(1).map(|length| usize::from(*length)) else {
                        return Ok(RowControl::Continue);
                    };
                    let Some(name) = rest.get(2..2 + length) else {
                        return Ok(RowControl::Continue);
                    };
                    self.table = Some(parse_table_name(name)?);
                    self.parsed += 2 + length;
                }
                ROW => {
                    let Some(lengths) = rest.get(1..9) else { return Ok(RowControl::Continue) };
                    let key = Self::number(&lengths[..4]);
                    let value = Self::number(&lengths[4..]);
                    if key > ROW_PART_BYTES_MAX || value > ROW_PART_BYTES_MAX {
                        return Err(SnapshotError::Rows("a row is too long".into()).into());
                    }
                    let Some(row) = rest.get(9..9 + key + value) else {
                        return Ok(RowControl::Continue);
                    };
                    let table = self.table.ok_or_else(|| {
                        SnapshotError::Rows("there is a row before the first table".into())
                    })?;
                    let (key, value) = row.split_at(key);
                    let next = visit(table, key, value)?;
                    self.parsed += 9 + row.len();
                    self.rows += 1;
                    if next == RowControl::Stop {
                        return Ok(next);
                    }
                }
                END => {
                    let Some(count) = rest.get(1..9) else { return Ok(RowControl::Continue) };
                    let expected = Self::number(count) as u64;
                    if expected != self.rows {
                        let rows = self.rows;
                        let what = format!("there are {rows} rows instead of {expected}");
                        return Err(SnapshotError::Rows(what).into());
                    }
                    self.ended = true;
                    self.parsed += 9;
                }
                other => {
                    return Err(SnapshotError::Rows(format!("unknown record kind {other}")).into());
                }
            }
        }
    }

    /// Called after the last chunk. Checks that all records were parsed, and returns the number of
    /// rows.
    pub(crate) fn end(&self) -> Result<u64, SnapshotError> {
        if self.ended && self.rest().is_empty() {
            return Ok(self.rows);
        }
        Err(SnapshotError::Rows("the end record is missing".into()))
    }
}

fn parse_table_name(name: &[u8]) -> Result<Table, SnapshotError> {
    let known = Table::STATE.into_iter().find(|table| table.name().as_bytes() == name);
    known.filter(|table| !is_excluded(*table)).ok_or_else(|| {
        let name = String::from_utf8_lossy(name);
        SnapshotError::Rows(format!(
            "unknown table '{name}': use the version of keyward that wrote the snapshot, or a later one"
        ))
    })
}
