//! Tests of snapshot files: valid, truncated, altered and forged ones.

#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod parts;

use std::sync::Arc;

use keyward_authority::SNAPSHOT_URN;
use keyward_env::OsEntropy;
use keyward_hsm::{ARENA_BYTES_MIN, ArenaConfig, Hsm, HsmConfig, MemoryRoot, SealedDomainKey};
use keyward_state::Table;
use keyward_state::codec::SCHEMA;
use rcgen::string::Ia5String;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType, SigningKey};

use super::*;

fn hsm(seed: &[u8]) -> Arc<Hsm> {
    let entropy = Arc::new(OsEntropy);
    let root = MemoryRoot::new(seed, entropy.clone(), true).expect("a root");
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let config = HsmConfig { cache_max_entries: 64, arena };
    Hsm::new(Arc::new(root), entropy, &config).expect("an HSM")
}

/// A Region's authority, which issues certificates for snapshots.
struct TestAuthority {
    key: KeyPair,
    certificate: Vec<u8>,
}

impl TestAuthority {
    fn new() -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).expect("signed").der().to_vec();
        Self { key, certificate }
    }

    fn issue(&self, uri: &str) -> (KeyPair, Vec<u8>) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(uri).expect("ASCII"))];
        let own = rustls_pki_types::CertificateDer::from(self.certificate.as_slice());
        let issuer = Issuer::from_ca_cert_der(&own, &self.key).expect("an issuer");
        let certificate = params.signed_by(&key, &issuer).expect("signed").der().to_vec();
        (key, certificate)
    }
}

const REGION_ID: [u8; 16] = [7; 16];

fn header(domain_key: &SealedDomainKey, file_key: &keyward_hsm::SealedToken) -> Header {
    let mut header = Header {
        region: "eu-west-1".into(),
        region_id: hex::encode(REGION_ID),
        history: hex::encode(REGION_ID),
        applied: 42,
        region_time_ms: 1_800_000_000_000,
        taken_ms: 1_800_000_000_001,
        node: 2,
        version: "0.1.0".into(),
        schema: SCHEMA,
        later_schema: None,
        lineage: None,
        keys: 3,
        deleted_keys: 0,
        audit: vec![AuditPosition { node: 1, next_sequence: Some(9) }],
        roots: Vec::new(),
        domain_key: String::new(),
        sealed_for: Vec::new(),
        file_key: String::new(),
        recovery: None,
        journal: None,
        authorities: Vec::new(),
        audit_heads: Vec::new(),
    };
    header.seal_with(domain_key, file_key);
    header
}

type Row = (Table, Vec<u8>, Vec<u8>);

/// Returns rows that fill several chunks. One row is longer than a chunk.
fn rows() -> Vec<Row> {
    let small =
        (0..900_u32).map(|at| (Table::Keys, at.to_be_bytes().to_vec(), vec![at as u8; 150]));
    let long = (Table::Tokens, vec![1; 32], vec![9; CHUNK_BYTES + 5000]);
    small.chain([long]).collect()
}

struct TestSnapshot {
    hsm: Arc<Hsm>,
    authority: TestAuthority,
    file: Vec<u8>,
    /// Start of each chunk, and the end of the last one.
    edges: Vec<usize>,
}

async fn snapshot_by(hsm: Arc<Hsm>, change: impl Fn(&mut Header)) -> TestSnapshot {
    let domain_key = hsm.generate_domain_key().await.expect("a domain key");
    let (sealer, file_key) = hsm.generate_file_key(domain_key.id).expect("a file key");
    let mut header = header(&domain_key, &file_key);
    change(&mut header);
    let mut writer = Writer::begin(Vec::new(), &header, sealer).expect("begun");
    let mut table = None;
    for (of, key, value) in rows() {
        if table != Some(of) {
            writer.table(of).expect("written");
            table = Some(of);
        }
        writer.row(&key, &value).expect("written");
    }
    let authority = TestAuthority::new();
    let (key, certificate) =
        authority.issue(&format!("{SNAPSHOT_URN}eu-west-1:{}", hex::encode(REGION_ID)));
    let sign = |message: &[u8]| key.sign(message).map_err(std::io::Error::other);
    let (file, written) = writer.finish(&certificate, &sign).expect("written");
    assert_eq!((written.bytes, written.rows), (file.len() as u64, 901));
    let edges = edges(&file);
    TestSnapshot { hsm, authority, file, edges }
}

