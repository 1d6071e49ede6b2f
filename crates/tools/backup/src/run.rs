//! `keyward backup run`. A step that fails does not keep the others from storing what they can.

use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use keyward_backup_file::Header;
use keyward_client::Client;
use keyward_commands::certificates::{current_authority, keep_credentials_valid};
use keyward_env::{Env, RealEnv};
use keyward_terminal::output::format_time;
use keyward_terminal::output::{self, errln, print_fields};
use keyward_terminal::{ConnectArgs, Exit, Failure, fields};

use crate::catalog::{StoreCatalog, Trust};
use crate::layout::StoredSnapshot;
use crate::manifest::Manifest;
use crate::record::{confirm, record};
use crate::retention::Retention;
use crate::store::{S3Options, Store};
use crate::{comparison, dependence, follow, open, signed_heads, snapshots, trails};

/// The options of `keyward backup run`.
#[derive(Args)]
pub struct RunArgs {
    /// A directory, or s3://BUCKET/PREFIX. Each Region needs its own
    #[arg(long, env = "KEYWARD_BACKUP_STORE", value_name = "STORE")]
    to: String,
    /// Repeat at this interval until stopped, such as 15m or 1h, also after a failure
    #[arg(long, env = "KEYWARD_BACKUP_EVERY", value_name = "DURATION", value_parser = parse_interval)]
    every: Option<Duration>,
    /// Also store each change and each audit record within seconds, and answer searches of the stored trails, until stopped. Snapshots are then taken hourly,
    /// or as --every says
    #[arg(long, env = "KEYWARD_BACKUP_FOLLOW", value_parser = BoolishValueParser::new())]
    follow: bool,
    /// Neither renew the certificate nor update the CA file, because something else does
    #[arg(long, env = "KEYWARD_BACKUP_NO_RENEW", value_parser = BoolishValueParser::new())]
    no_renew: bool,
    /// Accept a store that would be lost with the Region: on a node's disk, or in its own S3 server
    #[arg(long, env = "KEYWARD_BACKUP_KEYS_MAY_BE_LOST", value_parser = BoolishValueParser::new())]
    keys_may_be_lost: bool,
    #[command(flatten)]
    retention: Retention,
    #[command(flatten)]
    s3: S3Options,
}

impl RunArgs {
    pub fn open(&self, connect: &ConnectArgs) -> Result<Store, Failure> {
        open(connect, &self.to, &self.s3)
    }

    /// Returns whether the credentials were renewed. An outage of the store must not prevent this.
    pub async fn renew(&self, connect: &ConnectArgs, authority: &[u8]) -> Result<bool, Failure> {
        Ok(!self.no_renew && keep_credentials_valid(connect, authority).await?)
    }

    fn interval(&self) -> Option<Duration> {
        self.every.or(self.follow.then_some(Duration::from_secs(3600)))
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = keyward_load::parse_duration(text).map_err(|error| error.to_string())?;
    let allowed = Duration::from_secs(1)..=Duration::from_secs(7 * 86_400);
    allowed.contains(&interval).then_some(interval).ok_or("it must be from 1s to 7d".to_owned())
}

/// Why a snapshot is no backup, and the fix.
pub const NO_RECOVERY_KEY: &str = "no recovery key opens it, so it is lost with the nodes' roots: run \
     `keyward recovery-key create FILE` and `keyward recovery-key set FILE.pub`, and back up again";

/// What a run has done.
#[derive(Default)]
pub struct Report {
    stored: Option<Stored>,
    /// The snapshots with changes that the Region lacks.
    unmerged: Vec<String>,
    pub audit_records: u64,
    pub deleted_snapshots: u64,
    pub deleted_parts: u64,
    pub deleted_audit_files: u64,
    is_renewed: bool,
    pub warnings: Vec<String>,
    /// Why the run has failed.
    pub problems: Vec<String>,
}

#[derive(Clone)]
pub struct Stored {
    pub name: String,
    pub header: Header,
    pub bytes: u64,
    /// Whether the Region was compared with the earlier backups.
    is_checked: bool,
}

impl Report {
    /// Returns the value, or notes the failure.
    fn note<T>(&mut self, step: &str, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|failure| self.problems.push(format!("{step}: {failure}"))).ok()
    }

