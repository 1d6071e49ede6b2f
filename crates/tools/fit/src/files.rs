//! Finds the logs in files and directories, and recognizes their formats by their content.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::bufread::MultiGzDecoder;
use keyward_audit::{Filter, RealFiles};
use keyward_input::{Input, Kind};

use crate::log::{Log, Selection};
use crate::{FitError, json, table};

/// The files that are read in a directory, besides those without an extension, or with a number as one.
/// The last five cannot be read, but may be logs.
const EXTENSIONS: [&str; 13] = [
    "tsv", "json", "jsonl", "ndjson", "csv", "gz", "log", "txt", "parquet", "orc", "zst", "bz2",
    "xz",
];
/// How many times its size a compressed file may grow. Real logs stay below 50.
const EXPANSION_MAX: u64 = 500;

/// The logs to read.
#[derive(Default)]
pub struct LogFiles {
    /// Files, and the directories of nodes' trails, with their sizes.
    logs: Vec<(PathBuf, u64)>,
    others: u64,
}

impl LogFiles {
    /// Searches directories to any depth.
    pub fn find(paths: &[PathBuf]) -> Result<Self, FitError> {
        let (mut found, mut seen, mut left) = (Self::default(), BTreeSet::new(), paths.to_vec());
        while let Some(path) = left.pop() {
            let error = |error| FitError(format!("cannot read {}: {error}", path.display()));
            let metadata = path.metadata().map_err(error)?;
            if !seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
                continue;
            }
            if !metadata.is_dir() || path.join("audit.ring").exists() {
                found.logs.push((path, metadata.len()));
                continue;
            }
            for entry in path.read_dir().map_err(error)? {
                let entry = entry.map_err(error)?;
                let (path, is_hidden) =
                    (entry.path(), entry.file_name().as_encoded_bytes().starts_with(b"."));
                let is_log = path.extension().is_none_or(|it| {
                    it.as_encoded_bytes().iter().all(u8::is_ascii_digit)
                        || EXTENSIONS.iter().any(|known| it.eq_ignore_ascii_case(known))
                });
                match !is_hidden && (path.is_dir() || is_log && path.is_file()) {
                    true => left.push(path),
                    // A link that leads nowhere is named as unreadable.
                    false if !is_hidden && is_log && !path.exists() => found.logs.push((path, 0)),
                    false => found.others += 1,
                }
            }
        }
        found.logs.sort();
        Ok(found)
    }

    /// Returns whether a file is one of the logs.
    #[must_use]
    pub fn contains(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|path| {
            self.logs.iter().any(|(log, _)| log.canonicalize().is_ok_and(|it| it == path))
        })
    }

    /// Returns the size of the files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.logs.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Reads the calls, and tells `progress` the bytes so far. Fails if there is no call.
    pub fn read(
        &self,
        selection: Selection,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Log, FitError> {
        let (mut log, mut done) = (Log::new(selection), 0);
        log.skip("hidden files, and files with other extensions", self.others);
        for (path, bytes) in &self.logs {
            log.hides_errors = false;
            let result = match path.is_dir() {
                true => read_trail(&mut log, path),
                false => File::open(path).and_then(|mut file| {
                    read_file(&mut log, &mut file, &mut |at| progress(done + at))
                }),
            };
            log.unreadable.extend(result.err().map(|why| format!("{}: {why}", path.display())));
            done += bytes;
        }
        log.finish();
        if log.calls.is_empty() {
            let skipped =
                log.skipped.iter().map(|(why, count)| format!("\n  skipped {why}: {count}"));
            let causes: String = log
                .unreadable
                .iter()
                .take(10)
                .map(|it| format!("\n  {it}"))
                .chain(skipped)
                .collect();
            return Err(FitError(match log.unreadable.len() {
                0 => format!("the logs have no call of KMS{causes}"),
                count => format!("{count} of {} files could not be read{causes}", self.logs.len()),
            }));
        }
        Ok(log)
    }
}

fn read_trail(log: &mut Log, directory: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for entry in keyward_audit::read(Arc::new(RealFiles), directory, Filter::default())
        .map_err(io::Error::other)?
    {
        let added = entry.map_err(io::Error::other).and_then(|entry| {
            json::add_event(log, entry.line.as_bytes()).map_err(|stop| {
                io::Error::other(format!("record {}: {}", entry.sequence, stop.why()))
            })
        });
        result = result.and(added.map(drop));
    }
    result
}

/// A reader that reports to `watch` how many bytes it has read.
struct Watched<R, F> {
    input: R,
    bytes: u64,
    watch: F,
}

