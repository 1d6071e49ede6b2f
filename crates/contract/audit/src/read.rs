//! Reading the trail: once with a filter, or continuously while it grows. Segments are streamed, so
//! memory use does not depend on the size of the trail.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use keyward_model::{DeniedBy, Reason, Timestamp, stored_texts};
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};

use crate::error::{Damage, ReadError};
use crate::files::{Files, SegmentFile};
use crate::recorded_token::{RecordedToken, TokenFilter};
use crate::scan::{ScanItem, SegmentScanner};
use crate::segment::{self, DamageKind};
use crate::wanted::wanted_names;
use crate::{json, ring};

/// The order of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// From the oldest to the newest record.
    #[default]
    OldestFirst,
    /// From the newest to the oldest record.
    NewestFirst,
}

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallOutcome {
    /// Without an error.
    Success,
    /// With any error.
    Failure,
    /// With the error `AccessDenied`, unless the call is waiting for approval.
    Denied,
    /// With a request for approval that nobody has decided yet.
    Waiting(#[serde(with = "keyward_model::schema::Requires::<18>")] ()),
}

impl CallOutcome {
    /// Returns the outcome's name in requests.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Denied => "denied",
            Self::Waiting(()) => "waiting",
        }
    }
}

impl std::str::FromStr for CallOutcome {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = [Self::Success, Self::Failure, Self::Denied, Self::Waiting(())]
            .into_iter()
            .find(|outcome| outcome.name() == name);
        found.ok_or_else(|| {
            format!("'{name:.32}' is no outcome: use success, failure, denied or waiting")
        })
    }
}

/// Selects records. Criteria that are `None` match every record. A summary matches like the calls
/// that it lists.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    /// The sequence numbers.
    pub sequences: Option<Range<u64>>,
    /// Earliest time, inclusive.
    pub since: Option<Timestamp>,
    /// Latest time, exclusive.
    pub until: Option<Timestamp>,
    /// The caller's ARN. Also matches the sessions of a role, and those that a principal began.
    pub principal: Option<String>,
    /// A key, by ARN or id. Matches the record's resources and the keys in the request parameters.
    pub key: Option<String>,
    /// The operation, by AWS's name in any case. Also matches the action that a service asked about,
    /// such as `s3:GetObject` or `GetObject`.
    pub name: Option<String>,
    /// The error code, with or without `Exception` at its end. An error of IAM or STS also has the
    /// name that callers get over gRPC.
    pub error: Option<String>,
    /// How the call ended.
    pub outcome: Option<CallOutcome>,
    /// Maximum number of records.
    pub limit: Option<usize>,
    /// The order of the records.
    pub order: Order,
    /// The issuer and the subject. Nodes send it beside the filter, whose encoding lacks it.
    #[serde(skip)]
    pub token: TokenFilter,
    /// Makes a page have the events that this account may read, instead of records. Nodes send it beside the filter too.
    #[serde(skip)]
    pub account: Option<keyward_model::AccountId>,
}

/// A record from the trail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrailEntry {
    /// The record's sequence number.
    pub sequence: u64,
    /// The record as JSON, without its line break.
    pub line: String,
}

/// The fields of a record that filters use.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FilterFields<'a> {
    #[serde(borrow)]
    event_time: Cow<'a, str>,
    #[serde(borrow)]
    event_name: Cow<'a, str>,
    error_code: Option<Cow<'a, str>>,
    #[serde(borrow)]
    user_identity: RecordedIdentity<'a>,
    #[serde(borrow)]
    resources: Vec<Resource<'a>>,
    #[serde(borrow)]
    request_parameters: Option<FilterParameters<'a>>,
    service_event_details: Option<EventDetails>,
    additional_event_data: AdditionalData,
}

#[derive(Deserialize)]
struct AdditionalData {
    keyward: OwnData,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OwnData {
    error_code: Option<String>,
    #[serde(default)]
    waits_for_approval: bool,
}

#[derive(Deserialize)]
struct EventDetails {
    /// The calls that a summary stands for.
    #[serde(default)]
    calls: Vec<SummarizedCalls>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SummarizedCalls {
    principal_arn: Option<String>,
    event_name: String,
    error_code: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RecordedIdentity<'a> {
    arn: Option<Cow<'a, str>>,
    identity_provider: Option<Cow<'a, str>>,
    user_name: Option<Cow<'a, str>>,
    session_context: Option<serde_json::Value>,
}

impl RecordedIdentity<'_> {
    fn token(&self) -> Option<RecordedToken<'_>> {
        let caller = self.identity_provider.as_deref().zip(self.user_name.as_deref());
        RecordedToken::of_parts(caller, self.session_context.as_ref())
    }
}

