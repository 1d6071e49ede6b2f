//! Splits JSON of any size into events: one after the other, in an array, or in the list of an API's response.

use std::io::{self, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::event::{Event, KMS, Text};
use crate::exports::{self, NO_EVENT};
use crate::log::Log;
use crate::pages::Page;

const EVENT_BYTES_MAX: usize = 4 << 20;
const READ_BYTES: usize = 256 << 10;
const USUAL_EVENT_BYTES: usize = 3 << 10;
/// The members with the events: of CloudTrail, CloudWatch Logs, Logs Insights, CloudTrail Lake and Athena.
const LISTS: [&str; 7] =
    ["Records", "Events", "events", "logEvents", "results", "QueryResultRows", "Rows"];
/// The members of the responses that can have further pages.
const PAGED: [&str; 5] = ["Events", "events", "results", "QueryResultRows", "ResultSet"];
/// The other members with which such an object can begin.
const BESIDE_LISTS: &str = "NextToken nextToken nextForwardToken nextBackwardToken ResponseMetadata \
    searchedLogStreams messageType queryLanguage statistics QueryStatus QueryStatistics ResultSet UpdateCount";
/// The most bytes before the event in a line that CloudWatch Logs has exported.
const LINE_PREFIX_BYTES_MAX: usize = 1024;

/// Why a value could not be parsed. serde's own message is not used, as it would quote the file.
#[derive(PartialEq)]
pub(crate) enum Stop {
    Short,
    Invalid(&'static str),
}

impl Stop {
    pub fn why(&self) -> &'static str {
        match self {
            Self::Short => "the JSON is cut off",
            Self::Invalid(why) => why,
        }
    }
}

/// Returns the first value, and its length.
fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), Stop> {
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
    match values.next().ok_or(Stop::Short)? {
        Ok(value) => Ok((value, values.byte_offset())),
        Err(error) if error.is_eof() => Err(Stop::Short),
        Err(error) if error.is_data() => Err(Stop::Invalid(NO_EVENT)),
        Err(_) => Err(Stop::Invalid("the JSON is invalid")),
    }
}

/// Checks the UTF-8 of a usual event at once, which is faster than for each of its strings.
fn parse_event(bytes: &[u8]) -> Result<(Event<'_>, usize), Stop> {
    if let Ok(text) = std::str::from_utf8(&bytes[..bytes.len().min(USUAL_EVENT_BYTES)]) {
        let mut events = serde_json::Deserializer::from_str(text).into_iter();
        if let Some(Ok(event)) = events.next() {
            return Ok((event, events.byte_offset()));
        }
    }
    parse(bytes)
}

/// Adds the first event, and returns its length.
pub(crate) fn add_event(log: &mut Log, bytes: &[u8]) -> Result<usize, Stop> {
    add_at_depth(log, bytes, 0)
}

/// Like [`add_event`], for an event that is nested in `depth` envelopes.
pub(crate) fn add_at_depth(log: &mut Log, bytes: &[u8], depth: usize) -> Result<usize, Stop> {
    #[derive(Deserialize)]
    struct Other<'a> {
        #[serde(borrow, rename = "eventSource")]
        source: Text<'a>,
    }
    // Events of other services can have members with the same names but other types.
    let of_other_service = |stop| match parse::<Other<'_>>(bytes)? {
        (Other { source }, length) if source.0 != KMS => {
            Ok((Event { event_source: Some(source), ..Event::default() }, length))
        }
        _ => Err(stop),
    };
    let plain = bytes.starts_with(b"{").then(|| parse_event(bytes).or_else(of_other_service));
    let (added, length) = match plain {
        Some(Err(Stop::Short)) => return Err(Stop::Short),
        Some(Ok((Event { wrapped: Some(inner), .. }, length))) if depth == 0 => {
            (exports::add_text(log, &inner.0, 1), length)
        }
        Some(Ok((event, length))) if event.is_whole() => (log.add(&event), length),
        _ => parse(bytes).map(|(value, length)| (exports::add(log, value, depth), length))?,
    };
    added.map(|()| length).map_err(Stop::Invalid)
}

