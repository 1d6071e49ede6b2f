//! The framing of RocksDB's write-ahead logs and manifests, to find where their intact part ends.
//!
//! A file consists of blocks of 32 KiB. A record is one or more fragments, and no fragment crosses
//! the end of a block. A fragment is a checksum (4 bytes), a length (2), a kind (1) and the data.

const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 7;

// The kinds of fragments.
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// The CRC-32C of each byte.
static CRC_TABLE: [u32; 256] = {
    let (mut table, mut byte) = ([0; 256], 0_u32);
    while byte < 256 {
        let (mut crc, mut bit) = (byte, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
            bit += 1;
        }
        table[byte as usize] = crc;
        byte += 1;
    }
    table
};

/// Returns the checksum as RocksDB stores it.
pub(super) fn crc(bytes: &[u8]) -> [u8; 4] {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc = (crc >> 8) ^ CRC_TABLE[usize::from(crc.to_le_bytes()[0] ^ byte)];
    }
    (!crc).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

/// Returns the kind and the data of the fragment at `at`, if it is intact.
fn fragment(file: &[u8], at: usize) -> Option<(u8, &[u8])> {
    let [checksum @ .., low, high, kind] = *file.get(at..)?.first_chunk::<HEADER_BYTES>()?;
    let length = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    let is_plausible = (WHOLE..=LAST).contains(&kind) && at % BLOCK_BYTES + length <= BLOCK_BYTES;
    let checked = file.get(at + HEADER_BYTES - 1..at + length).filter(|_| is_plausible)?;
    (crc(checked) == checksum).then_some((kind, &checked[1..]))
}

/// The part of a file before its first damage.
#[derive(Default)]
pub(super) struct Intact {
    /// The end of the last complete record.
    pub(super) length: usize,
    /// In a write-ahead log, the sequence number of that record, if it is known.
    sequence: Option<u64>,
}

/// Returns the sequence number of a write batch's first change, which is in its first 8 bytes.
fn sequence(data: &[u8]) -> Option<u64> {
    data.first_chunk().copied().map(u64::from_le_bytes)
}

impl Intact {
    pub(super) fn of(file: &[u8]) -> Self {
        let (mut intact, mut at, mut in_record, mut begun) = (Self::default(), 0, false, None);
        while let Some((kind, data)) = fragment(file, at)
            && in_record == matches!(kind, MIDDLE | LAST)
        {
            if !in_record {
                begun = sequence(data).or(begun);
            }
            at += HEADER_BYTES + data.len();
            in_record = matches!(kind, FIRST | MIDDLE);
            if !in_record {
                intact = Self { length: at, sequence: begun };
            }
            // Zeros fill a block that has no room for a header.
            if BLOCK_BYTES - at % BLOCK_BYTES < HEADER_BYTES {
                at = at.next_multiple_of(BLOCK_BYTES);
            }
        }
        intact
    }

    /// Returns whether a later batch follows the damaged one in a write-ahead log. Old content of
    /// the disk does not count, if its sequence numbers show that.
    pub(super) fn has_later_batch(&self, file: &[u8]) -> bool {
        // Each change takes more than one byte, so the file's length bounds the sequence numbers.
        let later = self.sequence.map_or(0..u64::MAX, |last| {
            last.saturating_add(1)..last.saturating_add(file.len() as u64)
        });
        // The damaged batch itself may begin after the zeros that fill a block.
        (self.length + HEADER_BYTES..file.len()).any(|at| match fragment(file, at) {
            Some((WHOLE | FIRST, data)) => {
                sequence(data).is_some_and(|found| later.contains(&found))
            }
            _ => false,
        })
    }
}
