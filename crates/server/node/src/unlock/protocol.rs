//! What is said on a connection to a node that may be locked. Messages are encoded by position.

use std::io;
use std::time::Duration;

use keyward_connection::UnlockChannel;
use keyward_env::{Env, RealEnv};
use keyward_splits::{Pad, ProofKey, SplitId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How long a connection may take, with its name lookup.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The most characters that a node which has proved nothing gets onto a terminal.
const TEXT_CHARS_MAX: usize = 1000;

/// The first message, of the one who connects.
#[derive(Serialize, Deserialize)]
pub(super) enum Ask {
    /// Asks whether the node is locked. The answer is an `Option<Lock>`.
    Status,
    /// Asks the holder of this split to connect to its owner. It has no answer.
    Knock(SplitId),
    /// A holder proves that it knows the key of a split. A locked owner answers with `Some` proof of its own, gets
    /// the pad, and says whether that has opened its root.
    Offer(SplitId, Vec<u8>),
}

/// What a locked node tells anybody.
#[derive(Serialize, Deserialize)]
pub struct Lock {
    /// Whom it waits for.
    pub waits_for: String,
    /// Its pad for the recovery key.
    pub sealed_pad: Option<Vec<u8>>,
}

pub(super) async fn send(channel: &mut UnlockChannel, message: &impl Serialize) -> io::Result<()> {
    let message = keyward_splits::encode(message).map_err(io::Error::other)?;
    channel.send(&message).await
}

pub(super) async fn receive<T: DeserializeOwned>(channel: &mut UnlockChannel) -> io::Result<T> {
    keyward_splits::decode(&channel.receive().await?).map_err(io::Error::other)
}

async fn connect(address: &str) -> io::Result<UnlockChannel> {
    let target = keyward_client::host_and_port(address);
    UnlockChannel::open(target.ok_or_else(|| io::Error::other("the address is not HOST:PORT"))?)
        .await
}

async fn in_time<T: Send>(talk: impl Future<Output = io::Result<T>> + Send) -> io::Result<T> {
    RealEnv.timeout(TIMEOUT, talk).await.ok_or(io::ErrorKind::TimedOut)?
}

/// Asks whether the node at `address` is locked. Nothing proves the answer.
pub async fn lock_at(address: &str) -> io::Result<Option<Lock>> {
    let mut lock: Option<Lock> = in_time(async {
        let mut channel = connect(address).await?;
        send(&mut channel, &Ask::Status).await?;
        receive(&mut channel).await
    })
    .await?;
    if let Some(Lock { waits_for, .. }) = &mut lock {
        *waits_for =
            waits_for.chars().filter(|it| matches!(it, ' '..='~')).take(TEXT_CHARS_MAX).collect();
    }
    Ok(lock)
}

pub(super) async fn knock(address: &str, split: SplitId) -> io::Result<()> {
    in_time(async {
        let mut channel = connect(address).await?;
        send(&mut channel, &Ask::Knock(split)).await?;
        // The holder closes the connection once it has read that.
        drop(channel.receive().await);
        Ok(())
    })
    .await
}

/// Unlocks the owner of a split. `pad` is awaited only once the node at `address` has proved that it is that owner,
/// and is locked.
pub async fn give_pad(
    address: &str,
    (split, key): (SplitId, ProofKey),
    pad: impl Future<Output = io::Result<Pad>> + Send,
) -> io::Result<()> {
    in_time(async {
        let mut channel = connect(address).await?;
        let offer = Ask::Offer(split, channel.prove(&split, &key));
        send(&mut channel, &offer).await?;
        let proof: Option<Vec<u8>> = receive(&mut channel).await?;
        if !proof.is_some_and(|proof| channel.is_proved(&split, &key, &proof)) {
            return Err(io::Error::other("the node there is not locked, is another one, or has an old disk, which only the recovery key opens"));
        }
        send(&mut channel, &pad.await?).await?;
        receive::<Result<(), String>>(&mut channel).await?.map_err(io::Error::other)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_unlock_messages() {
        let samples = [Ask::Status, Ask::Knock([1; 16]), Ask::Offer([2; 16], vec![3; 32])];
        let samples = samples.map(|it| keyward_splits::encode(&it).unwrap().to_vec());
        crate::fuzz::fuzz(&samples, |bytes| {
            drop((
                keyward_splits::decode::<Pad>(bytes),
                keyward_splits::decode::<Option<Lock>>(bytes),
            ));
            keyward_splits::decode::<Ask>(bytes).is_ok()
        });
    }
}