/// Like [`add_event`], for a line that begins with its time.
fn add_line(log: &mut Log, bytes: &[u8]) -> Result<usize, Stop> {
    match bytes.iter().take(LINE_PREFIX_BYTES_MAX).position(|byte| b"{\n".contains(byte)) {
        Some(at) if bytes[at] == b'{' => Ok(at + add_event(log, &bytes[at..])?),
        None if bytes.len() < LINE_PREFIX_BYTES_MAX => Err(Stop::Short),
        _ => Err(Stop::Invalid(NO_EVENT)),
    }
}

/// Returns whether a line has an event after its time.
pub(crate) fn is_timed_line(line: &[u8]) -> bool {
    let start = &line[..line.len().min(LINE_PREFIX_BYTES_MAX)];
    let mut ends = start.windows(3).take_while(|it| it[0] != b'\n');
    matches!(line, [b'1' | b'2', _, _, _, b'-', ..])
        && ends.any(|it| matches!(it, [b' ' | b'\t', b'{', b'"']))
}

struct Stream<'a> {
    input: &'a mut dyn Read,
    buffer: Vec<u8>,
    at: usize,
    /// The number of bytes before the buffer.
    passed: usize,
}

pub(crate) fn read(log: &mut Log, input: &mut dyn Read) -> io::Result<()> {
    let mut stream = Stream { input, buffer: Vec::new(), at: 0, passed: 0 };
    let mut result = Ok(());
    while let Some(first) = stream.peek()? {
        match first {
            b'[' => drop(stream.array(log)?),
            b'{' if stream.is_outer()? => stream.outer(log, false)?,
            _ => {
                let add = if first.is_ascii_digit() { add_line } else { add_event };
                if let Err(stop) = stream.try_take(|bytes| add(log, bytes))? {
                    result = result.and(Err(stream.error(stop.why())));
                    log.skip("damaged places", 1);
                    stream.skip_event()?;
                }
            }
        }
    }
    result
}

