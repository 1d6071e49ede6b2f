//! CSV: CloudTrail's event history, or the result of a query, also as a spreadsheet has saved it.

use std::io::{self, BufRead, Read};

use crate::exports;
use crate::log::Log;

const ROW_BYTES_MAX: u64 = 4 << 20;
const NEEDED: [&str; 4] = ["eventSource", "eventName", "eventTime", "awsRegion"];

pub(crate) fn read(log: &mut Log, input: &mut dyn BufRead) -> io::Result<()> {
    let mut header = input.fill_buf()?.trim_ascii_start().iter().take_while(|byte| **byte != b'\n');
    let delimiter = header.find(|byte| b",;\t".contains(byte)).copied();
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter.unwrap_or(b','))
        .flexible(true)
        .from_reader(input.take(ROW_BYTES_MAX));
    let names: Vec<_> = reader.byte_headers()?.iter().map(String::from_utf8_lossy).collect();
    let envelope = names.iter().position(|name| exports::is_envelope(name));
    let paths: Vec<_> = names.iter().map(|name| exports::path(name)).collect();
    let is_missing = |name: &&str| !paths.iter().flatten().any(|path| path[..] == [*name]);
    if let Some(name) = NEEDED.into_iter().find(is_missing).filter(|_| envelope.is_none()) {
        let why = format!("this is neither JSON nor a CSV file with the column '{name}'");
        return Err(io::Error::other(why));
    }
    if envelope.is_none() {
        log.hides_errors = is_missing(&"errorCode");
        exports::check_ungrouped(names.iter().map(|name| &**name)).map_err(io::Error::other)?;
    }
    let (mut row, mut result) = (csv::ByteRecord::new(), Ok(()));
    while reader.read_byte_record(&mut row)? && reader.get_ref().limit() > 0 {
        reader.get_mut().set_limit(ROW_BYTES_MAX);
        if row.as_slice().trim_ascii().is_empty() {
            continue;
        }
        let cell = |at: usize| String::from_utf8_lossy(row[at].trim_ascii());
        let added = match envelope {
            _ if row.len() != paths.len() => {
                Err("it has another number of cells than the first row")
            }
            Some(at) => exports::add_text(log, &cell(at), 1),
            None => {
                let known = paths.iter().enumerate().filter(|(at, _)| !row[*at].is_empty());
                let cells =
                    known.filter_map(|(at, path)| Some((path.as_deref()?, cell(at).into())));
                exports::add_columns(log, cells)
            }
        };
        if let Err(why) = added {
            let number = row.position().map_or(0, |it| it.record() + 1);
            result = result.and_then(|()| Err(io::Error::other(format!("row {number}: {why}"))));
            log.skip("damaged places", 1);
        }
    }
    match reader.get_ref().limit() {
        0 => Err(io::Error::other("a row has over 4 MiB")),
        _ => result,
    }
}
