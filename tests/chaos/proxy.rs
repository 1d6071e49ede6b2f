//! A proxy for all connections between machines. Its links can be slow, lossy or cut.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use keyward_dev::{LinkCondition, forward_link};
use keyward_env::{Env, RealEnv};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::support::machines::{Machines, PORT};

/// Interval of checks whether a cut link is healed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All links. Each is identified by the last bytes of the sender's and the receiver's address.
#[derive(Clone, Default)]
pub struct LinkProxy(Arc<Mutex<BTreeMap<(usize, usize), LinkCondition>>>);

impl LinkProxy {
    pub fn set(&self, from: usize, to: usize, conditions: LinkCondition) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((from, to), conditions);
    }

    /// Heals all links.
    pub fn heal(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    fn conditions(&self, from: usize, to: usize) -> LinkCondition {
        let links = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Cuts one direction of a link.
    pub fn cut(&self, from: usize, to: usize) {
        self.set(from, to, LinkCondition { cut: true, ..LinkCondition::default() });
    }

    /// Cuts a node off from the two others. Clients can still reach it.
    pub fn isolate(&self, node: usize) {
        for other in (1..=3).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Configures three machines whose peers and clients reach them through this proxy.
    pub async fn between(machines: &Machines) -> Self {
        let links = Self::default();
        for node in 1..=3 {
            let front = machines.add_host_address(100 + node);
            machines.configure_with_address(node, &front);
            let target = format!("{}:{PORT}", machines.address(node));
            links.forward(format!("{front}:{PORT}"), target, node).await;
        }
        links
    }

    /// Forwards connections that arrive at `listen` to the node at `target`, whose host number is
    /// `to`.
    async fn forward(&self, listen: String, target: String, to: usize) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("reusable");
        socket.bind(listen.parse().expect("an address")).expect("bound");
        let listener: TcpListener = socket.listen(256).expect("a listener");
        let links = self.clone();
        RealEnv.spawn(async move {
            while let Ok((client, peer)) = listener.accept().await {
                let from = match peer.ip() {
                    IpAddr::V4(address) => usize::from(address.octets()[3]),
                    IpAddr::V6(_) => 0,
                };
                let (links, target) = (links.clone(), target.clone());
                RealEnv.spawn(async move {
                    // A cut link lets no connection through, and returns no error.
                    while links.conditions(from, to).cut || links.conditions(to, from).cut {
                        RealEnv.sleep(POLL_INTERVAL).await;
                    }
                    let connected =
                        RealEnv.timeout(Duration::from_secs(2), TcpStream::connect(target));
                    let Some(Ok(node)) = connected.await else { return };
                    drop((client.set_nodelay(true), node.set_nodelay(true)));
                    let (from_client, to_client) = client.into_split();
                    let (from_node, to_node) = node.into_split();
                    let there = forward_link(from_client, to_node, || links.conditions(from, to));
                    let back = forward_link(from_node, to_client, || links.conditions(to, from));
                    // Data in transit arrives even if its sender has closed the connection.
                    tokio::join!(there.0, there.1, back.0, back.1);
                });
            }
        });
    }
}