impl Stream<'_> {
    fn error(&self, why: &str) -> io::Error {
        io::Error::other(format!("after {} bytes: {why}", self.passed + self.at))
    }

    /// Returns false at the end.
    fn read_more(&mut self) -> io::Result<bool> {
        self.buffer.drain(..self.at);
        self.passed += std::mem::take(&mut self.at);
        if self.buffer.len() >= EVENT_BYTES_MAX {
            return Err(self.error("an event has over 4 MiB"));
        }
        Ok((&mut self.input).take(READ_BYTES as u64).read_to_end(&mut self.buffer)? > 0)
    }

    /// Passes separators, and the zeros with which a node's newest segment ends.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.buffer.get(self.at).copied() {
                Some(b' ' | b'\t' | b'\r' | b'\n' | b',' | b':' | 0) => self.at += 1,
                None if self.read_more()? => {}
                next => return Ok(next),
            }
        }
    }

    /// Goes to the next line that begins with an object, or with a year.
    fn skip_event(&mut self) -> io::Result<()> {
        loop {
            let mut pairs = self.buffer[self.at..].windows(2);
            if let Some(found) = pairs.position(|two| matches!(two, [b'\n', b'{' | b'2'])) {
                self.at += found;
                return Ok(());
            }
            self.at = self.buffer.len().saturating_sub(1);
            if !self.read_more()? {
                self.at = self.buffer.len();
                return Ok(());
            }
        }
    }

    fn take(&mut self, use_value: impl FnMut(&[u8]) -> Result<usize, Stop>) -> io::Result<()> {
        self.try_take(use_value)?.map_err(|stop| self.error(stop.why()))
    }

    /// Calls `use_value` with the buffered input, and consumes as many bytes as it has used.
    fn try_take(
        &mut self,
        mut use_value: impl FnMut(&[u8]) -> Result<usize, Stop>,
    ) -> io::Result<Result<(), Stop>> {
        loop {
            let rest = &self.buffer[self.at..];
            // serde calls a number invalid that ends with its sign, point or exponent.
            let whole =
                rest.iter().rposition(|byte| !b"+-.eE".contains(byte)).map_or(0, |at| at + 1);
            match use_value(&rest[..whole]) {
                Ok(length) => {
                    self.at += length;
                    return Ok(Ok(()));
                }
                Err(Stop::Short) if self.read_more()? => {}
                Err(stop) => return Ok(Err(stop)),
            }
        }
    }

    fn is_outer(&mut self) -> io::Result<bool> {
        let mut is_outer = false;
        let read = self.try_take(|bytes| {
            let (Text(name), _) = parse(&bytes[1..])?;
            is_outer = LISTS.into_iter().chain(BESIDE_LISTS.split(' ')).any(|it| it == name);
            Ok(0)
        })?;
        Ok(read.is_ok() && is_outer)
    }

    fn outer(&mut self, log: &mut Log, is_inner: bool) -> io::Result<()> {
        self.at += 1;
        let (mut name, mut page, calls) = (String::new(), Page::default(), log.calls.len());
        while self.peek()? != Some(b'}') {
            self.take(|bytes| {
                let length;
                (name, length) = parse(bytes)?;
                Ok(length)
            })?;
            let first = self.peek()?;
            page.list = page.list.or(PAGED.into_iter().find(|list| *list == name));
            page.has_next |= name.eq_ignore_ascii_case("NextToken") && first == Some(b'"');
            match (&*name, first) {
                (list, Some(b'[')) if LISTS.contains(&list) => page.rows += self.array(log)?,
                (list, _) if LISTS.contains(&list) => {
                    return Err(self.error("the events are no array"));
                }
                ("ResultSet", Some(b'{')) if !is_inner => self.outer(log, true)?,
                ("status" | "QueryStatus" | "statistics" | "QueryStatistics", _) => {
                    self.take(|bytes| {
                        let (value, length) = parse::<Value>(bytes)?;
                        let total = value["recordsMatched"]
                            .as_f64()
                            .or(value["TotalResultsCount"].as_f64());
                        page.total = page.total.or(total.map(|it| it as u64));
                        match value.as_str() {
                            None | Some("Complete" | "FINISHED") => Ok(length),
                            Some(_) => Err(Stop::Invalid("the query had not finished")),
                        }
                    })?
                }
                _ => self.take(|bytes| Ok(parse::<IgnoredAny>(bytes)?.1))?,
            }
        }
        self.at += 1;
        let last = log.calls[calls..].last().filter(|_| page.list == Some("Events"));
        page.region = last.map(|call| log.sources[call.source as usize].region.clone());
        log.pages.add(page);
        Ok(())
    }

    /// Returns the number of items.
    fn array(&mut self, log: &mut Log) -> io::Result<u64> {
        let mut items = 0;
        self.at += 1;
        while self.peek()? != Some(b']') {
            self.take(|bytes| add_event(log, bytes))?;
            items += 1;
        }
        self.at += 1;
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_line_is_named_and_costs_no_other_line() {
        let good = r#"{"eventSource":"s3.amazonaws.com"}"#;
        for bad in (1..good.len()).map(|cut| &good[..cut]).chain(["text", "{]"]) {
            let (mut log, text) = (Log::default(), [good, bad, good, good, bad].join("\n"));
            let error = read(&mut log, &mut text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(&format!("after {} bytes", good.len() + 1)), "{error}");
            assert_eq!(
                [log.skipped["events of other services"], log.skipped["damaged places"]],
                [3, 2]
            );
        }
    }

    #[test]
    fn a_read_can_end_at_any_byte() {
        let text = r#"{"NextToken":null,"Records":[{"a":[-1.5e+3,true],"eventSource":"é\u00e9"}]}"#;
        for cut in 0..text.len() {
            let (mut log, (head, mut rest)) = (Log::default(), text.as_bytes().split_at(cut + 1));
            let mut stream = Stream { input: &mut rest, buffer: head.into(), at: 0, passed: 0 };
            assert!(stream.is_outer().unwrap());
            stream.outer(&mut log, false).unwrap();
            assert_eq!(log.skipped["events of other services"], 1);
            assert!(
                cut == 0 || read(&mut log, &mut &head[..cut]).is_err(),
                "a file of {cut} bytes"
            );
        }
    }
}
