//! The one planner of all restores, which creates a Region again from its backup. What becomes of the state is
//! decided by [`keyward_state::restore`].
//!
//! * `plan.rs` works out the result, and changes nothing. It reads `sources.rs`, `ends.rs`, `trails.rs` and
//!   `audit_losses.rs`, issues certificates in `first_node.rs`, and checks paths in `target.rs`.
//! * `directory_base.rs` makes the base if there is no backup.
//! * `install.rs` carries out the plan.
//! * `report.rs` prints both, with `verdict.rs` and `warnings.rs`.

mod audit_losses;
mod directory_base;
mod ends;
mod first_node;
mod install;
mod plan;
mod report;
mod sources;
mod target;
mod trails;
mod verdict;
mod warnings;

use std::path::PathBuf;

use clap::Args;
use keyward_hsm::RootKind;
use keyward_model::KeyId;
use keyward_snapshot::Header;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use self::plan::Plan;
use self::report::Report;
use super::RootsArgs;
use super::content::open;
use super::recovery::RecoveryKeyArgs;
use super::restore_error::RestoreError;
use crate::cluster::config_file::{NodeArgs, PlainRoot};

pub use self::directory_base::snapshot_newest_directory;
pub use self::ends::{FetchedEnd, StoredEnd};
pub use self::sources::data_directory;
pub use self::trails::{StoredTrail, UnreadFile};

/// The options of a restore.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The snapshot.
    #[arg(skip)]
    pub file: PathBuf,
    /// What a backup store has after the snapshot.
    #[arg(skip)]
    pub later: LaterBackup,
    /// Whether the machine gets its settings from a kit, and so its operator works elsewhere.
    #[arg(skip)]
    has_kit: bool,
    #[command(flatten)]
    recovery: RecoveryKeyArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    roots: RootsArgs,
    /// Create a new operator with this public key. Its certificate is written beside the node's, or to --operator-out
    #[arg(long, value_name = "FILE")]
    operator_public_key: Option<PathBuf>,
    /// Create a new operator, and write its certificate and private key to this directory, which should not be on the
    /// node's disk [default with --rehearsal: the directory of the node's certificate]
    #[arg(long, value_name = "DIR")]
    operator_out: Option<PathBuf>,
    /// Merge what is left of the Region: the data directory of a lost node, or another snapshot. Its
    /// keys and key material are restored too, and what it has deleted or revoked stays so. Can be
    /// given several times
    #[arg(long, visible_alias = "merge", value_name = "DIR|FILE")]
    pub tombstones: Vec<PathBuf>,
    /// Restore this key, although it was deleted after the backup. Can be given several times
    #[arg(long, value_name = "KEY")]
    resurrect: Vec<KeyId>,
    /// Check all inputs and show the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Fail if the plan lists lost keys or key material, a history that it cannot merge, or a damaged
    /// audit trail
    #[arg(long)]
    refuse_losses: bool,
    /// Restore a copy for tests, which serves only on loopback, has credentials of its own, and
    /// never contacts the Region
    #[arg(long, conflicts_with = "allow_running_region")]
    rehearsal: bool,
    /// Restore although nodes of the Region are still running. What they acknowledged since the
    /// backup is lost, and there are two Regions of the same name until these nodes are stopped
    #[arg(long)]
    allow_running_region: bool,
}

/// Later states from a backup store, which a restore merges.
#[derive(Clone, Debug, Default)]
pub struct LaterBackup {
    /// The newest state, if the restore goes back to an earlier time.
    pub newest: Option<PathBuf>,
    /// The names whose later restrictions such a restore undoes too.
    pub undo: Vec<String>,
    /// The newest state without some lost parts, and a description of what is lost.
    pub with_gaps: Option<(PathBuf, String)>,
}