impl<R: Read, F: FnMut(u64) -> io::Result<()>> Read for Watched<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes += count as u64;
        (self.watch)(self.bytes).map(|()| count)
    }
}

fn read_file(log: &mut Log, input: &mut dyn Read, progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let stored = Cell::new(0);
    let watch = |bytes| {
        stored.set(bytes);
        progress(bytes);
        Ok(())
    };
    let mut input = BufReader::with_capacity(64 << 10, Watched { input, bytes: 0, watch });
    if !input.fill_buf()?.starts_with(b"\x1f\x8b") {
        return read_text(log, &mut input);
    }
    let watch = |bytes| match bytes > stored.get() * EXPANSION_MAX {
        true => Err(io::Error::other(format!(
            "it grows to over {EXPANSION_MAX} times its size: if it is a log, unpack it first"
        ))),
        false => Ok(()),
    };
    read_text(
        log,
        &mut BufReader::new(Watched { input: MultiGzDecoder::new(input), bytes: 0, watch }),
    )
}

fn read_text(log: &mut Log, input: &mut dyn BufRead) -> io::Result<()> {
    if input.fill_buf()?.starts_with("\u{feff}".as_bytes()) {
        input.consume(3);
    }
    match input.fill_buf()?.trim_ascii_start() {
        [] => Err(io::Error::other("it is empty")),
        // A log that was truncated under its writer begins with zeros.
        [0, 0, 0, 0, ..] => json::read(log, input),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            let text =
                Input::read("as UTF-16".to_owned(), input, Kind::WIDE_LOG).and_then(|it| it.text());
            read_text(log, &mut text.map_err(io::Error::other)?.as_bytes())
        }
        [b'{' | b'[', ..] | [b'"', b'{', ..] => json::read(log, input),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [b'B', b'Z', b'h', ..] | [0xfd, b'7', b'z', ..] => {
            Err(io::Error::other("it is not compressed with gzip: unpack it first"))
        }
        line if json::is_timed_line(line) => json::read(log, input),
        [b'P', b'A', b'R', b'1', ..] | [b'O', b'R', b'C', ..] | [b'P', b'K', 3, 4, ..] => Err(
            io::Error::other("it is Parquet, ORC, ZIP or a spreadsheet: export it as CSV or JSON"),
        ),
        // The first line is damaged. In CSV, such a quote would be doubled.
        text if text.windows(4).any(|it| matches!(it, [b'\n', b'{', b'"', b'A'..=b'z'])) => {
            json::read(log, input)
        }
        _ => table::read(log, input),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FitReport, Quotas, WhatIf};

    #[test]
    fn a_log_whose_beginning_is_cut_off_is_still_json() {
        let (mut log, text) = (Log::default(), "com\"}\n{\"eventSource\":\"s3.amazonaws.com\"}");
        read_text(&mut log, &mut text.as_bytes()).unwrap_err();
        read_text(&mut log, &mut format!("\0\0\0\0{text}").as_bytes()).unwrap_err();
        assert_eq!(log.skipped["events of other services"], 2);
    }

    #[test]
    fn fuzz_logs_of_calls() {
        let event = r#"{"eventSource":"kms.amazonaws.com","eventName":"Sign","eventTime":"2026-01-02T03:04:05Z","awsRegion":"eu-west-1"}"#;
        let samples = [
            format!("{event}\n{}", event.replace("2026", "2036")),
            serde_json::json!({"Events": [{"CloudTrailEvent": event}]}).to_string(),
            serde_json::json!({"QueryResultRows": [[{"eventSource": "kms.amazonaws.com"}, {"eventName": "Sign"},
                {"eventTime": "2026-01-02 03:04:05.000"}, {"awsRegion": "r"}, {"userIdentity": "{arn=a, b={c=d}}"}]]}).to_string(),
            format!("2026-01-02T03:04:05.000Z {}", serde_json::json!({"detail": event})),
            "Event source,Event name,Event time,AWS region\nkms.amazonaws.com,Decrypt,2026-01-02T03:04:05Z,r\n".to_owned(),
        ];
        let mut quotas = Quotas::default();
        quotas.add(keyward_quota::Profile::named("aws-us-east-1").unwrap().quotas());
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(1000), &samples, |mut bytes| {
            let mut log = Log::default();
            let result = read_file(&mut log, &mut bytes, &mut drop);
            log.finish();
            let report = FitReport::new(&log, &quotas, &WhatIf::default(), 0.0).unwrap();
            assert_eq!(report.calls, log.calls.len() as u64);
            result.is_ok()
        });
    }
}
