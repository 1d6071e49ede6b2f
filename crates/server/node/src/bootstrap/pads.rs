//! Founding peers give each other halves of their roots before they promise, so a crash loses no promised key.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use keyward_connection::BootstrapSecret;
use keyward_env::RealEnv;
use keyward_splits::{Peer, SharedSplits};

use super::messages::{self, Request, Response};

/// Makes sure that each of `peers` has a pad for this node's root. Returns those that have none, with the reason.
pub async fn give(
    splits: &Arc<SharedSplits>,
    secret: &BootstrapSecret,
    (own, peers): (&str, &[String]),
) -> BTreeMap<String, String> {
    let give = async |address: &String| {
        let ask = |step| async move {
            match messages::send(address, secret, &Request::Refresh(own.to_owned(), step)).await {
                Ok(Response::Refreshed(inquiry)) => Ok(inquiry),
                Ok(Response::Later(why) | Response::Rejected(why)) => Err(why),
                Ok(_) => Err("its answer is for another request".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        };
        let holder = Peer { node: None, address: address.clone() };
        let given = splits.refresh(&RealEnv, (&holder, false), ask).await;
        given.err().map(|why| (holder.address, why))
    };
    join_all(peers.iter().filter(|it| *it != own).map(give)).await.into_iter().flatten().collect()
}
