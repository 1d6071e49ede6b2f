//! `keyward kubernetes-plugin`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use keyward_kubernetes::{AwsData, AwsKey, Settings};
use keyward_model::KeyId;
use keyward_relay::Regions;
use keyward_terminal::{ConnectArgs, Failure};

use crate::upkeep::{Upkeep, start_log, watch_credentials};

/// The options of `keyward kubernetes-plugin`.
#[derive(Args)]
#[command(after_help = "Examples:
  keyward kubernetes-plugin --key-id alias/kubernetes --socket /run/keyward-kubernetes/kms.sock \\
      --state /var/lib/keyward-kubernetes/state.json
  keyward kubernetes-plugin ... --fallback us-1:7100,us-2:7100 us-ca.pem plugin.pem plugin.key    for a multi-Region key
  keyward kubernetes-plugin ... --aws-key-id alias/old      also reads what aws-encryption-provider wrote

The plugin calls as --cert, which needs kms:Encrypt, kms:Decrypt, kms:DescribeKey and kms:ListKeyRotations. It runs until
it is stopped, and logs to standard error, with --output json as JSON. --timeout applies to renewals: the API server's
calls fail over within 3 seconds.")]
pub struct KubernetesPluginArgs {
    /// The symmetric key that encrypts: an id, an alias, or the ARN of either
    #[arg(long, env = "KEYWARD_KUBERNETES_KEY_ID", value_name = "KEY", value_parser = parse_key)]
    key_id: String,
    /// The Unix socket to create. Only the plugin's user and root can connect
    #[arg(long, env = "KEYWARD_KUBERNETES_SOCKET", value_name = "FILE")]
    socket: PathBuf,
    /// The file that keeps the key_id across restarts. It holds no secret
    #[arg(long, env = "KEYWARD_KUBERNETES_STATE", value_name = "FILE")]
    state: PathBuf,
    /// The cluster's name in the encryption context. Data is readable only under the same name
    #[arg(long, env = "KEYWARD_KUBERNETES_CLUSTER", default_value = "kubernetes", value_name = "NAME", value_parser = parse_name::<253>)]
    cluster: String,
    /// A further Region that has the multi-Region key: its endpoints, separated by commas, and the
    /// files for it. CERT and KEY can be those of --cert and --key. Repeat for each Region
    #[arg(long, num_args = 4, value_names = ["ENDPOINTS", "CA", "CERT", "KEY"])]
    fallback: Vec<String>,
    /// Serve /livez, /readyz and /metrics at this address
    #[arg(long, env = "KEYWARD_KUBERNETES_OBSERVE", value_name = "IP:PORT")]
    observe: Option<SocketAddr>,
    /// Neither renew certificates nor update CA files, because something else does
    #[arg(long, env = "KEYWARD_KUBERNETES_NO_RENEW", value_parser = BoolishValueParser::new())]
    no_renew: bool,
    /// Also decrypt what aws-encryption-provider wrote with this --key. If it is an alias that has
    /// moved since, add =KEY. Repeat for each key
    #[arg(long, value_name = "KEY_ID[=KEY]")]
    aws_key_id: Vec<AwsKey>,
    /// The --encryption-context of aws-encryption-provider
    #[arg(long, requires = "aws_key_id", value_delimiter = ',', value_name = "NAME=VALUE", value_parser = parse_pair)]
    aws_encryption_context: Vec<(String, String)>,
}

fn parse_name<const MAX: usize>(text: &str) -> Result<String, String> {
    match (1..=MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.to_owned()),
        false => Err(format!("it must have 1 to {MAX} ASCII characters, and no space")),
    }
}

fn parse_key(text: &str) -> Result<String, String> {
    let key = parse_name::<2048>(text)?;
    match key.starts_with("alias/") || key.starts_with("arn:") || key.parse::<KeyId>().is_ok() {
        true => Ok(key),
        false => Err("expected a key id, alias/NAME, or the ARN of either".to_owned()),
    }
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub async fn run(connect: &ConnectArgs, args: KubernetesPluginArgs) -> Result<(), Failure> {
    let stop = keyward_terminal::shutdown_signal();
    let first = ConnectArgs { operator_cert: None, operator_key: None, ..connect.clone() };
    let mut connections = vec![first.clone()];
    for [endpoints, ca, cert, key] in args.fallback.as_chunks().0 {
        // Each Region would replace the file with its own authority.
        if !args.no_renew && connections.iter().any(|it| it.ca == Some(ca.into())) {
            return Err(Failure::usage("two Regions have the same CA file")
                .next("give each Region its own CA file, or pass --no-renew"));
        }
        connections.push(ConnectArgs {
            endpoint: endpoints.split(',').map(str::to_owned).collect(),
            ca: Some(ca.into()),
            cert: Some(cert.into()),
            key: Some(key.into()),
            ..first.clone()
        });
    }
    let configs: Vec<_> = connections.iter().map(ConnectArgs::config).collect::<Result<_, _>>()?;
    let regions = Arc::new(Regions::new(&configs)?);
    start_log(connect);
    let context = args.aws_encryption_context.into_iter().collect();
    let settings = Settings {
        key: args.key_id,
        cluster: args.cluster,
        socket: args.socket,
        state: args.state,
        observe: args.observe,
        aws: AwsData { keys: args.aws_key_id, context },
    };
    let watches = connections.iter().zip(configs).enumerate().map(|(region, (connect, config))| {
        let upkeep = match connections[..region].iter().any(|it| it.cert == connect.cert) {
            _ if args.no_renew => Upkeep::Nothing,
            true => Upkeep::Authority,
            false => Upkeep::AuthorityAndCertificate,
        };
        watch_credentials(&regions, region, connect.clone(), config, upkeep)
    });
    tokio::select! {
        biased;
        result = keyward_kubernetes::serve(settings, Arc::clone(&regions), stop) => result,
        _ = futures_util::future::join_all(watches) => unreachable!("the watches never end"),
    }
}