async fn snapshot() -> TestSnapshot {
    snapshot_by(hsm(b"ours"), |_| ()).await
}

fn edges(file: &[u8]) -> Vec<usize> {
    let number = |at: usize| u32::from_be_bytes(file[at..at + 4].try_into().expect("4 bytes"));
    let mut at = 21 + number(17) as usize + 32;
    let mut edges = vec![at];
    loop {
        let length = number(at);
        at += 4 + (length & !LAST) as usize;
        edges.push(at);
        if length & LAST != 0 {
            return edges;
        }
    }
}

fn read(snapshot: &TestSnapshot, file: &[u8]) -> Result<Vec<Row>, SnapshotError> {
    let reader = Reader::open(file)?;
    let opener = snapshot
        .hsm
        .open_file_key(&reader.header().file_key()?)
        .map_err(|error| SnapshotError::Hsm(error.into()))?;
    let mut rows = Vec::new();
    let read = reader.rows::<SnapshotError>(opener, &mut |table, key, value| {
        rows.push((table, key.to_vec(), value.to_vec()));
        Ok(RowControl::Continue)
    })?;
    match read {
        ReadOutcome::Complete(trailer) => trailer.verify(&snapshot.authority.certificate)?,
        ReadOutcome::Stopped => panic!("the visitor did not stop"),
    }
    Ok(rows)
}

/// Returns where the certificate and the signature begin. Each follows its length, and they end the file.
fn end_of_chunks(file: &[u8]) -> usize {
    let after = |at: usize| {
        let length = u32::from_be_bytes(*file.get(at..)?.first_chunk()?) as usize;
        (length > 0).then_some(at + 4 + length)
    };
    (0..file.len()).rfind(|at| after(*at).and_then(after) == Some(file.len())).expect("a trailer")
}

#[tokio::test]
async fn a_written_snapshot_can_be_read_and_verified() {
    let snapshot = snapshot().await;
    assert_eq!(snapshot.edges.len(), 5, "several chunks");
    assert!(read(&snapshot, &snapshot.file).expect("whole") == rows());
    let header = Reader::open(snapshot.file.as_slice()).expect("whole").header().clone();
    assert_eq!((header.applied, header.region().unwrap().as_str()), (42, "eu-west-1"));
    let root = snapshot.hsm.root_id();
    assert!(
        header.domain_key().unwrap().copy_for(&root).is_some(),
        "the header has a copy for the root"
    );
    // The signature can be verified without any root.
    let trailer = Reader::open(snapshot.file.as_slice()).expect("whole").skip().expect("whole");
    trailer.verify(&snapshot.authority.certificate).expect("its authority's");
    // The Region has replaced its authority since the caller's CA file was written.
    let other = trailer.verify(&TestAuthority::new().certificate);
    assert!(matches!(other, Err(SnapshotError::OtherAuthority { .. })));
    trailer.verify_signature().expect("as it was signed");
    let mut altered = snapshot.file.clone();
    altered[end_of_chunks(&snapshot.file) - 1] ^= 1;
    let altered = Reader::open(altered.as_slice()).expect("whole").skip().expect("whole");
    assert!(matches!(altered.verify_signature(), Err(SnapshotError::Signature { .. })));
}

#[tokio::test]
async fn reading_ends_when_the_visitor_stops() {
    let snapshot = snapshot().await;
    let reader = Reader::open(snapshot.file.as_slice()).expect("whole");
    let opener = snapshot.hsm.open_file_key(&reader.header().file_key().unwrap()).expect("opens");
    let mut count = 0;
    let read = reader.rows::<SnapshotError>(opener, &mut |_, _, _| {
        count += 1;
        Ok(if count == 3 { RowControl::Stop } else { RowControl::Continue })
    });
    assert!(matches!(read, Ok(ReadOutcome::Stopped)) && count == 3);
}

#[tokio::test]
async fn fuzz_snapshot() {
    let snapshot = snapshot().await;
    fuzz::fuzz(std::slice::from_ref(&snapshot.file), |bytes| {
        assert!(read(&snapshot, bytes).is_err() || bytes == snapshot.file);
    });
}

