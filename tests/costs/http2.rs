//! Sends the requests of `sdk.rs` over HTTP/2.

use std::error::Error;
use std::sync::Arc;

use h2::client::SendRequest;
use keyward_env::{Env, RealEnv};
use prost::bytes::Bytes;
use tokio_rustls::TlsConnector;

pub async fn connect(tls: &TlsConnector, endpoint: &str) -> SendRequest<Bytes> {
    let mut config = rustls::ClientConfig::clone(tls.config());
    config.alpn_protocols = vec![b"h2".to_vec()];
    let socket = crate::sdk::connect(&Arc::new(config).into(), endpoint).await;
    let opened = h2::client::handshake(socket.expect("a connection")).await;
    let (sender, connection) = opened.expect("HTTP/2");
    RealEnv.spawn(async { drop(connection.await) });
    sender
}

/// Sends a request that has the form of HTTP/1.1. Fails unless its status is 200.
pub async fn exchange(sender: &SendRequest<Bytes>, request: &[u8]) -> Result<(), Box<dyn Error>> {
    let (lines, body) = str::from_utf8(request)?.split_once("\r\n\r\n").ok_or("no body")?;
    let mut head = http::Request::post("/");
    for (name, value) in lines.lines().filter_map(|line| line.split_once(':')) {
        head = match name {
            "host" => head.uri(format!("https://{value}/")),
            _ => head.header(name, value.trim()),
        };
    }
    let mut sender = sender.clone().ready().await?;
    let (response, mut stream) = sender.send_request(head.body(())?, false)?;
    stream.send_data(body.to_owned().into(), true)?;
    let (head, mut body) = response.await?.into_parts();
    while body.data().await.transpose()?.is_some() {}
    if head.status == 200 { Ok(()) } else { Err(head.status.to_string().into()) }
}
