//! Tests of the hash chain, and of queries in pages.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::testing::FaultyFiles;
use keyward_audit::{CommittedHeads, Files, Filter, Order, RealFiles, Record, Value, Verification};
use keyward_env::RealEnv;
use keyward_model::Timestamp;
use keyward_trail::{Trail, TrailConfig};

use crate::common::*;

/// A disk, and the heads that its node has committed.
struct Node {
    disk: FaultyFiles,
    committed: CommittedHeads,
}

impl Node {
    /// Returns a node with three runs of three records, in the segments 1, 4 and 7.
    fn new() -> Self {
        let committed = CommittedHeads { first: 1, heads: Vec::new() };
        let mut node = Self { disk: FaultyFiles::new(), committed };
        (0..3).for_each(|_| node.run(3));
        assert_eq!((node.verify().covered, node.verify().findings), (9, Vec::new()));
        node
    }

    fn run(&mut self, records: usize) {
        runtime().block_on(async {
            let (trail, _) = open(&(Arc::new(self.disk.clone()) as _), config(Path::new(DIR)));
            (0..records).for_each(|_| drop(append(&trail, "key").unwrap()));
            trail.flush();
            self.committed.heads.push(trail.checkpoint().head);
            trail.close().await.unwrap();
        });
    }

    fn edit(&self, first: u64, change: impl FnOnce(&mut Vec<String>)) {
        let text = String::from_utf8(self.disk.content(&path(first)).unwrap()).unwrap();
        let mut lines = text.lines().map(str::to_owned).collect();
        change(&mut lines);
        self.disk.put(&path(first), (lines.join("\n") + "\n").as_bytes());
    }

    fn downgrade(&self, first: u64) {
        self.edit(first, |lines| {
            for line in lines {
                let name = if line.contains("previous") { ",\"previous\":" } else { ",\"chain\":" };
                let at = line.find(name).unwrap();
                line.replace_range(at..at + name.len() + 66, "");
                *line = with_checksum(&line.replace("\"version\":2", "\"version\":1"));
            }
        });
    }

    fn verify(&self) -> Verification {
        Verification::new(&self.committed).run(&self.disk, Path::new(DIR)).unwrap()
    }

    #[track_caller]
    fn finds(&self, segment: u64, sequence: u64, problem: &str) {
        let findings = self.verify().findings;
        let found = findings.first().expect("a finding");
        assert_eq!((&found.file, found.sequence), (&path(segment), sequence), "{findings:?}");
        assert!(found.problem.contains(problem), "{findings:?}");
    }
}

fn path(first: u64) -> PathBuf {
    segment_path(Path::new(DIR), first)
}

fn with_checksum(line: &str) -> String {
    let at = line.find("crc32").unwrap() + 8;
    let crc = crc32fast::hash(&line.as_bytes()[at + 9..]);
    format!("{}{crc:08x}{}", &line[..at], &line[at + 8..])
}

#[test]
fn every_changed_byte_is_located_although_the_checksum_matches() {
    let node = Node::new();
    let (mut original, mut offset) = (String::new(), 0);
    node.edit(4, |lines| (original, offset) = (lines[2].clone(), lines[..2].concat().len() + 2));
    for at in original.find("\",\"sequence").unwrap()..original.len() {
        let mut bytes = original.clone().into_bytes();
        bytes[at] ^= 1;
        node.edit(4, |lines| lines[2] = with_checksum(std::str::from_utf8(&bytes).unwrap()));
        let found = &node.verify().findings[0];
        assert_eq!((&found.file, found.offset, found.sequence), (&path(4), offset as u64, 5));
    }
}

#[test]
fn removed_segments_are_found_unless_their_removal_is_committed() {
    for (removed, segment, problem) in [(1, 4, "missing"), (4, 1, "missing"), (7, 4, "ends here")] {
        let mut node = Node::new();
        node.disk.remove(&path(removed)).unwrap();
        node.finds(segment, removed, problem);
        node.committed.first = 4;
        assert_eq!(node.verify().findings.is_empty(), removed == 1);
    }
}