/// What backup stores have of the Region.
#[derive(Default)]
pub struct StoreContents {
    /// The paths or URLs of the stores.
    pub url: String,
    /// The number of stores.
    pub count: usize,
    /// When the newest snapshot was taken.
    pub newest_ms: Option<i64>,
    /// The ends of their histories, the newest first, except one that the restore has already.
    pub ends: Vec<StoredEnd>,
    /// All snapshots in the stores, without their parts.
    pub snapshots: Vec<StoredEnd>,
    /// The audit trails of each store. A node's later chain follows its earlier one.
    pub trails: Vec<Vec<StoredTrail>>,
    /// Where times had to stand in for the lineage.
    pub guesses: Vec<String>,
    /// The read errors of snapshots whose history is unknown.
    pub unread_snapshots: Vec<String>,
}

impl RestoreArgs {
    /// Reads the header of the snapshot. Nothing has authenticated it yet.
    pub fn header(&self) -> Result<Header, Failure> {
        Ok(open(&self.file, "reading")?.header().clone())
    }

    /// Restores with the configuration that a kit has written.
    pub fn use_kit(&mut self, config: PathBuf) {
        (self.node.config, self.has_kit) = (config, true);
    }

    fn with_default_root(&self, root: Option<PlainRoot>) -> Self {
        let mut args = self.clone();
        args.node.default_root = root;
        args
    }

    /// Returns whether a recovery key is to open the snapshot.
    #[must_use]
    pub fn has_recovery_key(&self) -> bool {
        self.recovery.is_given()
    }
}

/// What a restore has brought back.
pub struct Restored {
    /// The number of keys.
    pub keys: u64,
    /// The snapshots that end the histories which it has merged.
    pub merged: Vec<String>,
    /// Why the other histories could not be merged.
    pub unmerged: Vec<String>,
    /// The first line of the plan.
    pub verdict: String,
    /// The keys that are lost, or have lost material.
    pub lost_keys: Vec<String>,
}

/// Carries out a restore. With a `format`, it shows the plan and the result.
pub async fn restore(
    connect: &ConnectArgs,
    format: Option<Format>,
    args: &RestoreArgs,
    store: Option<&StoreContents>,
) -> Result<Restored, Failure> {
    let roots = args.header()?.roots;
    let has = |kind: RootKind| roots.iter().any(|it| kind.is_of(&it.root));
    // A node without a configuration gets a root like those of its Region, or the operator must choose.
    let args = &args.with_default_root(match has(RootKind::Peers) {
        _ if args.rehearsal => Some(PlainRoot::File),
        true => Some(PlainRoot::Peers),
        false => has(RootKind::File).then_some(PlainRoot::File),
    });
    let (plan, offline_hsm) = Plan::make(connect, args, store).await?;
    let report = format.map(|format| Report { format, args, store, plan: &plan });
    report.iter().for_each(Report::print_plan);
    if let (true, Some((_, why))) = (args.refuse_losses, &args.later.with_gaps) {
        return Err(Failure::new(format!("changes are lost: {why}"))
            .next("use an intact copy of the store, or restore without --refuse-losses"));
    }
    if let (true, Some(end)) = (args.refuse_losses, plan.ends.unmerged.first()) {
        return Err(Failure::new(format!("nothing was restored, because {end}"))
            .next("remove that cause, or restore without --refuse-losses"));
    }
    if args.refuse_losses && !plan.audit.damaged.is_empty() {
        let why = plan.audit.damaged.values().cloned().collect::<Vec<_>>().join("; ");
        return Err(Failure::new(format!("an audit trail may hide lost keys: {why}"))
            .next("use an intact copy of the trail, or restore without --refuse-losses"));
    }
    if args.refuse_losses && !plan.lost_keys().is_empty() {
        return Err(RestoreError::LosesKeys.into());
    }
    if !args.dry_run {
        let moved_aside = install::install(args, &plan, offline_hsm).await?;
        report.iter().for_each(|report| report.print_result(&moved_aside));
    }
    Ok(Restored {
        keys: plan.result.key_count() as u64,
        merged: plan.ends.merged.clone(),
        unmerged: plan.ends.unmerged.iter().map(ToString::to_string).collect(),
        verdict: verdict::Verdict::of(args, store, &plan).to_string(),
        lost_keys: plan.lost_keys().iter().map(ToString::to_string).collect(),
    })
}
