//! Fuzzes the readers of a trail's files and of its records.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use keyward_audit::chain::BodyHash;
use keyward_audit::compress::{Stream, compress};
use keyward_audit::testing::FaultyFiles;
use keyward_audit::{
    ChainHash, ChainHead, CommittedHeads, Files, Filter, Order, RecordedToken, Verification,
    cloudtrail_events, compatible_events, event_time, read, segment,
};

use crate::fuzz::{Replay, fuzz_with};
use crate::{recovery, ring, sync_mark};

/// What follows the chain hash in a record.
const BODIES: [&str; 4] = [
    r#"}},"eventTime":"2026-01-02T03:04:05.678Z","eventSource":"kms.amazonaws.com",
    "eventName":"CreateAlias","userIdentity":{"type":"IAMUser","accountId":"111122223333",
    "arn":"arn:aws:iam::111122223333:user/a"},"requestParameters":{"aliasName":"alias/a"},
    "resources":[{"accountId":"444455556666","ARN":"arn:aws:kms:eu-west-1:444455556666:key/k"}],
    "recipientAccountId":"111122223333","tlsDetails":{"tlsVersion":"none"}"#,
    r#"}},"eventTime":"2026-01-02T03:04:06.000Z","eventSource":"sts.amazonaws.com",
    "eventName":"AssumeRole","errorCode":"NotFoundException","userIdentity":{"type":"AssumedRole",
    "arn":"arn:aws:sts::111122223333:assumed-role/r/s","principalId":"A:s","sessionContext":{
    "webIdFederationData":{"federatedProvider":"a:oidc-provider/b","attributes":{"b:sub":"c"}}}},
    "requestParameters":{"tags.member.1.Key":"a","durationSeconds":"900","policyArns":""},
    "responseElements":{"accessKeyId":"A"},"resources":[]"#,
    r#"}},"eventTime":"2026-01-02T03:04:07Z","eventName":"DeleteKey","eventType":"AwsServiceEvent",
    "userIdentity":{},"serviceEventDetails":{"accountId":"111122223333"},
    "resources":[{"ARN":"arn:aws:kms:eu-west-1:111122223333:key/k"}]"#,
    r#"}},"eventTime":"2026-01-02T03:04:08Z","eventSource":"kms.amazonaws.com",
    "eventName":"CreateKey","userIdentity":{},"responseElements":{"keyId":"key/k"},"resources":[]"#,
];

/// Returns chained lines, and the head after each.
fn records() -> Vec<(Vec<u8>, ChainHead)> {
    let mut hash = ChainHash::default();
    let record = |(sequence, body): (u64, &str)| {
        let body = body.replace("\n    ", "").into_bytes();
        let mut buffer = [&[0; segment::BEFORE_BODY_BYTES][..], &body].concat();
        let start;
        (start, hash) = segment::frame(&mut buffer, BodyHash::new(&body), sequence, hash, 1, 7);
        (buffer.split_off(start), ChainHead { sequence, hash })
    };
    (1..).zip(BODIES).map(record).collect()
}

/// Corrects the checksum of each line that has one, as somebody who forges a trail would.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    const BEFORE: &[u8] = b"\"crc32\":\"";
    let mut bytes = bytes.to_vec();
    for line in bytes.split_mut(|byte| *byte == b'\n') {
        let at = memchr::memmem::find(line, BEFORE).map_or(line.len(), |at| at + BEFORE.len());
        if let Some((digits, [_, rest @ ..])) = line[at..].split_first_chunk_mut::<8>() {
            *digits = keyward_audit::json::hex_u32(crc32fast::hash(rest));
        }
    }
    bytes
}

