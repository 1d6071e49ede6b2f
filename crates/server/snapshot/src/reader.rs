//! Opens the rows of a snapshot, with the changes of the parts in its file.

use std::collections::BTreeMap;
use std::io::Read;

use keyward_backup_file::{Header, Part, SnapshotError, Trailer, in_part};
use keyward_hsm::{FileOpener, Hsm, HsmError};
use keyward_state::Table;

use crate::rows::{RowControl, RowParser, VisitRows};

/// The rows that parts have changed. An empty value stands for a removed row.
type Overlay = BTreeMap<Table, BTreeMap<Vec<u8>, Vec<u8>>>;

/// A snapshot whose header has been read. The chunks are still to be read.
pub struct Reader<R> {
    file: keyward_backup_file::Reader<R>,
    /// Whether the file has parts that are not in `overlay` yet.
    has_closed_parts: bool,
    overlay: Overlay,
}

/// The outcome of [`Reader::rows`].
#[derive(Debug)]
pub enum ReadOutcome {
    /// The whole file was read. Contains its trailer.
    Complete(Trailer),
    /// The visitor stopped reading.
    Stopped,
}

fn open_part(part: &Part, hsm: &Hsm, overlay: &mut Overlay) -> Result<(), SnapshotError> {
    let opener = hsm
        .open_file_key(&part.header().file_key()?)
        .map_err(|it| SnapshotError::Hsm(it.into()))?;
    let reader = Reader::of(keyward_backup_file::Reader::open_part(part.bytes())?);
    let read = reader.rows(opener, &mut |table, key, value| {
        overlay.entry(table).or_default().insert(key.to_vec(), value.to_vec());
        Ok(RowControl::Continue)
    });
    read.map(drop)
}

impl<R: Read> Reader<R> {
    fn of(file: keyward_backup_file::Reader<R>) -> Self {
        Self { has_closed_parts: !file.parts().is_empty(), file, overlay: Overlay::new() }
    }

    /// Reads the parts, if the file has any, and the header.
    pub fn open(source: R) -> Result<Self, SnapshotError> {
        keyward_backup_file::Reader::open(source).map(Self::of)
    }

    /// Like [`Self::open`], but parts may be missing. The rows then need not fit each other.
    pub fn open_with_gaps(source: R) -> Result<Self, SnapshotError> {
        keyward_backup_file::Reader::open_with_gaps(source).map(Self::of)
    }

    /// Returns the header, with the times and counts of the last part. It is not verified yet.
    #[must_use]
    pub fn header(&self) -> &Header {
        self.file.header()
    }

    /// Returns the headers of the parts, until [`Self::open_parts`].
    pub fn part_headers(&self) -> impl Iterator<Item = &Header> {
        self.file.parts().iter().map(Part::header)
    }

    /// Reads to the end without opening the chunks.
    pub fn skip(self) -> Result<Trailer, SnapshotError> {
        self.file.skip()
    }

    /// Decrypts the parts. Their domain keys must be open.
    pub fn open_parts(&mut self, hsm: &Hsm) -> Result<(), SnapshotError> {
        for (index, part) in self.file.take_parts().iter().enumerate() {
            open_part(part, hsm, &mut self.overlay).map_err(in_part(index))?;
        }
        self.has_closed_parts = false;
        Ok(())
    }

    /// Opens the chunks one by one and passes their rows to `visit`, until the end or until `visit`
    /// stops. Each row is authenticated. Only the end of the file proves that no row is missing.
    ///
    /// # Errors
    /// [`SnapshotError::Chunk`], `Truncated`, `Rows`, `Trailer`, and the errors of `visit`.
    pub fn rows<E: From<SnapshotError>>(
        mut self,
        opener: FileOpener,
        visit: VisitRows<'_, E>,
    ) -> Result<ReadOutcome, E> {
        self.file.header().check_schema()?;
        if self.has_closed_parts {
            return Err(SnapshotError::Rows("the parts were not opened".into()).into());
        }
        let overlay = std::mem::take(&mut self.overlay);
        // Tokens come after all other rows, as in a snapshot.
        let visit_changed = |are_tokens: bool, visit: VisitRows<'_, E>| -> Result<RowControl, E> {
            for (table, rows) in overlay.iter().filter(|it| (*it.0 == Table::Tokens) == are_tokens)
            {
                for (key, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
                    if visit(*table, key, value)? == RowControl::Stop {
                        return Ok(RowControl::Stop);
                    }
                }
            }
            Ok(RowControl::Continue)
        };
        if visit_changed(false, visit)? == RowControl::Stop {
            return Ok(ReadOutcome::Stopped);
        }
        let outcome = self.own_rows(opener, &mut |table, key, value| match overlay
            .get(&table)
            .is_some_and(|rows| rows.contains_key(key))
        {
            true => Ok(RowControl::Continue),
            false => visit(table, key, value),
        })?;
        let has_stopped = matches!(outcome, ReadOutcome::Stopped)
            || visit_changed(true, visit)? == RowControl::Stop;
        Ok(if has_stopped { ReadOutcome::Stopped } else { outcome })
    }

    fn own_rows<E: From<SnapshotError>>(
        mut self,
        mut opener: FileOpener,
        visit: VisitRows<'_, E>,
    ) -> Result<ReadOutcome, E> {
        let mut parser = RowParser::default();
        let mut bytes = Vec::new();
        let mut number = 0;
        loop {
            let chunk = self.file.read_chunk(number, &mut bytes)?;
            opener.open(chunk.last, self.file.digest(), &mut bytes).map_err(
                |error| match error {
                    HsmError::ChunkDecryptionFailed => {
                        SnapshotError::Chunk { number: chunk.number, at: chunk.at }
                    }
                    other => SnapshotError::Hsm(other.into()),
                },
            )?;
            parser.feed(&bytes);
            if parser.visit(visit)? == RowControl::Stop {
                return Ok(ReadOutcome::Stopped);
            }
            if chunk.last {
                parser.end()?;
                return Ok(ReadOutcome::Complete(self.file.read_trailer()?));
            }
            number += 1;
        }
    }
}
