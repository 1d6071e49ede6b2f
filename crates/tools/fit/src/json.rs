//! Splits JSON of any size into events: one after the other, in an array, or in `Records` or `Events`.

use std::io::{self, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::event::{Event, KMS, Text};
use crate::log::Log;

const EVENT_BYTES_MAX: usize = 4 << 20;
const READ_BYTES: usize = 256 << 10;
const USUAL_EVENT_BYTES: usize = 3 << 10;
/// The members of an object around events. The first two have the events.
const OUTER_MEMBERS: [&str; 4] = ["Records", "Events", "NextToken", "ResponseMetadata"];

/// Why a value was not taken. serde's own message would quote the file.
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
        Err(error) if error.is_data() => Err(Stop::Invalid("this is no CloudTrail event")),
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
    #[derive(Deserialize)]
    struct Other<'a> {
        #[serde(borrow, rename = "eventSource")]
        source: Text<'a>,
    }
    // Other services give the same members other types.
    let (event, length) = parse_event(bytes).or_else(|stop| match parse::<Other<'_>>(bytes)? {
        (Other { source }, length) if source.0 != KMS => {
            Ok((Event { event_source: Some(source), ..Event::default() }, length))
        }
        _ => Err(stop),
    })?;
    match &event.wrapped {
        Some(inner) => add_event(log, inner.0.as_bytes()).map(drop).map_err(|stop| stop.why()),
        None => log.add(&event),
    }
    .map(|()| length)
    .map_err(Stop::Invalid)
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
            b'[' => stream.array(log)?,
            b'{' if stream.is_outer()? => stream.outer(log)?,
            _ => {
                if let Err(stop) = stream.try_take(|bytes| add_event(log, bytes))? {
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

    /// Goes to the next line that begins with an object.
    fn skip_event(&mut self) -> io::Result<()> {
        loop {
            if let Some(found) = self.buffer[self.at..].windows(2).position(|two| two == b"\n{") {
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

    /// Passes as many bytes as `use_value` has used.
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
            is_outer = OUTER_MEMBERS.contains(&&*parse::<Text<'_>>(&bytes[1..])?.0.0);
            Ok(0)
        })?;
        Ok(read.is_ok() && is_outer)
    }

    fn outer(&mut self, log: &mut Log) -> io::Result<()> {
        self.at += 1;
        let (mut name, mut is_page, mut has_next) = (String::new(), false, false);
        while self.peek()? != Some(b'}') {
            self.take(|bytes| {
                let length;
                (name, length) = parse(bytes)?;
                Ok(length)
            })?;
            let first = self.peek()?;
            is_page |= name == "Events";
            has_next |= name == "NextToken" && first == Some(b'"');
            match (OUTER_MEMBERS[..2].contains(&&*name), first) {
                (true, Some(b'[')) => self.array(log)?,
                (true, _) => return Err(self.error("the events are no array")),
                (false, _) => self.take(|bytes| Ok(parse::<IgnoredAny>(bytes)?.1))?,
            }
        }
        self.at += 1;
        log.has_last_page = log.has_last_page.max(is_page.then_some(!has_next));
        Ok(())
    }

    fn array(&mut self, log: &mut Log) -> io::Result<()> {
        self.at += 1;
        while self.peek()? != Some(b']') {
            self.take(|bytes| add_event(log, bytes))?;
        }
        self.at += 1;
        Ok(())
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
            stream.outer(&mut log).unwrap();
            assert_eq!(log.skipped["events of other services"], 1);
            assert!(
                cut == 0 || read(&mut log, &mut &head[..cut]).is_err(),
                "a file of {cut} bytes"
            );
        }
    }
}
