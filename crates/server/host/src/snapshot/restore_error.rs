//! The errors of `keyward snapshot verify` and `keyward snapshot restore`.

use keyward_model::{KeyId, NodeId, Region};
use keyward_snapshot::SnapshotError;
use keyward_terminal::{Exit, Failure};
use thiserror::Error;

/// Why a snapshot is not restored.
#[derive(Debug, Error)]
pub enum RestoreError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the snapshot is of Region {found}, but {config} is for Region {expected}")]
    OtherRegion { found: String, expected: Region, config: String },
    #[error(
        "the authority of the snapshot's Region is not the one in {file}, and neither of them has \
         certified the other: either the snapshot is of another Region of the same name, or a \
         node was removed after the snapshot was saved, which replaces the authority"
    )]
    OtherAuthority { file: String },
    #[error(
        "none of the available roots decrypts the snapshot. It needs one of: {wanted}. Available: \
         {available}"
    )]
    NoRoot { wanted: String, available: String },
    #[error("{config} does not exist, so there is no root that decrypts the snapshot")]
    NoConfiguration { config: String, has_recovery_key: bool },
    #[error("the Region had no recovery key when the snapshot was saved")]
    NoRecoveryKey,
    #[error("the snapshot opens with the recovery key {wanted}, and the given one is {given}")]
    OtherRecoveryKey { wanted: String, given: String },
    #[error(
        "the recovery key pins no authority, so it cannot tell a forged snapshot from a real one"
    )]
    NotPinned,
    #[error(
        "the snapshot is forged, or from another Region: the authority that the recovery key pins \
         has neither signed it nor endorsed its signer"
    )]
    Forged,
    #[error(
        "the snapshot may be forged: no authority in --ca has signed it or endorsed its signer, and \
         the recovery key pins none"
    )]
    NotSignedByCa,
    #[error("{0} is not a file, and the snapshot must be read several times")]
    NotAFile(String),
    #[error("domain key {id} cannot be opened with the available roots: {why}")]
    DomainKey { id: String, why: String },
    #[error("the configuration has node.id = {0}, but the Region may have used this id already")]
    NodeIdInConfig(NodeId),
    #[error("Region {region} is still running: {nodes}")]
    StillRunning { region: String, nodes: String },
    #[error("{path}: {why}")]
    Source { path: String, why: String },
    #[error("{path} cannot be merged: {why}")]
    SealedSource { path: String, why: String },
    #[error("the snapshot is from a rehearsal, whose changes were only tests")]
    OfRehearsal,
    #[error("nothing was restored, because keys or key material would be lost")]
    LosesKeys,
    #[error(
        "{0} was not deleted after the backup, as far as the sources show: there is nothing to \
         resurrect"
    )]
    NotDeleted(KeyId),
    #[error(
        "{0} is a multi-Region key: other Regions know that it was deleted, and would delete it \
         again. In the Region of its primary, `keyward key replicate` creates a new replica"
    )]
    MultiRegion(KeyId),
    #[error("{what}: {why}")]
    Io { what: String, why: String },
}

impl RestoreError {
    /// Names the file if it is damaged.
    pub fn in_file(self, file: &std::path::Path) -> Failure {
        match self {
            Self::Snapshot(_) => Failure::from(self).about(file.display()),
            other => other.into(),
        }
    }

    /// Returns what to do next.
    fn next(&self) -> Option<&'static str> {
        Some(match self {
            Self::OtherRegion { .. } => {
                "pass the configuration of a node of that Region: --config FILE"
            }
            Self::OtherAuthority { .. } => {
                "if this is the right Region, run the command with a configuration whose \
                 tls.authority does not exist: the snapshot contains the authority"
            }
            Self::NoRoot { .. } => {
                "configure one of them in [root], or pass another node's configuration: --roots-of \
                 FILE. Pass a recovery key with --recovery-key FILE. The roots.toml in a lost node's data \
                 directory lists its roots"
            }
            Self::NoConfiguration { has_recovery_key: true, .. } => {
                "pass the Region's recovery key: --recovery-key FILE"
            }
            Self::NoConfiguration { .. } | Self::NoRecoveryKey => {
                "use a snapshot that has a recovery key. This one needs a root: put a node's \
                 configuration and its root in their places, and pass --config FILE without \
                 --recovery-key"
            }
            Self::OtherRecoveryKey { .. } => {
                "pass that key, or another snapshot: the files of a key show its fingerprint. To go back \
                 across a change of the key, give --recovery-key once for each"
            }
            Self::NotPinned | Self::NotSignedByCa => {
                "pass the Region's CA file, from the time of the snapshot or from when the key was \
                 set: --ca FILE"
            }
            Self::Forged => {
                "do not restore it: use another snapshot, and find out who wrote this one"
            }
            Self::NotAFile(_) => "save it to a file first",
            Self::DomainKey { .. } | Self::SealedSource { .. } => {
                "also pass the root of another node: --roots-of FILE. A snapshot also opens with the \
                 recovery key of its time, as a further --recovery-key"
            }
            Self::OfRehearsal => "restore a snapshot of the real Region",
            Self::LosesKeys => {
                "the plan, which --dry-run shows, lists them and says what would save them. To restore \
                 without them, omit --refuse-losses"
            }
            Self::NodeIdInConfig(_) => {
                "remove node.id: the restored node gets an id that no node ever had"
            }
            Self::StillRunning { .. } => {
                "to test the backup, pass --rehearsal, or run `keyward backup rehearse`. To replace \
                 the Region, stop its nodes first (systemctl stop keyward). If they cannot be \
                 stopped, pass --allow-running-region. The restored Region then lacks what they \
                 acknowledged since the backup. Until they are stopped, there are two Regions of \
                 the same name, whose keys diverge"
            }
            Self::NotDeleted(_) => {
                "omit that --resurrect; without it, the command lists the deleted keys"
            }
            Self::Source { .. } => {
                "keep that source as it is, because it may be the only copy of some keys. Correct \
                 its path, or pass another node's data directory"
            }
            Self::Snapshot(_) | Self::MultiRegion(_) | Self::Io { .. } => {
                return None;
            }
        })
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        let next = error.next();
        let is_usage = matches!(error, RestoreError::NotDeleted(_) | RestoreError::MultiRegion(_));
        let exit = if is_usage { Exit::Usage } else { Exit::Failed };
        let failure = Self::from_error(error).with_exit(exit);
        match next {
            Some(next) => failure.next(next),
            None => failure,
        }
    }
}

/// Returns a function that adds the operation and the path to an I/O error.
pub fn io_error(
    what: &'static str,
    path: &std::path::Path,
) -> impl FnOnce(std::io::Error) -> RestoreError {
    let what = format!("cannot {what} {}", path.display());
    move |why| RestoreError::Io { what, why: why.to_string() }
}
