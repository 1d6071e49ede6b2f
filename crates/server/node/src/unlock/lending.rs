//! A running node lends its root to commands on its machine, such as the daily rehearsal. They must run as its
//! user or as root, and could get the same by stopping the node.
//!
//! The socket has no file. Its name is that of the data directory's inode, so a copy of the directory has none.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_splits::{BOOK_BYTES_MAX, Loan, SharedSplits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use zeroize::Zeroizing;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a node without such a root looks whether it has got one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn socket_of(data: &Path) -> io::Result<String> {
    let directory = data.metadata()?;
    Ok(format!("\0keyward-root-{}-{}", directory.dev(), directory.ino()))
}

/// Lends the node's roots for as long as it runs.
pub(crate) async fn lend(splits: Arc<SharedSplits>, data: PathBuf) {
    while splits.view().roots.is_empty() {
        RealEnv.sleep(POLL_INTERVAL).await;
    }
    let listener = match socket_of(&data).and_then(UnixListener::bind) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::warn!(%error, "commands on this machine cannot use the node's root");
        }
    };
    let own = rustix::process::geteuid().as_raw();
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            RealEnv.sleep(POLL_INTERVAL).await;
            continue;
        };
        if stream.peer_cred().is_ok_and(|it| [0, own].contains(&it.uid())) {
            let lent = splits
                .step(&RealEnv, |it| keyward_splits::encode(&it.lend(RealEnv.wall_now_ms())?));
            match lent.await {
                Ok(loan) => drop(RealEnv.timeout(TIMEOUT, stream.write_all(&loan)).await),
                Err(error) => tracing::warn!(%error, "cannot lend the root to a command"),
            }
        }
    }
}

/// Asks the node that runs in a data directory for its roots.
pub(super) async fn borrow(data: &Path) -> Option<Loan> {
    let stream = UnixStream::connect(socket_of(data).ok()?).await.ok()?;
    // Any user can take the name while no node runs.
    let lender = stream.peer_cred().ok()?.uid();
    if ![0, data.metadata().ok()?.uid(), rustix::process::geteuid().as_raw()].contains(&lender) {
        return None;
    }
    let (mut loan, mut stream) =
        (Zeroizing::new(Vec::with_capacity(BOOK_BYTES_MAX)), stream.take(4096));
    RealEnv.timeout(TIMEOUT, stream.read_to_end(&mut loan)).await?.ok()?;
    keyward_splits::decode(&loan).ok()
}