#[derive(Deserialize)]
struct Resource<'a> {
    #[serde(borrow, rename = "ARN")]
    arn: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FilterParameters<'a> {
    action_name: Option<Cow<'a, str>>,
    key_id: Option<Cow<'a, str>>,
    target_key_id: Option<Cow<'a, str>>,
    source_key_id: Option<Cow<'a, str>>,
    destination_key_id: Option<Cow<'a, str>>,
}

/// A filter whose times are also available in the text format of records.
pub struct CompiledFilter {
    criteria: Filter,
    since: Option<String>,
    until: Option<String>,
    /// Texts that every matching line has. Looking for them is much cheaper than parsing.
    needles: Vec<Finder<'static>>,
    /// Whether only sequence numbers select, as for a copy. No line needs to be parsed then.
    is_range: bool,
}

impl CompiledFilter {
    /// Prepares a filter for many records.
    #[must_use]
    pub fn new(filter: Filter) -> Self {
        // All times in records have the same format, in which the order of the texts is the order
        // of the times.
        let text = |time: Option<Timestamp>| time.map(json::iso_8601_text);
        let (since, until) = (text(filter.since), text(filter.until));
        let needles = wanted_names(&filter).map(|text| Finder::new(text).into_owned()).collect();
        let is_range = filter.token.is_empty()
            && matches!(
                filter,
                Filter {
                    sequences: Some(_),
                    since: None,
                    until: None,
                    principal: None,
                    key: None,
                    name: None,
                    error: None,
                    outcome: None,
                    limit: _,
                    order: _,
                    token: _,
                    account: _,
                }
            );
        Self { criteria: filter, since, until, needles, is_range }
    }

    /// Returns the line of a record, if it matches. Fails if it is no record although its checksum matches.
    pub fn select<'a>(&self, sequence: u64, line: &'a [u8]) -> Result<Option<&'a str>, DamageKind> {
        if !self.includes(sequence) || !self.may_match(line) {
            return Ok(None);
        }
        let line = std::str::from_utf8(line).map_err(|_| DamageKind::Format)?;
        Ok((self.is_range || self.matches(line).ok_or(DamageKind::Format)?).then_some(line))
    }

    fn may_match(&self, line: &[u8]) -> bool {
        self.needles.iter().all(|needle| needle.find(line).is_some())
    }

    fn includes(&self, sequence: u64) -> bool {
        self.criteria.sequences.as_ref().is_none_or(|range| range.contains(&sequence))
    }

    /// Returns whether a record matches, or `None` if the line is not a record although its
    /// checksum matches.
    fn matches(&self, line: &str) -> Option<bool> {
        let Filter { principal, key, name, error, token, .. } = &self.criteria;
        let fields: FilterFields<'_> = serde_json::from_str(line).ok()?;
        let matches = |wanted: &Option<String>, found: Option<&str>| {
            wanted.as_deref().is_none_or(|wanted| found == Some(wanted))
        };
        let (time, waits) =
            (&*fields.event_time, fields.additional_event_data.keyward.waits_for_approval);
        let has_outcome = |error_code: Option<&str>| {
            let names = [error_code, fields.additional_event_data.keyward.error_code.as_deref()];
            let is_named = |wanted: &str| {
                let stem = wanted.trim_end_matches("Exception");
                names.iter().flatten().any(|name| name.trim_end_matches("Exception") == stem)
            };
            error.as_deref().is_none_or(is_named)
                && self.criteria.outcome.is_none_or(|outcome| match outcome {
                    CallOutcome::Success => error_code.is_none(),
                    CallOutcome::Failure => error_code.is_some(),
                    CallOutcome::Denied => error_code == Some("AccessDenied") && !waits,
                    CallOutcome::Waiting(()) => waits,
                })
        };
        let has_name = name.as_deref().is_none_or(|name| fields.has_name(name));
        let has_principal = matches(principal, fields.user_identity.arn.as_deref())
            || fields.user_identity.session_context.as_ref().is_some_and(|session| {
                matches(principal, session["sessionIssuer"]["arn"].as_str())
                    || matches(principal, session["sourceIdentity"].as_str())
            });
        let is_selected = match fields.service_event_details.as_ref().map(|all| &all.calls[..]) {
            None | Some([]) => {
                has_name && has_principal && has_outcome(fields.error_code.as_deref())
            }
            Some(summarized) => summarized.iter().any(|calls| {
                (has_name || name.as_deref().is_some_and(|name| is_same(name, &calls.event_name)))
                    && matches(principal, calls.principal_arn.as_deref())
                    && has_outcome(calls.error_code.as_deref())
            }),
        };
        Some(
            is_selected
                && (token.is_empty() || token.matches(fields.user_identity.token()))
                && self.since.as_deref().is_none_or(|since| time >= since)
                && self.until.as_deref().is_none_or(|until| time < until)
                && key.as_deref().is_none_or(|key| fields.uses_key(key)),
        )
    }
}