/// An input is a segment, and after a byte 1 the ring. Checksums are corrected unless it ends with
/// a space.
#[test]
fn fuzz_audit_files() {
    let (records, dir) = (records(), Path::new("/audit"));
    let (header, line) =
        (segment::header(1, 1, ChainHash::default()), |at: usize| &records[at].0[..]);
    let committed = CommittedHeads { first: 1, heads: vec![records[1].1] };
    let samples = [
        [&header[..], line(0), line(1), b"\0\0\0 "].concat(),
        [&header[..], line(0), line(1), b"\x01", line(3), line(2)].concat(),
    ];
    fuzz_with(Replay { mutations: 50, edits: 50 }, &samples, |bytes| {
        let bytes = if bytes.ends_with(b" ") { bytes.to_vec() } else { with_checksums(bytes) };
        let disk = FaultyFiles::new();
        let paths = [segment::path(dir, 1), ring::path(dir)];
        for (path, content) in paths.iter().zip(bytes.splitn(2, |byte| *byte == 1)) {
            disk.put(path, content);
        }
        let entries = |filter| -> Vec<_> {
            read(Arc::new(disk.clone()), dir, filter).unwrap().flatten().collect()
        };
        let all = entries(Filter::default());
        assert!(all.is_sorted_by(|one, next| one.sequence < next.sequence));
        let name = Some("CreateAlias".to_owned());
        let some = entries(Filter { name, order: Order::NewestFirst, ..Filter::default() });
        assert!(some.iter().all(|entry| all.contains(entry)));
        let is_intact = Verification::new(&committed).run(&disk, dir).unwrap().findings.is_empty();
        for at in (0..2).filter(|_| is_intact) {
            assert_eq!(all[at].line.as_bytes(), line(at).trim_ascii_end());
        }
        drop(recovery::recover(&disk, dir, 1));
        is_intact
    });
}

#[test]
fn fuzz_audit_records() {
    let samples: Vec<_> = records().into_iter().map(|(line, _)| line).collect();
    fuzz_with(Replay::edits(1000), &samples, |bytes| {
        let line = String::from_utf8_lossy(bytes);
        std::hint::black_box(event_time(&line));
        let (events, compatible) = (cloudtrail_events(&line), compatible_events(&line));
        assert_eq!(events.is_empty(), compatible.is_empty());
        for event in &compatible {
            let token = RecordedToken::of(&event["userIdentity"]);
            assert!(token.is_none_or(|token| token.provider.ends_with(token.issuer)));
        }
        !events.is_empty()
    });
}

fn content(disk: &FaultyFiles, path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    Stream { file: disk.open(path, false).unwrap(), offset: 0 }.read_to_end(&mut bytes).unwrap();
    bytes
}

#[test]
fn fuzz_compressed_audit_segments() {
    let (disk, dir, (line, head)) = (FaultyFiles::new(), Path::new("/audit"), records().remove(0));
    let header = segment::header(1, 1, ChainHash::default());
    disk.put(&segment::path(dir, 1), &[&header[..], &line].concat());
    compress(&disk, dir, 1, || false).unwrap();
    let path = segment::compressed_path(dir, 1);
    let committed = CommittedHeads { first: 1, heads: vec![head] };
    fuzz_with(Replay { mutations: 50, edits: 100 }, &[content(&disk, &path)], |bytes| {
        disk.put(&path, bytes);
        let first = read(Arc::new(disk.clone()), dir, Filter::default()).unwrap().flatten().next();
        let is_intact = Verification::new(&committed).run(&disk, dir).unwrap().findings.is_empty();
        assert!(!is_intact || first.unwrap().line.as_bytes() == line.trim_ascii_end());
        is_intact
    });
}

#[test]
fn fuzz_audit_sync_marks() {
    let (disk, dir, head) = (FaultyFiles::new(), Path::new("/audit"), records()[0].1);
    let path = sync_mark::path(dir);
    disk.put(&path, &[]);
    sync_mark::SyncMark::create(&disk, dir, 1, head).unwrap();
    let both = content(&disk, &path);
    fuzz_with(Replay::SHORT, &[&both[..64], &both[..]], |bytes| {
        disk.put(&path, bytes);
        assert_eq!(sync_mark::read(&disk, dir, u64::MAX / 3), None);
        sync_mark::read(&disk, dir, 1) == Some(head)
    });
}
