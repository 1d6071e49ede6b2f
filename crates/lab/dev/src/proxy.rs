//! A proxy for links that are slow, lossy or cut: between Regions on one machine, and in tests.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// The maximum size of a chunk, in bytes.
const CHUNK_BYTES: usize = 16 * 1024;
/// The maximum number of chunks in transit in one direction. Beyond that, the sender has to wait,
/// as on a real link.
const CHUNKS_MAX: usize = 256;
/// The interval between checks of a direction that is cut.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum time until TCP sends a lost segment again.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);

/// The condition of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCondition {
    /// Whether all data is held back. Data in transit and new connections wait without an error.
    pub cut: bool,
    /// The additional latency.
    pub delay: Duration,
    /// The number of chunks in a thousand that are lost and sent again.
    pub loss_permille: u32,
}

/// Forwards connections to `target`, forever.
pub async fn serve(
    listener: TcpListener,
    target: String,
    to_target: impl Fn() -> LinkCondition + Clone + Send + Sync + 'static,
    to_client: impl Fn() -> LinkCondition + Clone + Send + Sync + 'static,
) {
    loop {
        let Ok((client, _)) = listener.accept().await else {
            RealEnv.sleep(POLL_INTERVAL).await;
            continue;
        };
        let (target, to_target, to_client) = (target.clone(), to_target.clone(), to_client.clone());
        RealEnv.spawn(async move {
            // If the node is down, the proxy closes the connection.
            let Ok(server) = TcpStream::connect(&target).await else { return };
            drop((client.set_nodelay(true), server.set_nodelay(true)));
            let (client_in, client_out) = client.into_split();
            let (server_in, server_out) = server.into_split();
            let (from_client, to_server) = forward_link(client_in, server_out, to_target);
            let (from_server, to_client) = forward_link(server_in, client_out, to_client);
            // The first side that ends closes the connection, so that a long cut holds no sockets.
            tokio::select! {
                () = from_client => {}
                () = to_server => {}
                () = from_server => {}
                () = to_client => {}
            }
        });
    }
}

/// Forwards one direction. The chunks keep their order: a lost one delays those behind it, as in
/// TCP. Returns the work of reading, and that of writing, which ends after the last chunk.
pub fn forward_link(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    condition: impl Fn() -> LinkCondition + Send + Sync,
) -> (impl Future<Output = ()> + Send, impl Future<Output = ()> + Send) {
    let (chunks, mut arriving) = mpsc::channel::<(Duration, Vec<u8>)>(CHUNKS_MAX);
    let read = async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut chunk).await {
            if chunks.send((RealEnv.boot_now(), chunk[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        // A linear congruential generator chooses the lost chunks.
        let mut random = 0_u32;
        while let Some((mut sent, chunk)) = arriving.recv().await {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            if (random >> 16) % 1000 < condition().loss_permille {
                sent += RETRANSMIT_DELAY;
            }
            loop {
                let LinkCondition { cut, delay, .. } = condition();
                let left = (sent + delay).saturating_sub(RealEnv.boot_now());
                if !cut && left.is_zero() {
                    break;
                }
                RealEnv.sleep(if cut { POLL_INTERVAL } else { left.min(POLL_INTERVAL) }).await;
            }
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    (read, write)
}