/// Returns the current name of an event. Both filters and records can have the old name of an RPC.
fn current_event_name(name: &str) -> &str {
    let renamed =
        keyward_model::RENAMED_RPCS.iter().find(|(old, _)| old.eq_ignore_ascii_case(name));
    renamed.map_or(name, |(_, current)| current)
}

fn is_same(name: &str, other: &str) -> bool {
    current_event_name(name).eq_ignore_ascii_case(current_event_name(other))
}

impl FilterFields<'_> {
    fn has_name(&self, wanted: &str) -> bool {
        let action = self.request_parameters.as_ref().and_then(|all| all.action_name.as_deref());
        let action = action.filter(|_| self.event_name == "AuthorizeRequest");
        let short = action.and_then(|action| action.rsplit(':').next());
        [Some(&*self.event_name), action, short].iter().flatten().any(|name| is_same(name, wanted))
    }

    fn uses_key(&self, key: &str) -> bool {
        // A key id matches every ARN that ends with the id.
        let identifies = |text: &str| match (text.rsplit_once(":key/"), key.rsplit_once(":key/")) {
            (Some((_, id)), None) => id == key,
            // A bare key id matches only if no resource gives the key's full ARN, which says whose
            // key it is.
            (None, Some((_, id))) => {
                id == text && !self.resources.iter().any(|it| it.arn.ends_with(id))
            }
            (Some(_), Some(_)) | (None, None) => text == key,
        };
        let parameters = self.request_parameters.iter().flat_map(|parameters| {
            [
                &parameters.key_id,
                &parameters.target_key_id,
                &parameters.source_key_id,
                &parameters.destination_key_id,
            ]
        });
        self.resources.iter().any(|resource| identifies(&resource.arn))
            || parameters.flatten().any(|text| identifies(text))
    }
}

/// Returns the `eventTime` of a record, without parsing the rest. The order of these texts is the
/// order of the times.
#[must_use]
pub fn event_time(line: &str) -> Option<&str> {
    // A caller's text cannot contain this pattern, because its quotes are escaped.
    static BEFORE: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new("},\"eventTime\":\""));
    let start = BEFORE.find(line.as_bytes())? + BEFORE.needle().len();
    Some(line[start..].split_once('"')?.0)
}

/// Returns why the call of a record has failed, and what that reason is about.
#[must_use]
pub fn recorded_reason(record: &serde_json::Value) -> (Reason, Option<&str>) {
    let own = &record["additionalEventData"]["keyward"];
    if let Some(name) = own["reason"].as_str() {
        return (Reason::named(name), own["reasonSubject"].as_str());
    }
    let code = own["errorCode"].as_str().or(record["errorCode"].as_str());
    stored_texts::reason(
        code.unwrap_or_default(),
        record["errorMessage"].as_str().unwrap_or_default(),
    )
}

/// Returns the cause of the denial in a record, and the action and the resource that its message names.
#[must_use]
pub fn recorded_denial(record: &serde_json::Value) -> (DeniedBy, Option<(&str, Option<&str>)>) {
    let own = &record["additionalEventData"]["keyward"];
    if own["reason"].is_null() {
        let message = record["errorMessage"].as_str().unwrap_or_default();
        return (stored_texts::denied_by(message), stored_texts::denied(message));
    }
    let denied = &own["denied"];
    let by = serde::Deserialize::deserialize(&denied["by"]).unwrap_or(DeniedBy::FixedRule);
    (by, denied["action"].as_str().map(|action| (action, denied["resource"].as_str())))
}