#[test]
fn new_heads_do_not_hide_a_rewritten_chain() {
    let mut node = Node::new();
    node.edit(7, |lines| lines.truncate(2));
    node.run(1);
    node.finds(8, 9, "committed record 9");
    node.run(2);
    node.finds(7, 7, "records 7 to 9 do not match");
}

#[test]
fn a_start_keeps_edited_last_records_as_evidence() {
    let mut node = Node::new();
    for suffix in ["jsonl.damaged", "jsonl.2.damaged"] {
        node.edit(7, |lines| lines.push(format!("{} {suffix}", lines[3])));
        node.run(0);
        node.disk.remove(&path(10)).unwrap();
        let kept = node.disk.content(&path(10).with_extension(suffix)).unwrap();
        assert!(kept.ends_with(format!("{suffix}\n").as_bytes()));
    }
}

#[test]
fn a_node_does_not_continue_the_trail_of_another_node() {
    let node = Node::new();
    let config = TrailConfig { node: 2, ..config(Path::new(DIR)) };
    let error = Trail::open(&RealEnv, Arc::new(node.disk.clone()), config).err().unwrap();
    assert!(error.to_string().contains("records of node 1, but this is node 2"), "{error}");
}

#[test]
fn a_replaced_current_segment_loses_no_record() {
    let node = Node::new();
    runtime().block_on(async {
        let (trail, _) = open(&(Arc::new(node.disk.clone()) as _), config(Path::new(DIR)));
        node.disk.put(&path(10), b"another file");
        append(&trail, "key").unwrap().await.unwrap();
        trail.close().await.unwrap();
    });
    assert!(node.verify().findings.is_empty() && node.verify().last.sequence >= 10);
    assert_eq!(
        node.disk.content(&path(10).with_extension("jsonl.damaged")).unwrap(),
        b"another file"
    );
}

#[test]
fn a_search_by_time_sees_a_repaired_segment() {
    let node = Node::new();
    let original = node.disk.content(&path(4)).unwrap();
    node.edit(4, |lines| {
        for line in &mut lines[1..] {
            *line = with_checksum(&line.replace("\"eventTime\":\"20", "\"eventTime\":\"19"));
        }
    });
    runtime().block_on(async {
        let (trail, _) = open(&(Arc::new(node.disk.clone()) as _), config(Path::new(DIR)));
        let filter = Filter { since: Some(Timestamp(1)), ..Filter::default() };
        assert_eq!(trail.query(&filter, &|| true).unwrap().records.len(), 6);
        node.disk.put(&path(4), &original);
        assert_eq!(trail.query(&filter, &|| true).unwrap().records.len(), 9);
    });
}

#[test]
fn a_query_continues_after_a_file_that_it_cannot_read() {
    let node = Node::new();
    node.disk.remove(&path(4)).unwrap();
    node.disk.put(&path(4).with_extension("jsonl.gz"), b"this is not a gzip file");
    for order in [Order::OldestFirst, Order::NewestFirst] {
        let filter = Filter { order, ..Filter::default() };
        let items = keyward_audit::read(Arc::new(node.disk.clone()), Path::new(DIR), filter);
        let (records, errors): (Vec<_>, Vec<_>) = items.unwrap().partition(Result::is_ok);
        assert_eq!((records.len(), errors.len()), (6, 1));
    }
}

#[test]
fn added_data_and_files_are_found() {
    let (node, other) = (Node::new(), Node::new());
    let mut next = String::new();
    node.edit(7, |lines| next = lines[1].clone());
    node.edit(4, |lines| lines.push(next));
    assert_eq!(node.verify().findings, [], "a disk failure can leave such a copy");
    node.edit(4, |lines| lines[4] = lines[4].replace("alice", "carol"));
    node.finds(4, 7, "after its last record");
    other.disk.put(&path(5), &node.disk.content(&path(4)).unwrap());
    other.finds(4, 5, "after its last record");
    node.disk.put(&path(4), &other.disk.content(&path(4)).unwrap());
    node.finds(4, 4, "does not continue");
}