    fn print(self, connect: &ConnectArgs, store: &Store) -> Result<(), Failure> {
        let stored = self.stored.as_ref();
        let mut fields = fields![
            Snapshot = stored.map(|stored| store.url(&stored.name)),
            Taken = stored.map(|stored| format_time(stored.header.taken_ms)),
            Bytes = stored.map(|stored| stored.bytes),
            RecoveryKey = stored.map(|stored| stored.header.has_recovery_key()),
            AuditRecords = self.audit_records,
            DeletedSnapshots = self.deleted_snapshots,
            DeletedParts = self.deleted_parts,
            DeletedAuditFiles = self.deleted_audit_files,
            Renewed = self.is_renewed
        ];
        match connect.output {
            output::Format::Json => {
                fields.add(fields![Warnings = self.warnings, Problems = self.problems]);
            }
            output::Format::Table => self.warnings.iter().for_each(|one| errln!("warning: {one}")),
        }
        print_fields(connect.output, &fields);
        match self.problems.is_empty() {
            true => Ok(()),
            false => {
                Err(Failure::new(format!("the backup has failed: {}", self.problems.join("\n  "))))
            }
        }
    }
}

pub async fn run(connect: &ConnectArgs, args: &RunArgs) -> Result<(), Failure> {
    let Some(interval) = args.interval() else {
        // Without this, a container's first process ignores SIGTERM, and a draft stays behind.
        return tokio::select! {
            () = keyward_terminal::shutdown_signal() => Err(Failure::new("the backup was stopped")),
            result = run_once(connect, args, &|_| ()) => result,
        };
    };
    let repeat = async {
        if args.follow {
            return follow::follow(connect, args, interval).await;
        }
        let mut is_first = true;
        loop {
            let next = RealEnv.boot_now() + interval;
            match run_once(connect, args, &|_| ()).await {
                Err(failure) if is_first && failure.exit() == Exit::Usage => return Err(failure),
                Err(failure) => drop(output::report(&failure)),
                Ok(()) => {}
            }
            is_first = false;
            RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
        }
    };
    tokio::select! {
        () = keyward_terminal::shutdown_signal() => Ok(()),
        result = repeat => result,
    }
}

/// Reads all credentials again, because they may have been replaced since the last run. Calls
/// `on_snapshot` as soon as parts can continue the snapshot.
pub async fn run_once(
    connect: &ConnectArgs,
    args: &RunArgs,
    on_snapshot: &dyn Fn(&Header),
) -> Result<(), Failure> {
    let (store, mut report) = (args.open(connect)?, Report::default());
    let client = connect.operator()?;
    let authority = current_authority(&client).await?;
    let renewal = args.renew(connect, &authority).await;
    let timeout = Duration::from_secs(connect.timeout);
    let _lock = store.begin_writing(timeout).await?;
    let known = Manifest::read(&store).await?;
    let received = snapshots::receive(&client, &store).await;
    let mut catalog = StoreCatalog::read(&store, Trust::Labels).await?;
    let mut is_dependent = None;
    let mut manifest = match received {
        Ok(received) => {
            // A store that has backups goes on getting them. The Region then reports the risk.
            let may_refuse = !args.keys_may_be_lost && catalog.snapshots().is_empty();
            match dependence::check((&client, &store), &received.header, may_refuse).await {
                Err(failure) if may_refuse => return Err(failure),
                checked => {
                    is_dependent = report.note("the store was not checked", checked).flatten()
                }
            }
            let mut manifest = check_region((&store, &catalog), known, &received.header)?;
            put_snapshot((&client, &store), (received, &mut catalog), &mut manifest, &mut report)
                .await?;
            manifest
        }
        // A node without its root takes no snapshot, but it has an audit trail.
        Err(failure) => {
            match known.filter(|it| it.authorities.contains(&hex::encode(&authority))) {
                Some(manifest) if failure.code() != Some("AccessDeniedException") => {
                    report.note::<()>("no snapshot was taken", Err(failure));
                    manifest
                }
                _ => return Err(failure),
            }
        }
    };
    let stored = report.stored.clone();
    // A new record would hide a return to older state that could not be checked.
    let checked = stored.as_ref().filter(|stored| stored.is_checked);
    if let Some(Stored { header, .. }) = checked {
        on_snapshot(header);
        report.note("the snapshot was not confirmed", confirm(&client, header).await);
    }
    let with_journal = stored.as_ref().map(|it| &it.header).filter(|it| it.journal.is_some());
    let copy = async {
        let ends = stored.as_ref().map_or(&[][..], |stored| &stored.header.audit);
        let mut heads = trails::heads_after(&client, ends, timeout, &mut report).await?;
        let mut signed = None;
        if with_journal.is_some() {
            signed = report.note(
                "the audit trails were not signed",
                signed_heads::fetch(&client, &mut heads).await,
            );
        }
        trails::copy_all(
            (&client, &store),
            (&heads, signed.as_deref()),
            &mut manifest,
            &mut report,
        )
        .await?;
        Ok(heads.members)
    };
    let members = copy.await;
    let members = report.note("the audit trails were not copied", members);
    let mut witnessed_ms = None;
    if let Some(stored) = checked {
        report.note("the snapshot was not labelled", catalog.add_labels(&store).await);
        let risk = (is_dependent, args.keys_may_be_lost);
        let recorded = record((&client, &store), stored, risk, &mut manifest, &mut report).await;
        witnessed_ms = report.note("this backup was not recorded", recorded).flatten();
    }
    report.is_renewed = report.note("the credentials were not renewed", renewal) == Some(true);
    if let (Some(stored), Some(members), true) = (&stored, &members, report.problems.is_empty()) {
        // Use the earliest of these times, so that a clock that is ahead causes no deletions.
        let now = stored.header.taken_ms.min(RealEnv.wall_now_ms());
        let (now, keep) = (witnessed_ms.map_or(now, |ms| ms.min(now)), &args.retention);
        let delete = async {
            keep.delete_snapshots((&store, &mut catalog), &manifest, (stored, now), &mut report)
                .await?;
            keep.delete_audit_files(&store, &mut manifest, (members, now), &mut report).await
        };
        let deleted = delete.await;
        report.note("retention has stopped", deleted);
    }
    if let Some(header) = with_journal {
        let recorded = args.retention.record(
            (&client, &store),
            (&catalog, &manifest, header),
            args.interval(),
        );
        report.note("the retention was not recorded", recorded.await);
    }
    // Comes last, so that the store is still kept in order.
    if stored.is_some_and(|stored| !stored.header.has_recovery_key()) {
        report.problems.push(format!("the snapshot is stored, but {NO_RECOVERY_KEY}"));
    }
    // A job that keeps running has no exit status, and must go on storing changes.
    let lacked =
        if args.interval().is_some() { &mut report.warnings } else { &mut report.problems };
    lacked.extend(report.unmerged.iter().map(|name| {
        format!("the Region lacks keys or revocations of {name}: {}", comparison::HOW_TO_MERGE)
    }));
    report.print(connect, &store)
}

