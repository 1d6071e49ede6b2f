//! The CSV of CloudTrail's event history, also as a spreadsheet has saved it.

use std::io::{self, BufRead, Read};

use crate::event::{Event, Identity, Text};
use crate::log::Log;

const ROW_BYTES_MAX: u64 = 4 << 20;
/// The first four are needed.
const COLUMNS: [&str; 10] = [
    "Event source",
    "Event name",
    "Event time",
    "AWS region",
    "Event type",
    "Request ID",
    "Event ID",
    "Error code",
    "Recipient Account Id",
    "User name",
];

pub(crate) fn read(log: &mut Log, input: &mut dyn BufRead) -> io::Result<()> {
    let delimiter = input.fill_buf()?.iter().copied().find(|byte| b",;\t".contains(byte));
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter.unwrap_or(b','))
        .from_reader(input.take(ROW_BYTES_MAX));
    let header = reader.byte_headers()?;
    let columns = COLUMNS.map(|name| {
        header.iter().position(|cell| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    });
    if let Some(at) = columns[..4].iter().position(Option::is_none) {
        return Err(io::Error::other(format!(
            "this is neither JSON nor a CSV file with the column '{}'",
            COLUMNS[at]
        )));
    }
    log.has_table = true;
    let mut row = csv::ByteRecord::new();
    while reader.read_byte_record(&mut row)? {
        let error = |why| {
            io::Error::other(format!(
                "row {}: {why}",
                row.position().map_or(0, |it| it.record() + 1)
            ))
        };
        if reader.get_ref().limit() == 0 {
            break;
        }
        reader.get_mut().set_limit(ROW_BYTES_MAX);
        if row.as_slice().is_empty() {
            continue;
        }
        let [
            event_source,
            event_name,
            event_time,
            aws_region,
            event_type,
            request_id,
            event_id,
            error_code,
            recipient_account_id,
            user_name,
        ] = columns.map(|at| Some(Text(String::from_utf8_lossy(row.get(at?)?.trim_ascii()))));
        let user_identity = Some(Identity { user_name, ..Identity::default() });
        log.add(&Event {
            event_source,
            event_name,
            event_time,
            event_type,
            aws_region,
            request_id,
            event_id,
            error_code,
            recipient_account_id,
            user_identity,
            ..Event::default()
        })
        .map_err(error)?;
    }
    match reader.get_ref().limit() {
        0 => Err(io::Error::other("a row has over 4 MiB")),
        _ => Ok(()),
    }
}
