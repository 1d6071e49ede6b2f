//! `keyward backup verify`.

use std::collections::BTreeMap;

use clap::Args;
use keyward_audit::{ChainHead, CommittedHeads, CopyContent, RealFiles, SegmentCopy, Verification};
use keyward_backup::catalog::{Snapshot, Trust};
use keyward_backup::layout::{TrailName, newest_trail};
use keyward_backup::manifest::{Manifest, TrailRecord};
use keyward_backup::run::NO_RECOVERY_KEY;
use keyward_backup::signed_heads::Witnesses;
use keyward_backup::store::{Store, file_failure, is_archived};
use keyward_backup::trails::objects::{self, Folders, Span, TrailObjects};
use keyward_backup::{parts, snapshots};
use keyward_commands::audit::remote::RegionHeads;
use keyward_snapshot::{Header, Trailer};
use keyward_terminal::output::errln;
use keyward_terminal::output::format_time;
use keyward_terminal::{Columns, ConnectArgs, Failure, Row, pem, row};

use super::StoreArgs;
use super::chain::{Gaps, Joined, join};
use super::contents::{Contents, fetch_pieces, fetch_trail, nothing_in, print_lists};

/// The status of what is in an archive, and so was not checked.
const INCOMPLETE: &str = "incomplete";

/// The options of `keyward backup verify`.
#[derive(Args)]
pub struct VerifyArgs {
    /// Of the snapshots, check only the newest, and pass although old audit files are archived
    #[arg(long)]
    newest: bool,
    /// Also compare the audit trails with the heads that the Region has now
    #[arg(long)]
    online: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// The snapshots and trails that are not intact, and why.
type Findings = Vec<String>;

pub async fn verify(connect: &ConnectArgs, args: &VerifyArgs) -> Result<(), Failure> {
    let store = args.store.open(connect)?;
    let pinned = connect.ca.as_deref().map(pem::authorities).transpose()?;
    let live = match args.online {
        true => Some(RegionHeads::fetch(&connect.operator()?).await?),
        false => None,
    };
    let Contents { manifest, catalog, mut trails } = Contents::read(&store, Trust::Headers).await?;
    let mut listing = objects::list(&store, Folders::OF_STORE).await?;
    for (name, _) in listing.iter().filter(|(_, it)| !it.pieces.is_empty()) {
        trails.entry(*name).or_default();
    }
    let snapshots = catalog.snapshots();
    if snapshots.is_empty() && trails.is_empty() {
        return Err(nothing_in(&store, "backup"));
    }
    let mut findings = Findings::new();
    findings.extend(manifest.is_none().then(|| "the store has no usable manifest".to_owned()));
    findings.extend(snapshots.is_empty().then(|| "the store has no snapshot".to_owned()));
    let authorities = Authorities { pinned, manifest: manifest.as_ref() };
    let (mut snapshot_rows, mut trail_rows, mut archived) = (Vec::new(), Vec::new(), Vec::new());
    let (parts, mut newest) = (parts::select(&store, None, |_| true).await?, None);
    for (number, listed) in (1..).zip(snapshots) {
        let (snapshot, is_newest) = (&listed.object, number == snapshots.len());
        if !is_newest && args.newest {
            continue;
        }
        let mut is_foreign = false;
        let read = match snapshots::read(&store, snapshot).await {
            Err(failure) if is_archived(&failure) && !is_newest => {
                archived.push(snapshot.name().to_owned());
                snapshot_rows.push(snapshot_row(
                    (snapshot.name(), listed.taken_ms),
                    INCOMPLETE,
                    None,
                    None,
                ));
                continue;
            }
            read => read?,
        };
        let checked = read.and_then(|(header, trailer)| {
            let signer = authorities.signer(&header, &trailer, is_newest);
            is_foreign = signer.is_err() && trailer.verify_signature().is_ok();
            Ok((signer?, header))
        });
        let (known, mut reached) = (findings.len(), None);
        let checked =
            checked.map_err(|why| findings.push(format!("{}: {why}", snapshot.name()))).ok();
        if let Some((_, header)) = &checked {
            let last = catalog.successor(listed).map_or(u64::MAX, Snapshot::number);
            let own = parts.iter().filter(|part| part.end.number <= last && part.follows(header));
            let own: Vec<_> = own.cloned().collect();
            let orphan = if is_newest { catalog.later_orphan(&store).await } else { None };
            let sink = &mut std::io::sink();
            let joined = match join(&store, header.clone(), (&own, orphan), Gaps::Stop, sink).await
            {
                Err(failure) if is_archived(&failure) && !is_newest => {
                    archived.push(format!("parts of {}", snapshot.name()));
                    Joined { header: header.clone(), gap: None, replaced: Vec::new() }
                }
                joined => joined?,
            };
            findings.extend(joined.gap.into_iter().chain(joined.replaced));
            reached = Some(format_time(joined.header.taken_ms));
        }
        let status = if is_foreign { "unknown signer" } else { status(findings.len() == known) };
        let signed = checked
            .as_ref()
            .map(|(signer, header)| (signer.to_string(), header.has_recovery_key()));
        snapshot_rows.push(snapshot_row(
            (snapshot.name(), listed.taken_ms),
            status,
            signed,
            reached,
        ));
        newest = checked.map(|(_, header)| header);
    }
    let witnesses = Witnesses(newest.as_ref());
    findings.extend(
        witnesses
            .nodes()
            .filter(|node| newest_trail(&trails, *node).is_none())
            .map(|node| format!("the store has no audit trail of node {node}")),
    );
    let mut next_records = BTreeMap::new();
    for name in trails.keys() {
        let objects = listing.remove(name).unwrap_or_default();
        let record = manifest.as_ref().and_then(|manifest| manifest.trails.get(&name.to_string()));
        let is_newest = newest_trail(&trails, name.node) == Some(*name);
        // The heads hold for every trail of the node. Otherwise an empty later one would hide a forgery.
        let live = live.as_ref().and_then(|live| live.chains.get(&name.node));
        let live = live.map(|heads| (heads, is_newest));
        let record = record.cloned().unwrap_or_default();
        let signed = Signed {
            heads: witnesses.heads(name.node, &record, is_newest),
            is_required: is_newest && witnesses.nodes().any(|node| node == name.node),
        };
        let verified =
            verify_trail(&store, (*name, objects), (record, signed), live, &mut findings);
        let checked = match verified.await {
            Err(failure) if is_archived(&failure) => {
                archived.push(name.to_string());
                trail_rows.push(trail_row(*name, INCOMPLETE, None));
                continue;
            }
            verified => verified?,
        };
        trail_rows.push(trail_row(*name, status(checked.is_intact), Some(&checked)));
        let records = checked.records;
        let next = next_records.entry(name.node).or_insert(records.start);
        if *next < records.start {
            errln!(
                "warning: the store lacks the audit records {next} to {} of node {}",
                records.start - 1,
                name.node
            );
        }
        *next = records.end.max(*next);
    }
    print_lists(connect.output, &snapshot_rows, &trail_rows);
    if authorities.pinned.is_none() {
        errln!("warning: without --ca, only the store says which authority is the Region's");
    }
    if !archived.is_empty() {
        let why =
            format!("the check is incomplete, since objects are archived: {}", archived.join(", "));
        if findings.is_empty() && !args.newest {
            return Err(Failure::new(why).next("restore them from the archive, or pass --newest"));
        }
        errln!("warning: {why}");
    }
    if !findings.is_empty() {
        return Err(Failure::new(format!("the backups are not intact: {}", findings.join("; ")))
            .next("see docs/operate/backups.md#verify"));
    }
    if newest.is_some_and(|header| !header.has_recovery_key()) {
        return Err(Failure::new(format!("the newest snapshot is intact, but {NO_RECOVERY_KEY}")));
    }
    match manifest.iter().flat_map(|manifest| &manifest.unmerged).next() {
        None => Ok(()),
        Some(name) => Err(Failure::new(format!(
            "the backups are intact, but at the last run, the Region lacked keys or revocations of {name}"
        ))
        .next("see `keyward backup status`")),
    }
}

/// `signed` has the signer, and whether the recovery key opens the snapshot.
fn snapshot_row(
    (name, taken_ms): (&str, i64),
    status: &str,
    signed: Option<(String, bool)>,
    reached: Option<String>,
) -> Row<impl Columns + use<>> {
    let (signer, has_recovery_key) = signed.unzip();
    row![
        Name = name,
        Status = status,
        Taken = format_time(taken_ms),
        SignedBy = signer,
        RecoveryKey = has_recovery_key,
        Reached = reached
    ]
}

/// The result of checking an audit trail. The last three fields count records.
struct CheckedTrail {
    is_intact: bool,
    records: std::ops::Range<u64>,
    unprotected: u64,
    not_copied: u64,
    unsigned: u64,
}

fn trail_row(
    name: TrailName,
    status: &str,
    checked: Option<&CheckedTrail>,
) -> Row<impl Columns + use<>> {
    let intact = checked.filter(|it| it.is_intact);
    row![
        Name = name.to_string(),
        Node = name.node,
        Status = status,
        First = checked.map(|it| it.records.start),
        Last = checked.map(|it| it.records.end - 1),
        Unprotected = intact.map(|it| it.unprotected),
        NotCopied = checked.map(|it| it.not_copied),
        Unsigned = intact.map(|it| it.unsigned)
    ]
}

const fn status(is_intact: bool) -> &'static str {
    if is_intact { "intact" } else { "broken" }
}