#[tokio::test]
async fn a_truncated_file_is_rejected_wherever_it_ends() {
    let snapshot = snapshot().await;
    let around = snapshot.edges.iter().flat_map(|edge| [edge - 1, *edge, edge + 1, edge + 4]);
    let ends = (0..60).chain(around).chain([snapshot.file.len() - 1]);
    for end in ends.filter(|end| *end < snapshot.file.len()) {
        let error = read(&snapshot, &snapshot.file[..end]).expect_err("rejected");
        let named = matches!(error, SnapshotError::NotASnapshot | SnapshotError::Truncated { .. });
        assert!(named, "cut at {end}: {error}");
    }
    // Nobody can shorten the file by setting the flag of the last chunk in an earlier one.
    let mut file = snapshot.file[..snapshot.edges[1]].to_vec();
    file[snapshot.edges[0]] |= 0x80;
    file.extend_from_slice(&snapshot.file[snapshot.edges[4]..]);
    assert!(matches!(read(&snapshot, &file), Err(SnapshotError::Chunk { number: 0, .. })));
    let mut longer = snapshot.file.clone();
    longer.push(0);
    assert!(matches!(read(&snapshot, &longer), Err(SnapshotError::Trailer { .. })));
}

#[tokio::test]
async fn a_flipped_bit_is_detected_anywhere_in_the_file() {
    let snapshot = snapshot().await;
    let (body, end) = (snapshot.edges[0], snapshot.edges[4]);
    // Covers all of the header and of the end, the edges of the chunks, and some bytes within them.
    let around = snapshot.edges[..4].iter().flat_map(|edge| *edge..edge + 24);
    let places =
        (0..body).chain(around).chain((body..end).step_by(9973)).chain(end..snapshot.file.len());
    for at in places {
        for bit in [0, 7] {
            let mut file = snapshot.file.clone();
            file[at] ^= 1 << bit;
            assert!(read(&snapshot, &file).is_err(), "bit {bit} of byte {at}");
        }
    }
}

#[tokio::test]
async fn moved_chunks_and_chunks_of_another_file_are_rejected() {
    let snapshot = snapshot().await;
    let chunk = |file: &[u8], edges: &[usize], at: usize| file[edges[at]..edges[at + 1]].to_vec();
    let put = |order: &[Vec<u8>]| {
        let head = snapshot.file[..snapshot.edges[0]].to_vec();
        [head, order.concat(), snapshot.file[snapshot.edges[4]..].to_vec()].concat()
    };
    let own: Vec<_> = (0..4).map(|at| chunk(&snapshot.file, &snapshot.edges, at)).collect();
    assert!(read(&snapshot, &put(&own)).is_ok());
    let other = snapshot_by(Arc::clone(&snapshot.hsm), |_| ()).await;
    let foreign = chunk(&other.file, &other.edges, 1);
    for order in [
        vec![own[1].clone(), own[0].clone(), own[2].clone(), own[3].clone()],
        vec![own[0].clone(), own[2].clone(), own[3].clone()],
        vec![own[0].clone(), own[0].clone(), own[1].clone(), own[2].clone(), own[3].clone()],
        vec![own[0].clone(), foreign, own[2].clone(), own[3].clone()],
    ] {
        let error = read(&snapshot, &put(&order)).expect_err("rejected");
        assert!(matches!(error, SnapshotError::Chunk { .. }), "{error}");
    }
    // The header of another file does not match these chunks.
    let spliced = [&other.file[..other.edges[0]], &snapshot.file[snapshot.edges[0]..]].concat();
    assert!(matches!(read(&snapshot, &spliced), Err(SnapshotError::Chunk { number: 0, .. })));
}

#[tokio::test]
async fn nothing_can_be_read_without_a_root_of_the_region() {
    let snapshot = snapshot().await;
    let stranger = TestSnapshot { hsm: hsm(b"a stranger"), ..snapshot };
    let error = read(&stranger, &stranger.file).expect_err("rejected");
    assert!(
        matches!(error, SnapshotError::Hsm(error) if matches!(error.downcast_ref(), Some(keyward_hsm::HsmError::DomainKeyNotOpen(_))))
    );
    let sealed = Reader::open(stranger.file.as_slice()).unwrap().header().domain_key().unwrap();
    let error = stranger.hsm.open_domain_key(&sealed).await.expect_err("no copy");
    assert!(matches!(error, keyward_hsm::HsmError::NoCopyForRoot { .. }));
    assert_ne!(sealed.copies[0].root, *stranger.hsm.root().identity());
}