/// Returns the first sequence number of each segment in a directory.
pub fn list(files: &dyn Files, dir: &Path) -> Result<Vec<u64>, ReadError> {
    let names = || files.list(dir).map_err(ReadError::file("list", dir.to_owned()));
    // One listing can miss both names of a segment that is being compressed.
    Ok(segment::first_sequences(&[names()?, names()?].concat()))
}

/// Returns the first sequence number of each segment, and of its successor.
pub fn segments(files: &dyn Files, dir: &Path) -> Result<Vec<(u64, Option<u64>)>, ReadError> {
    let firsts = list(files, dir)?;
    let nexts = firsts.iter().skip(1).copied().map(Some).chain([None]);
    Ok(firsts.iter().copied().zip(nexts).collect())
}

/// Opens the segment that begins with the record `first`.
pub fn open_segment(
    files: &dyn Files,
    dir: &Path,
    first: u64,
    next_segment: Option<u64>,
) -> Result<Option<SegmentScanner>, ReadError> {
    let path = segment::path(dir, first);
    match segment::open(files, dir, first) {
        Ok((path, file)) => Ok(Some(SegmentScanner::new(path, file, first, next_segment))),
        // The segment was removed after the directory was listed.
        Err(_) if !list(files, dir)?.contains(&first) => Ok(None),
        Err(source) => Err(ReadError::File { what: "open", path, source }),
    }
}

/// Reads the existing records of the trail in a directory. Damage is returned as an item and does
/// not end the iteration. Blocks on the disk.
///
/// # Errors
/// [`ReadError::File`] if the directory cannot be listed.
pub fn read(files: Arc<dyn Files>, dir: &Path, filter: Filter) -> Result<TrailReader, ReadError> {
    let mut segments = segments(&*files, dir)?;
    if let Some(Range { start, end }) = filter.sequences {
        segments.retain(|(first, next)| *first < end && next.is_none_or(|next| next > start));
    }
    Ok(TrailReader::new(files, dir, segments, filter))
}

/// Returns the record of the call with this request id, as JSON. Searches the newest segment first,
/// and further ones while `goes_on` returns true. Blocks on the disk.
pub fn find_request(
    files: &dyn Files,
    dir: &Path,
    id: &str,
    goes_on: &dyn Fn() -> bool,
) -> Result<Option<String>, ReadError> {
    let to_error = || ReadError::file("read", dir.to_owned());
    // A caller can put another call's id into its own parameters.
    let is_wanted = |line: &&str| {
        line.contains(id)
            && serde_json::from_str::<serde_json::Value>(line)
                .is_ok_and(|record| record["requestID"] == id)
    };
    let search = |scanner: &mut SegmentScanner| loop {
        match scanner.next(false).map_err(to_error())? {
            ScanItem::Record(_) => {
                if let Some(line) = std::str::from_utf8(scanner.line()).ok().filter(is_wanted) {
                    return Ok::<_, ReadError>(Some(line.to_owned()));
                }
            }
            ScanItem::Damage(_) => {}
            ScanItem::End => return Ok(None),
        }
    };
    let mut next = None;
    for first in list(files, dir)?.into_iter().rev().take_while(|_| goes_on()) {
        let Some(mut scanner) = open_segment(files, dir, first, next)? else { continue };
        let mut found = search(&mut scanner)?;
        // The newest records are only in the ring.
        if found.is_none()
            && next.is_none()
            && let Some(mut ring) = ring::scan(files, dir, scanner.expected()).map_err(to_error())?
        {
            found = search(&mut ring)?;
        }
        if found.is_some() {
            return Ok(found);
        }
        next = Some(first);
    }
    Ok(None)
}

/// An iterator over records, which [`read()`] returns.
pub struct TrailReader {
    files: Arc<dyn Files>,
    dir: PathBuf,
    /// The segments still to be read: the first sequence number of each, and of its successor.
    segments: VecDeque<(u64, Option<u64>)>,
    /// How many more records may be returned.
    left: usize,
    filter: CompiledFilter,
    /// The first sequence number that no segment contains. Known once the last segment was scanned.
    ring_start: Option<u64>,
    scanner: Option<SegmentScanner>,
    reverse: Option<ReverseSegment>,
    /// See [`Self::starting_at`].
    start: Option<Bookmark>,
}