/// Who may have signed a snapshot.
struct Authorities<'a> {
    /// The authorities given with `--ca`.
    pinned: Option<Vec<Vec<u8>>>,
    manifest: Option<&'a Manifest>,
}

impl Authorities<'_> {
    /// Checks a snapshot's signature, and returns a label for the authority that signed it. An
    /// older snapshot may have a former authority, because removing a node replaces the authority.
    fn signer(
        &self,
        header: &Header,
        trailer: &Trailer,
        is_newest: bool,
    ) -> Result<&'static str, Failure> {
        let has_signed = |authority: &Vec<u8>| {
            crate::snapshot::verify_signer(header, trailer, authority).is_ok()
        };
        let listed = self.manifest.iter().flat_map(|manifest| &manifest.authorities);
        match &self.pinned {
            Some(pinned) if pinned.iter().any(has_signed) => Ok("--ca"),
            Some(_) if is_newest => Err(Failure::new(
                "the authority of --ca (KEYWARD_CA) has not signed it. Removing a node replaces the \
                 authority: get the current one with `keyward cluster ca --out FILE`",
            )),
            _ if listed.flat_map(hex::decode).any(|one| has_signed(&one)) => Ok("manifest"),
            _ => Err(Failure::new("no known authority of the Region has signed it")),
        }
    }
}