#[test]
fn a_file_that_only_looks_like_a_segment_is_found() {
    let node = Node::new();
    node.disk.put(&path(0), b"{}\n");
    node.finds(0, 1, "name");
}

#[test]
fn the_ring_does_not_replace_committed_records() {
    let node = Node::new();
    let text = node.disk.content(&path(7)).unwrap();
    node.disk.put(&Path::new(DIR).join("audit.ring"), &text);
    node.disk.put(&path(7), &text[..text.len() - 1]);
    node.finds(7, 9, "ends here");
}

#[test]
fn a_dangling_link_does_not_hide_invented_old_records() {
    let (mut node, forger, dir) = (Node::new(), Node::new(), tempfile::tempdir().unwrap());
    let file = |first| segment_path(dir.path(), first);
    node.committed.first = 7;
    node.committed.heads.remove(0);
    std::fs::write(file(1), forger.disk.content(&path(1)).unwrap()).unwrap();
    std::os::unix::fs::symlink("nowhere", file(4)).unwrap();
    std::fs::write(file(7), node.disk.content(&path(7)).unwrap()).unwrap();
    let found = Verification::new(&node.committed).run(&RealFiles, dir.path()).unwrap();
    assert_eq!(Vec::from_iter(found.findings.into_iter().map(|one| one.file)), [file(4), file(7)]);
    let mut read = keyward_audit::read(Arc::new(RealFiles), dir.path(), Filter::default()).unwrap();
    assert!(read.any(|entry| entry.is_err()));
}

#[test]
fn a_request_of_a_service_is_found_by_its_action() {
    runtime().block_on(async {
        let (trail, _) = open(&(Arc::new(FaultyFiles::new()) as _), config(Path::new(DIR)));
        let (region, parameters) = (region(), [("actionName", Value::Str("s3:GetObject"))]);
        let record = Record::service_event("AuthorizeRequest", Timestamp(0), &region, &[]);
        drop(trail.append(&Record { parameters: Some(&parameters), ..record }).unwrap());
        for (name, found) in [("s3:GetObject", 1), ("getobject", 1), ("PutObject", 0)] {
            let filter = Filter { name: Some(name.to_owned()), ..Filter::default() };
            assert_eq!(all_pages(&trail, filter).len(), found);
        }
    });
}

#[test]
fn records_of_version_1_are_accepted_only_before_the_chain() {
    let mut node = Node::new();
    node.downgrade(7);
    node.finds(7, 7, "does not continue");
    node.downgrade(4);
    node.downgrade(1);
    node.finds(1, 1, "rewritten");
    node.committed.heads.clear();
    node.run(2);
    let found = node.verify();
    assert_eq!((found.unchained, found.covered, found.findings), (9, 11, Vec::new()));
}

#[test]
fn a_hole_after_a_power_failure_is_a_finding_only_in_committed_records() {
    for (hole, committed) in [(1, 2), (2, 2), (2, 3)] {
        let mut node = Node::new();
        node.committed.heads.truncate(committed);
        node.edit(7, |lines| lines[hole].replace_range(200..300, &"\0".repeat(100)));
        node.disk.put(&Path::new(DIR).join("audit.ring"), &[]);
        node.run(3);
        assert_eq!(node.verify().findings.is_empty(), committed == 2);
        let kept = path(6 + hole as u64).with_extension("jsonl.damaged");
        let kept = String::from_utf8(node.disk.content(&kept).unwrap()).unwrap();
        assert!(kept.contains("\"sequence\":9"));
    }
}