/// Where a record begins in its segment.
#[derive(Clone, Copy, Debug)]
pub struct Bookmark {
    /// The record's sequence number.
    pub sequence: u64,
    pub(crate) offset: u64,
}

/// A segment that is read from its end.
struct ReverseSegment {
    path: PathBuf,
    file: Arc<dyn SegmentFile>,
    /// The items that were not returned yet, in the order of the file.
    items: Vec<IndexedItem>,
    /// The sequence number after the last record.
    expected: u64,
    /// The segment to read after this one, if it is already open.
    older: Option<Box<Self>>,
}

enum IndexedItem {
    Record { sequence: u64, offset: u64, bytes: usize },
    Damage(Damage),
}

impl Iterator for TrailReader {
    type Item = Result<TrailEntry, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        let item = match self.filter.criteria.order {
            Order::OldestFirst => self.next_forwards(),
            Order::NewestFirst => self.next_backwards(),
        };
        match item.transpose()? {
            Ok(entry) => {
                self.left -= 1;
                Some(Ok(entry))
            }
            Err(error) => {
                // Reading continues with the next segment. Backwards, it has advanced already.
                if matches!(error, ReadError::File { .. }) {
                    self.scanner = None;
                }
                Some(Err(error))
            }
        }
    }
}

impl TrailReader {
    /// Reads the matching records of these segments.
    pub fn new(
        files: Arc<dyn Files>,
        dir: &Path,
        segments: Vec<(u64, Option<u64>)>,
        filter: Filter,
    ) -> Self {
        Self {
            files,
            dir: dir.to_owned(),
            // The ring only follows the newest segment.
            ring_start: segments.last().and_then(|(_, next)| *next),
            segments: segments.into(),
            left: filter.limit.unwrap_or(usize::MAX),
            filter: CompiledFilter::new(filter),
            scanner: None,
            reverse: None,
            start: None,
        }
    }

    /// Lets a search from the oldest record on skip what precedes a bookmark in its first segment.
    #[must_use]
    pub fn starting_at(self, start: Option<Bookmark>) -> Self {
        Self { start, ..self }
    }

    /// Returns the place of the next record, unless the reader has left the segments.
    #[must_use]
    pub fn bookmark(&self) -> Option<Bookmark> {
        let scanner = self.scanner.as_ref().filter(|it| it.path() != ring::path(&self.dir))?;
        scanner.bookmark()
    }

    fn next_forwards(&mut self) -> Result<Option<TrailEntry>, ReadError> {
        loop {
            let Some(scanner) = &mut self.scanner else {
                let Some((first, next)) = self.segments.pop_front() else { return Ok(None) };
                self.scanner = open_segment(&*self.files, &self.dir, first, next)?;
                if let Some((scanner, start)) = self.scanner.as_mut().zip(self.start.take()) {
                    scanner.go_to(start);
                }
                continue;
            };
            let end = self.filter.criteria.sequences.as_ref().filter(|_| self.filter.is_range);
            if scanner.bookmark().zip(end).is_some_and(|(at, range)| at.sequence >= range.end) {
                return Ok(None);
            }
            let item = scanner.next(false);
            match item.map_err(|error| ReadError::file("read", scanner.path().to_owned())(error))? {
                ScanItem::Record(sequence) => {
                    let at = (scanner.path(), scanner.line_offset());
                    if let Some(entry) = filter_record(&self.filter, sequence, scanner.line(), at)?
                    {
                        return Ok(Some(entry));
                    }
                }
                ScanItem::Damage(damage) => return Err(damage.into()),
                ScanItem::End => {
                    let expected = scanner.expected();
                    self.scanner = None;
                    if self.segments.is_empty() && self.ring_start.is_none() {
                        self.ring_start = Some(expected);
                        let to_error = ReadError::file("read", ring::path(&self.dir));
                        self.scanner =
                            ring::scan(&*self.files, &self.dir, expected).map_err(to_error)?;
                    }
                }
            }
        }
    }