#[tokio::test]
async fn snapshots_of_later_versions_are_rejected() {
    let newer = snapshot_by(hsm(b"ours"), |header| header.schema = SCHEMA + 1).await;
    let error = read(&newer, &newer.file).expect_err("rejected");
    let SnapshotError::NewerSchema { found, known, by } = error else { panic!("{error}") };
    assert_eq!((found, known, by.as_str()), (SCHEMA + 1, SCHEMA, "0.1.0"));
    // A job reads only the header, and so also stores the snapshots of later versions.
    let later = keyward_model::RegionVersion::new(SCHEMA + 1);
    let newer = snapshot_by(hsm(b"ours"), |header| header.set_region_version(later)).await;
    assert_eq!(Header::read(&newer.file).expect("a header").schema, 17);
    assert!(matches!(read(&newer, &newer.file), Err(SnapshotError::NewerSchema { .. })));
    let mut snapshot = snapshot().await;
    snapshot.file[16] = FORMAT + 1;
    let error = read(&snapshot, &snapshot.file).expect_err("rejected");
    assert!(matches!(error, SnapshotError::NewerFormat { found } if found == FORMAT + 1));
    assert!(matches!(Reader::open(&b"-----BEGIN"[..]), Err(SnapshotError::NotASnapshot)));
}

#[tokio::test]
async fn a_certificate_for_another_purpose_is_rejected() {
    let snapshot = snapshot().await;
    let file = snapshot.file.as_slice();
    let end = end_of_chunks(file);
    let append = |file: &mut Vec<u8>, bytes: &[u8]| {
        file.extend([&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat());
    };
    for uri in [
        "urn:keyward:node:2",
        "urn:keyward:snapshot:eu-west-1:00",
        "urn:keyward:snapshot:us-east-1:07",
    ] {
        let (key, certificate) = snapshot.authority.issue(uri);
        let mut forged = file[..end].to_vec();
        append(&mut forged, &certificate);
        let digest = ring::digest::digest(&ring::digest::SHA256, &forged);
        let message = signed_message(digest.as_ref().try_into().unwrap());
        append(&mut forged, &key.sign(&message).expect("signed"));
        let forged = Reader::open(forged.as_slice()).unwrap().skip().unwrap();
        let error = forged.verify(&snapshot.authority.certificate).expect_err("rejected");
        assert!(error.to_string().contains("for another purpose"), "{uri}: {error}");
    }
}

#[test]
fn a_snapshot_contains_every_state_table_but_outcomes_and_tokens_come_last() {
    let order = table_order();
    assert_eq!(order.len() + 4, Table::STATE.len(), "all but those for retries and the journal");
    assert_eq!(order.last(), Some(&Table::Tokens));
    let at = |table| order.iter().position(|one| *one == table);
    assert!(at(Table::DomainKeys) < at(Table::Keys) && at(Table::Meta) == Some(0));
}

#[tokio::test]
async fn only_the_pinned_authority_endorses_and_only_with_a_ca_certificate() {
    let TestSnapshot { authority: signer, file, .. } = snapshot().await;
    let trailer = Reader::open(&file[..]).expect("a header").skip().expect("a trailer");
    let (pinned, other) = (TestAuthority::new(), TestAuthority::new());
    let certify = |by: &TestAuthority, subject: &TestAuthority, is_ca| {
        let own = rustls_pki_types::CertificateDer::from(by.certificate.as_slice());
        let issuer = Issuer::from_ca_cert_der(&own, &by.key).expect("an issuer");
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        Some(hex::encode(params.signed_by(&subject.key, &issuer).expect("signed").der()))
    };
    let is_accepted = |named: &TestAuthority, endorsement| {
        let recovery = Recovery {
            fingerprint: String::new(),
            authority: hex::encode(&named.certificate),
            endorsement,
            domain_keys: String::new(),
        };
        recovery.verify(&trailer, &keyward_authority::fingerprint(&pinned.certificate)).is_ok()
    };
    let ca = || rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    assert!(is_accepted(&pinned, certify(&pinned, &signer, ca())));
    assert!(!is_accepted(&pinned, None));
    assert!(!is_accepted(&signer, None), "the header names its own authority");
    assert!(!is_accepted(&pinned, certify(&other, &signer, ca())), "another endorser");
    assert!(!is_accepted(&pinned, certify(&pinned, &other, ca())), "a copied endorsement");
    let caller = certify(&pinned, &signer, rcgen::IsCa::ExplicitNoCa);
    assert!(!is_accepted(&pinned, caller), "every caller has such a certificate");
}

#[tokio::test]
async fn a_header_without_a_recovery_key_is_as_earlier_releases_wrote_it() {
    let TestSnapshot { file, edges, .. } = snapshot().await;
    assert!(!String::from_utf8_lossy(&file[..edges[0]]).contains("recovery"));
}
