//! Receives and checks snapshots.

use std::fs::File;
use std::io::{BufReader, Seek, Write};
use std::time::Duration;

use keyward_backup_file::{Header, Reader, Trailer};
use keyward_client::{CallError, Client, Retry};
use keyward_commands::certificates::current_authority;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use tempfile::NamedTempFile;

use crate::layout::StoredSnapshot;
use crate::store::{Store, file_failure};

/// A node that sends nothing for this long has failed.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);
/// A node can stop in the middle of a snapshot, or be taking another one.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// A complete snapshot that is not stored yet.
pub struct Received {
    pub draft: NamedTempFile,
    pub header: Header,
    pub bytes: u64,
    /// The authority that has signed it, DER.
    pub authority: Vec<u8>,
}

/// Reads a whole snapshot, and checks that it is complete and matches its signature.
pub fn check(mut file: &File) -> Result<(Header, Trailer), Failure> {
    file.rewind().map_err(Failure::from_error)?;
    let reader = Reader::open(BufReader::with_capacity(256 * 1024, file));
    let reader = reader.map_err(Failure::from_error)?;
    let header = reader.header().clone();
    let trailer = reader.skip().map_err(Failure::from_error)?;
    trailer.verify_signature().map_err(Failure::from_error)?;
    Ok((header, trailer))
}

pub async fn receive(client: &Client, store: &Store) -> Result<Received, Failure> {
    for _ in 1..ATTEMPTS {
        match receive_once(client, store).await {
            Err(failure) if failure.code() != Some("AccessDeniedException") => {
                RealEnv.sleep(PAUSE).await;
            }
            result => return result,
        }
    }
    receive_once(client, store).await
}

async fn receive_once(client: &Client, store: &Store) -> Result<Received, Failure> {
    let (mut draft, mut bytes) = (store.draft()?, 0);
    let request = v1::SaveSnapshotRequest {};
    let mut stream = client
        .snapshot(Retry::Safe, request, |mut c, r| async move { c.save_snapshot(r).await })
        .await?;
    let stalled = || Failure::new("the node has stopped sending the snapshot");
    while let Some(response) = (RealEnv.timeout(PIECE_TIMEOUT, stream.message()).await)
        .ok_or_else(stalled)?
        .map_err(CallError::from)?
    {
        draft.write_all(&response.piece).map_err(file_failure("write", draft.path()))?;
        bytes += response.piece.len() as u64;
    }
    let (header, trailer) = check(draft.as_file())?;
    let authority = current_authority(client).await?;
    trailer.verify(&authority).map_err(Failure::from_error)?;
    Ok(Received { draft, header, bytes, authority })
}

/// The outer error is that of the store, and the inner one that of the snapshot.
pub async fn read(
    store: &Store,
    snapshot: &StoredSnapshot,
) -> Result<Result<(Header, Trailer), Failure>, Failure> {
    let checked = match store.local_path(&snapshot.object.name) {
        Some(path) => check(&File::open(&path).map_err(file_failure("read", &path))?),
        None => {
            let draft = store.draft()?;
            store.download(&snapshot.object.name, draft.as_file()).await?;
            check(draft.as_file())
        }
    };
    Ok(checked.and_then(|read| snapshot.check_name(&read.0).map(|()| read)))
}