#[test]
fn the_head_has_only_synced_records_and_survives_a_failing_disk() {
    let mut node = Node::new();
    runtime().block_on(async {
        let (trail, _) = open(&(Arc::new(node.disk.clone()) as _), config(Path::new(DIR)));
        node.disk.set_faults(|faults| faults.failing_syncs = true);
        append(&trail, "key").unwrap().await.unwrap();
        health(&trail, false).await;
        assert_eq!(trail.checkpoint().head, node.committed.heads[2]);
        node.disk.set_faults(|faults| faults.failing_syncs = false);
        health(&trail, true).await;
        node.committed.heads.push(trail.checkpoint().head);
        assert!(node.disk.is_durable(trail.checkpoint().head.hash));
        node.disk = node.disk.crash(|_| 0);
    });
    node.run(20);
    assert_eq!((node.verify().covered, node.verify().findings), (30, Vec::new()));
}

/// Returns the sequence numbers in all pages. Each page reads only one segment.
fn all_pages(trail: &Trail, mut filter: Filter) -> Vec<u64> {
    let mut found = Vec::new();
    loop {
        let page = trail.query(&filter, &|| false).unwrap();
        assert!(page.damage.is_empty() && page.records.len() <= 3, "{page:?}");
        found.extend(page.records.iter().map(|entry| entry.sequence));
        let Some(remaining) = page.remaining else { return found };
        filter.sequences = Some(remaining);
    }
}

#[test]
fn compressed_segments_are_queried_and_verified_in_pages() {
    let (disk, dir) = (FaultyFiles::new(), Path::new(DIR));
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    runtime().block_on(async {
        let (trail, _) = open(&files, TrailConfig { compress: true, ..config(dir) });
        for sequence in 1..=40 {
            // The clock jumps ahead once, in the middle of a segment.
            let time = Timestamp(if sequence == 3 { 99 } else { sequence });
            drop(trail.append(&Record::service_event("RotateKey", time, &region(), &[])).unwrap());
        }
        trail.flush();
        let is_plain = |path: &&PathBuf| path.extension().unwrap() == "jsonl";
        wait_until("compression", || disk.names().iter().filter(is_plain).count() == 1).await;
        let filter = Filter { limit: Some(3), ..Filter::default() };
        assert_eq!(all_pages(&trail, filter.clone()), Vec::from_iter(1..=40));
        let newest = Filter { order: Order::NewestFirst, ..filter.clone() };
        assert_eq!(all_pages(&trail, newest), Vec::from_iter((1..=40).rev()));
        assert_eq!(all_pages(&trail, Filter { since: Some(Timestamp(39)), ..filter }), [3, 39, 40]);
        let mut follower = keyward_audit::follow(files, dir, Filter::default(), Some(0)).unwrap();
        assert_eq!(std::iter::from_fn(|| follower.poll_next().unwrap()).count(), 40);

        let committed = CommittedHeads { first: 1, heads: vec![trail.checkpoint().head] };
        let mut check = Verification::new(&committed);
        while !check.done {
            trail.verify(&mut check, &|| false).unwrap();
            check = serde_json::from_value(serde_json::json!(check)).unwrap();
        }
        assert_eq!((check.covered, check.findings), (40, Vec::new()));

        let first = path(1).with_extension("jsonl.gz");
        disk.put(&first, &disk.content(&first).unwrap()[..100]);
        assert_eq!(Verification::new(&committed).run(&disk, dir).unwrap().findings[0].file, first);
        let page = trail.query(&Filter::default(), &|| true).unwrap();
        assert_eq!((page.damage.len(), page.records.last().unwrap().sequence), (1, 40));
    });
}

#[test]
fn a_log_shipper_reads_no_padding() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        let (trail, _) = open(&(Arc::new(RealFiles) as _), config(dir.path()));
        for records in 1..=3 {
            append(&trail, "key").unwrap().await.unwrap();
            trail.flush();
            let text = std::fs::read_to_string(segment_path(dir.path(), 1)).unwrap();
            assert!(text.ends_with("}\n") && !text.contains('\0'));
            assert_eq!(text.lines().count(), 1 + records);
        }
        trail.close().await.unwrap();
    });
}
