//! Opens the roots of nodes for a command.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_hsm::{PeersRoot, RecoverySecret, RootProvider};
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

use super::{create_root, keeper, lending, wait};
use crate::config::Config;
use crate::roots::{self, OfflineRoots};
use crate::splits_file;

/// How long a command stands in for its stopped node.
const PATIENCE: Duration = Duration::from_secs(15);

/// Opens the roots in a data directory with a recovery key, or borrows them from the node that runs there.
async fn open_at(
    data: &Path,
    keys: &[&RecoverySecret],
    allow_unlocked: bool,
) -> Result<Vec<Arc<PeersRoot>>, Failure> {
    let splits = splits_file::read(data, allow_unlocked)?;
    if let Some(roots) = keys.iter().find_map(|key| splits.open_with_recovery_key(key)) {
        return Ok(roots);
    }
    match lending::borrow(data).await {
        Some(loan) => loan.open(&RealEnv.entropy(), allow_unlocked).map_err(Failure::from_error),
        None => Err(Failure::new(
            "a root of the kind peers opens only while its node runs, or with its recovery key",
        )),
    }
}

/// Has the holders unlock this machine's stopped node.
async fn stand_in(config: &Config) -> Result<Vec<Arc<PeersRoot>>, Failure> {
    let splits = splits_file::of(config)?;
    let waits_for = keeper::waits_for(&splits.view());
    if splits.view().is_locked {
        errln!("this node is locked, and waits for {waits_for}");
    }
    let is_unlocked = wait(config, Some(PATIENCE)).await;
    // The command may go on to move the data directory.
    splits_file::close(config);
    if !is_unlocked? || splits.view().roots.is_empty() {
        return Err(Failure::new(format!(
            "nobody has unlocked this node at {0} within {1} s: repeat this command, and meanwhile start another member, or run \
             `keyward root unlock {0} --recovery-key FILE`",
            config.address(),
            PATIENCE.as_secs()
        )));
    }
    Ok(splits.view().roots.clone())
}

/// Opens the roots in a node's record, or else the root in its configuration. Also opens the roots that the
/// files `others` describe. Shamir roots are unlocked with the shares in files, or with shares typed at a
/// terminal. With `create`, the configured root is created if it does not exist. Writes no record.
pub async fn open_offline(
    config: &Config,
    (others, shares): (&[PathBuf], &[PathBuf]),
    recovery_keys: &[&RecoverySecret],
    create: bool,
) -> Result<OfflineRoots, Failure> {
    let (own, others, shares) = (config.clone(), others.to_vec(), shares.to_vec());
    let mut opened =
        RealEnv.blocking(move || roots::open_offline(&own, &others, &shares, create)).await?;
    for (data, is_own) in std::mem::take(&mut opened.split) {
        let has_node = data.join("state").exists();
        let roots = match is_own && !has_node {
            true if create => create_root(config)
                .await
                .and(splits_file::of(config))
                .map(|it| it.view().roots.clone()),
            true => continue,
            false => match open_at(&data, recovery_keys, config.hsm.allow_unlocked).await {
                Err(_) if is_own && opened.own.is_empty() => stand_in(config).await,
                roots => roots,
            },
        };
        match roots {
            Ok(roots) => {
                let list = if is_own { &mut opened.own } else { &mut opened.others };
                list.extend(roots.into_iter().map(|it| it as Arc<dyn RootProvider>));
            }
            Err(why) => opened.unavailable.push(format!("{}: {why}", data.display())),
        }
    }
    Ok(opened)
}