async fn put_snapshot(
    (client, store): (&Client, &Store),
    (mut received, catalog): (snapshots::Received, &mut StoreCatalog),
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<(), Failure> {
    let new = &received.header;
    let is_outdated =
        comparison::compare((client, store), (new, catalog), manifest, report).await?;
    // The store may have other changes under the name of the history that has just ended.
    if is_outdated {
        received = snapshots::receive(client, store).await?;
    }
    let snapshots::Received { draft, header, bytes, authority } = received;
    if manifest.authorities.insert(hex::encode(authority)) {
        manifest.write(store).await?;
    }
    let name = StoredSnapshot::object_name(&header)?;
    let put = store.put_draft(&name, draft).await;
    if report.note("no snapshot was stored", put).is_some() {
        if header.has_recovery_key() {
            manifest.recoverable = Some(name.clone());
        }
        let compared = async {
            catalog.refresh(store).await?;
            // Another job's retention may have deleted it, for a later one.
            let own = header.standing();
            if catalog
                .order
                .of_history(&own.history)
                .last()
                .is_none_or(|it| it.number() < own.number())
            {
                return Err(Failure::new(format!("{} has vanished", store.url(&name))));
            }
            comparison::compare((client, store), (&header, catalog), manifest, report).await
        };
        let compared = compared.await;
        let is_checked = report.note("the snapshot was not reported", compared).is_some();
        report.stored = Some(Stored { name, header, bytes, is_checked });
    }
    report.unmerged.clone_from(&manifest.unmerged);
    Ok(())
}

/// Returns the store's manifest, unless the store is another Region's. A Region that was founded
/// again under the same name must not displace the backups of the lost one.
fn check_region(
    (store, catalog): (&Store, &StoreCatalog),
    known: Option<Manifest>,
    header: &Header,
) -> Result<Manifest, Failure> {
    let is_own = match &known {
        Some(manifest) => manifest.region_id == header.region_id,
        None => catalog.snapshots().iter().all(|one| one.object.is_of(&header.region_id)),
    };
    if is_own {
        return Ok(known.unwrap_or_else(|| Manifest::new(header)));
    }
    let (url, Header { region, region_id, .. }) = (store.url(""), header);
    Err(Failure::new(format!(
        "{url} has the backups of another Region than {region} (id {region_id})"
    ))
    .next(
        "give each Region its own directory or prefix. If this Region was founded again after \
             a loss, restore the lost one from this store instead",
    ))
}