    fn next_backwards(&mut self) -> Result<Option<TrailEntry>, ReadError> {
        loop {
            let Some(reverse) = &mut self.reverse else {
                let Some((first, next)) = self.segments.pop_back() else { return Ok(None) };
                let scanner = open_segment(&*self.files, &self.dir, first, next)?;
                let to_error = || ReadError::file("read", segment::path(&self.dir, first));
                self.reverse = scanner
                    .map(|it| ReverseSegment::new(it, &self.filter))
                    .transpose()
                    .map_err(to_error())?;
                // The newest records are only in the ring, so the ring is read before the last
                // segment.
                if self.ring_start.is_none()
                    && let Some(segment) = &mut self.reverse
                {
                    self.ring_start = Some(segment.expected);
                    let scanner = ring::scan(&*self.files, &self.dir, segment.expected)
                        .map_err(ReadError::file("read", ring::path(&self.dir)))?;
                    if let Some(mut newest) = scanner
                        .map(|it| ReverseSegment::new(it, &self.filter))
                        .transpose()
                        .map_err(to_error())?
                    {
                        std::mem::swap(segment, &mut newest);
                        segment.older = Some(Box::new(newest));
                    }
                }
                continue;
            };
            match reverse.items.pop() {
                Some(IndexedItem::Record { sequence, .. }) if !self.filter.includes(sequence) => {}
                Some(IndexedItem::Record { sequence, offset, bytes }) => {
                    let mut line = vec![0; bytes];
                    let to_error = ReadError::file("read", reverse.path.clone());
                    reverse.file.read_at(offset, &mut line).map_err(to_error)?;
                    if let Some(entry) =
                        filter_record(&self.filter, sequence, &line, (&reverse.path, offset))?
                    {
                        return Ok(Some(entry));
                    }
                }
                Some(IndexedItem::Damage(damage)) => return Err(damage.into()),
                None => self.reverse = reverse.older.take().map(|older| *older),
            }
        }
    }
}

impl ReverseSegment {
    /// Scans the segment once and stores the positions of the records that may match.
    fn new(mut scanner: SegmentScanner, filter: &CompiledFilter) -> io::Result<Self> {
        let mut items = Vec::new();
        loop {
            match scanner.next(false)? {
                ScanItem::Record(_) if !filter.may_match(scanner.line()) => {}
                ScanItem::Record(sequence) => items.push(IndexedItem::Record {
                    sequence,
                    offset: scanner.line_offset(),
                    bytes: scanner.line().len(),
                }),
                ScanItem::Damage(damage) => items.push(IndexedItem::Damage(damage)),
                ScanItem::End => break,
            }
        }
        let (path, file) = (scanner.path().to_owned(), scanner.file());
        Ok(Self { path, file, items, expected: scanner.expected(), older: None })
    }
}

/// Returns the record if it matches the filter.
fn filter_record(
    filter: &CompiledFilter,
    sequence: u64,
    line: &[u8],
    (file, offset): (&Path, u64),
) -> Result<Option<TrailEntry>, ReadError> {
    let selected = filter.select(sequence, line);
    let selected = selected.map_err(|kind| Damage { file: file.to_owned(), offset, kind })?;
    Ok(selected.map(|line| TrailEntry { sequence, line: line.to_owned() }))
}

/// Follows the trail in a directory. Returns the records after the sequence number `after`, or only
/// new records if `after` is `None`. Each record is available some milliseconds after its call was
/// completed. The filter's order and limit are ignored. Blocks on the disk.
///
/// # Errors
/// [`ReadError::File`] if the directory cannot be read.
pub fn follow(
    files: Arc<dyn Files>,
    dir: &Path,
    filter: Filter,
    after: Option<u64>,
) -> Result<TrailFollower, ReadError> {
    let filter = CompiledFilter::new(filter);
    let dir = dir.to_owned();
    let mut follower = TrailFollower { files, dir, filter, wanted: 0, current: None };
    match after {
        Some(after) => follower.wanted = after + 1,
        None => follower.go_to_end()?,
    }
    Ok(follower)
}

/// Returns new records as they are written. Created by [`follow`].
pub struct TrailFollower {
    files: Arc<dyn Files>,
    dir: PathBuf,
    filter: CompiledFilter,
    /// The smallest sequence number to return next.
    wanted: u64,
    /// The current segment: its first sequence number and its scanner.
    current: Option<(u64, SegmentScanner)>,
}