/// The heads of a trail that the Region has signed.
struct Signed {
    heads: Vec<ChainHead>,
    /// Whether the trail must reach one of them.
    is_required: bool,
}

async fn verify_trail(
    store: &Store,
    (name, mut objects): (TrailName, TrailObjects),
    (record, signed): (TrailRecord, Signed),
    live: Option<(&CommittedHeads, bool)>,
    findings: &mut Findings,
) -> Result<CheckedTrail, Failure> {
    let known = findings.len();
    let temporary = tempfile::tempdir().map_err(file_failure("write to", &std::env::temp_dir()))?;
    let directory = temporary.path().to_owned();
    findings.extend(fetch_pieces(store, (name, &mut objects), &directory).await?);
    let files = &objects.files;
    match store.local_path(&name.folder()).filter(|_| !files.is_empty()) {
        // Verification also looks at files that are no segments.
        Some(folder) => {
            for entry in folder.read_dir().map_err(file_failure("list", &folder))?.flatten() {
                let first = entry.file_name().to_str().and_then(SegmentCopy::first_in_name);
                if first.is_none_or(|first| files.contains_key(&first)) {
                    let link = directory.join(entry.file_name());
                    drop(std::fs::remove_file(&link));
                    std::os::unix::fs::symlink(entry.path(), &link)
                        .map_err(file_failure("write", &link))?;
                }
            }
        }
        None => fetch_trail(store, files, &directory).await?,
    }
    // A search skips a file by its label.
    for (first, label) in &objects.spans {
        let content = std::fs::read(directory.join(SegmentCopy::name(*first)))
            .map(|it| CopyContent::new(&it));
        let span = content.ok().as_ref().and_then(Span::of).map(|it| Span { first: *first, ..it });
        let is_wrong = span.is_some_and(|it| it != *label);
        findings.extend(
            is_wrong
                .then(|| format!("{name}/{} does not fit its label", SegmentCopy::name(*first))),
        );
    }
    let check = |heads: &CommittedHeads| {
        Verification::new(heads).run(&RealFiles, &directory).map_err(Failure::from_error)
    };
    let (mut found, mut committed) = (check(&record.heads)?, record.committed);
    let mut heads = signed.heads.clone();
    committed = heads.iter().map(|head| head.sequence).fold(committed, u64::max);
    if let Some((live, is_newest)) = live {
        if is_newest {
            committed = live.heads.iter().map(|head| head.sequence).fold(committed, u64::max);
        }
        heads.extend(&live.heads);
    }
    heads.retain(|head| head.sequence <= found.last.sequence);
    if found.findings.is_empty() && (live.is_some() || !heads.is_empty()) {
        heads.extend(record.heads.heads.iter().filter(|_| live.is_none()));
        // Retention is the store's own matter, and was checked above.
        found = check(&CommittedHeads { first: u64::MAX, heads })?;
    }
    let (start, last) = (found.start.unwrap_or_default().sequence, found.last.sequence);
    let more = (found.findings.len() as u64 + found.omitted_findings).saturating_sub(1);
    findings.extend(found.findings.first().map(|first| {
        let file = first.file.strip_prefix(&directory).unwrap_or(&first.file).display();
        let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
        format!("{name}/{file}, record {}: {}{more}", first.sequence, first.problem)
    }));
    let sequences = signed.heads.iter().map(|head| head.sequence);
    let signed_until = sequences.filter(|sequence| (start + 1..=last).contains(sequence)).max();
    let is_unsigned = signed.is_required && signed_until.is_none() && found.findings.is_empty();
    findings.extend(is_unsigned.then(|| format!("{name} reaches no head that the Region has signed: the chain was rewritten or cut, or no run has completed it")));
    let is_intact = findings.len() == known;
    let unprotected = last.saturating_sub(found.covered.max(start)).max(found.unchained);
    Ok(CheckedTrail {
        is_intact,
        records: start + 1..last + 1,
        unprotected,
        not_copied: committed.saturating_sub(last),
        unsigned: last.saturating_sub(signed_until.unwrap_or(start)),
    })
}
