//! Files in which parts continue a snapshot.

use std::ops::RangeInclusive;

use super::*;

struct Region {
    hsm: Arc<Hsm>,
    domain_key: SealedDomainKey,
    authority: TestAuthority,
}

type Rows<'a> = &'a [(Table, &'a str, &'a str)];

impl Region {
    async fn new() -> Self {
        let hsm = hsm(b"ours");
        let domain_key = hsm.generate_domain_key().await.unwrap();
        Self { hsm, domain_key, authority: TestAuthority::new() }
    }

    /// Writes a snapshot for a range of one position, and otherwise a part. Marks equal numbers.
    fn write(
        &self,
        range: RangeInclusive<u64>,
        rows: Rows<'_>,
        change: fn(&mut Header),
    ) -> Vec<u8> {
        let (sealer, file_key) = self.hsm.generate_file_key(self.domain_key.id).unwrap();
        let begin = if range.start() == range.end() { Writer::begin } else { Writer::begin_part };
        let mut header = Header {
            applied: *range.end(),
            journal: Some(JournalRange { after: *range.start(), marks: range.collect() }),
            authorities: vec![hex::encode(&self.authority.certificate)],
            ..header(&self.domain_key, &file_key)
        };
        change(&mut header);
        let mut writer = begin(Vec::new(), &header, sealer).unwrap();
        for (table, key, value) in rows {
            writer.table(*table).unwrap();
            writer.row(key.as_bytes(), value.as_bytes()).unwrap();
        }
        let uri = format!("{SNAPSHOT_URN}eu-west-1:{}", header.region_id);
        let (key, certificate) = self.authority.issue(&uri);
        writer.finish(&certificate, &|it| key.sign(it).map_err(std::io::Error::other)).unwrap().0
    }

    fn file(&self, parts: &[&Vec<u8>]) -> Vec<u8> {
        let mut file = Vec::new();
        for part in parts {
            Part::parse((*part).clone()).unwrap().enclose(&mut file).unwrap();
        }
        let rows = [(Table::Keys, "a", "1"), (Table::Keys, "b", "1"), (Table::Tokens, "b", "1")];
        [file, self.write(5..=5, &rows, |_| ())].concat()
    }

    fn read(&self, file: &[u8]) -> Result<String, SnapshotError> {
        let mut reader = Reader::open(file)?;
        reader.open_parts(&self.hsm)?;
        let opener = self
            .hsm
            .open_file_key(&reader.header().file_key()?)
            .map_err(|error| SnapshotError::Hsm(error.into()))?;
        let mut shown = reader.header().applied.to_string();
        let read = reader.rows::<SnapshotError>(opener, &mut |table, key, value| {
            shown += &format!(" {}/{}={}", table.name(), key.escape_ascii(), value.escape_ascii());
            Ok(RowControl::Continue)
        })?;
        let ReadOutcome::Complete(trailer) = read else { panic!("nobody has stopped") };
        trailer.verify(&self.authority.certificate).map(|()| shown)
    }
}

#[tokio::test]
async fn overlapping_parts_replace_and_remove_rows_and_tokens_stay_last() {
    let region = Region::new().await;
    let first = region.write(3..=7, &[(Table::Keys, "c", "1"), (Table::Tokens, "c", "1")], |_| ());
    let rows = [(Table::Keys, "b", ""), (Table::Keys, "c", "2"), (Table::Tokens, "b", "")];
    let second = region.write(6..=9, &rows, |_| ());
    let shown = region.read(&region.file(&[&first, &second])).unwrap();
    assert_eq!(shown, "9 keys/c=2 keys/a=1 tokens/c=1");
    assert!(matches!(Reader::open(&first[..]), Err(SnapshotError::Unfit(_))));
}

#[tokio::test]
async fn a_part_that_is_missing_moved_forged_or_from_elsewhere_is_named() {
    let region = Region::new().await;
    let [first, second, third] = [5..=6, 6..=7, 7..=8].map(|it| region.write(it, &[], |_| ()));
    let others: [fn(&mut Header); 3] = [
        |it| it.history = "00".repeat(16),
        |it| it.region_id = "00".repeat(16),
        |it| it.journal = Some(JournalRange { after: 6, marks: vec![60, 70] }),
    ];
    let others = others.map(|change| region.write(6..=7, &[], change));
    let forged = Region::new().await.write(6..=7, &[], |_| ());
    for wrong in others.iter().chain([&forged, &third, &first]) {
        let read = region.read(&region.file(&[&first, wrong, &second]));
        assert!(matches!(read, Err(SnapshotError::Part { number: 2, .. })), "{read:?}");
    }
    assert!(Reader::open_with_gaps(&region.file(&[&first, &third])[..]).is_ok());
    assert!(Reader::open_with_gaps(&region.file(&[&forged])[..]).is_err());
}

#[tokio::test]
async fn fuzz_snapshot_with_parts() {
    let region = Region::new().await;
    let file = region.file(&[&region.write(5..=6, &[(Table::Keys, "a", "2")], |_| ())]);
    // Without its part, the file is the snapshot, which says how far it reaches.
    let states = [region.read(&file).unwrap(), region.read(&region.file(&[])).unwrap()];
    fuzz::fuzz_with(fuzz::Replay::edits(500), &[file], |bytes| {
        region.read(bytes).map(|shown| assert!(states.contains(&shown))).is_ok()
    });
}