impl TrailFollower {
    /// Returns the next record, or `None` if there is no new record yet. In that case, call it
    /// again later.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] is returned once, and the next call continues after the damage. After
    /// [`ReadError::File`] a later call may succeed.
    pub fn poll_next(&mut self) -> Result<Option<TrailEntry>, ReadError> {
        loop {
            let Some(sequence) = self.advance()? else { return Ok(None) };
            let Some((_, scanner)) = &self.current else {
                unreachable!("the record is in the current segment")
            };
            let at = (scanner.path(), scanner.line_offset());
            if let Some(entry) = filter_record(&self.filter, sequence, scanner.line(), at)? {
                return Ok(Some(entry));
            }
        }
    }

    fn go_to_end(&mut self) -> Result<(), ReadError> {
        self.wanted = list(&*self.files, &self.dir)?.last().copied().unwrap_or(0);
        loop {
            match self.advance() {
                Ok(Some(_)) | Err(ReadError::Damaged(_)) => {}
                Ok(None) => return self.skip_ring(),
                Err(error) => return Err(error),
            }
        }
    }

    /// Skips the records that only the ring has now. They will be written to the segment later, but
    /// they are not new.
    fn skip_ring(&mut self) -> Result<(), ReadError> {
        let Some((_, segment)) = &self.current else { return Ok(()) };
        let scanner = ring::scan(&*self.files, &self.dir, segment.expected())
            .map_err(ReadError::file("read", ring::path(&self.dir)))?;
        if let Some(mut scanner) = scanner {
            let to_error = || ReadError::file("read", self.dir.clone());
            while let ScanItem::Record(sequence) = scanner.next(false).map_err(to_error())? {
                self.wanted = sequence + 1;
            }
        }
        Ok(())
    }

    /// Advances to the next record, whether it matches the filter or not, and returns its sequence
    /// number.
    fn advance(&mut self) -> Result<Option<u64>, ReadError> {
        // The first sequence number of the segment after the current one, once it exists.
        let mut next_segment = None;
        loop {
            if self.current.is_none() && !self.open_wanted()? {
                return Ok(None);
            }
            let Some((first, scanner)) = &mut self.current else { unreachable!("opened above") };
            let to_error = ReadError::file("read", self.dir.clone());
            match scanner.next(next_segment.is_none()).map_err(to_error)? {
                ScanItem::Record(sequence) if sequence < self.wanted => {}
                ScanItem::Record(sequence) => {
                    self.wanted = sequence + 1;
                    return Ok(Some(sequence));
                }
                ScanItem::Damage(damage) => return Err(damage.into()),
                ScanItem::End if next_segment.is_some() => {
                    self.wanted = self.wanted.max(next_segment.take().unwrap_or(0));
                    self.current = None;
                }
                // If the next segment exists, this one is complete. It may have grown since it was
                // read, so it is read to its end before the next one is opened.
                ScanItem::End => {
                    let firsts = list(&*self.files, &self.dir)?;
                    match firsts.iter().find(|next| **next > *first) {
                        Some(next) => {
                            next_segment = Some(*next);
                            scanner.set_next_segment(*next);
                        }
                        None => return self.reopen().map(|()| None),
                    }
                }
            }
        }
    }

    /// Opens the segment with the next sequence number, or the first segment after it. Returns
    /// whether there is such a segment.
    fn open_wanted(&mut self) -> Result<bool, ReadError> {
        let firsts = list(&*self.files, &self.dir)?;
        let at = firsts.partition_point(|first| *first <= self.wanted).saturating_sub(1);
        let Some(first) = firsts.get(at) else { return Ok(false) };
        if self.wanted > 0 && *first > self.wanted {
            // Retention has deleted records that this reader had not read yet.
            let expected = std::mem::replace(&mut self.wanted, *first);
            let kind = DamageKind::Missing { expected, found: *first };
            return Err(Damage { file: segment::path(&self.dir, *first), offset: 0, kind }.into());
        }
        self.current =
            open_segment(&*self.files, &self.dir, *first, None)?.map(|scanner| (*first, scanner));
        Ok(self.current.is_some())
    }

    /// Reopens the current segment, since after a failure another file may have replaced it.
    fn reopen(&mut self) -> Result<(), ReadError> {
        let Some((first, scanner)) = &mut self.current else { return Ok(()) };
        match segment::open(&*self.files, &self.dir, *first) {
            Ok((_, file)) => scanner.replace_file(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.current = None,
            Err(source) => {
                return Err(ReadError::File {
                    what: "open",
                    path: scanner.path().to_owned(),
                    source,
                });
            }
        }
        Ok(())
    }
}
