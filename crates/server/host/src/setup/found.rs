//! `keyward setup found`. Each step can be repeated, and the file `env` marks the end.

use std::path::Path;
use std::time::Duration;

use keyward_client::Client;
use keyward_commands::cluster_health::fetch_status;
use keyward_env::{Env, RealEnv};
use keyward_model::root_kinds::{FILE, PEERS};
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, shell_word, with_spinner};

use super::description::FRONT;
use super::directory::{CA, Directory, write_private};
use super::kit::SECRET;
use super::{job, kits};
use crate::cluster::claim::ClaimArgs;
use crate::cluster::release::release;

const VOTERS_PATIENCE: Duration = Duration::from_secs(120);
const HOW_TO_RESTORE: &str = "if all its nodes are lost, restore it: see \"All nodes are lost\" in docs/operate/emergencies.md";

pub async fn found(connect: &ConnectArgs, path: &Path) -> Result<(), Failure> {
    let directory = Directory::open(path)?;
    let (secret, variables) = (directory.file(SECRET), directory.file("env"));
    let is_new = !directory.is_founded() || (secret.exists() && !variables.exists());
    if directory.is_founded() {
        let answered = async {
            match fetch_status(&directory.operator(connect)?).await {
                // A node that is still entering the Region knows nothing of it.
                Err(error) if !is_new || error.code.is_none() => Err(Failure::from(error)),
                _ => Ok(()),
            }
        };
        // A claim that was killed can leave the CA file without the certificate.
        if directory.file("certificate.pem").exists() || !is_new {
            answered.await.map_err(|failure| {
                Failure::new(format!(
                    "this Region was founded before, and does not respond: {}",
                    failure.message()
                ))
                .next(HOW_TO_RESTORE)
            })?;
        }
    } else {
        check_new(&directory)?;
        release(&directory.description.node_addresses(), &secret).await?;
    }
    if is_new {
        finish(connect, &directory).await?;
    }
    let (front, region) = (directory.kit_file(FRONT), &directory.description.region);
    match (connect.output, is_new) {
        (Format::Json, _) => print_fields(
            Format::Json,
            &fields![Region = region, Founded = is_new, Ca = directory.file(CA)],
        ),
        (Format::Table, false) => {
            outln!("Region {region} exists already, and nothing was changed.")
        }
        (Format::Table, true) => outln!(
            "Region {region} is founded. It creates no key until its backup job runs.
  1. On the machine for the balancer and the backups:  keyward setup install {}
  2. Connect as its operator:                          . {}
  3. Move {} to a safe. With a backup, it opens every key.",
            shell_word(front.display()),
            shell_word(variables.display()),
            directory.file("recovery.key").display()
        ),
    }
    Ok(())
}

fn check_new(directory: &Directory) -> Result<(), Failure> {
    if !directory.file(SECRET).exists() {
        return Err(Failure::new("the nodes have no kits yet").next(format!(
            "run `keyward setup kits {}`, and install them",
            directory.path().display()
        )));
    }
    let store = job::store_directory(&directory.description.backup);
    match store.filter(|it| {
        Path::new(it).join("snapshots").read_dir().is_ok_and(|mut all| all.next().is_some())
    }) {
        Some(store) => Err(Failure::new(format!("{store} has the backups of a Region"))
            .next(format!("{HOW_TO_RESTORE}. For a new Region, name another store"))),
        None => Ok(()),
    }
}

async fn finish(connect: &ConnectArgs, directory: &Directory) -> Result<(), Failure> {
    let (description, secret) = (&directory.description, directory.file(SECRET));
    let nodes = description.node_addresses();
    let recovery_key =
        Vec::from_iter(Some(directory.file("recovery.key")).filter(|it| it.exists()));
    let operator = ClaimArgs::new(secret.clone(), directory.path().to_owned(), recovery_key);
    operator.write_files(&nodes, &directory.file("operator.key")).await?;
    let job = ClaimArgs::new(secret, directory.file("backup"), Vec::new());
    job.write_files(&nodes, &directory.file("backup.key")).await?;
    // Variables that are left from an earlier Region of these machines must not count.
    let client = directory.operator(&ConnectArgs { endpoint: Vec::new(), ..connect.clone() })?;
    with_spinner("waiting for all nodes to join", until_all_vote(&client, nodes.len())).await?;
    if ![FILE, PEERS].contains(&description.provider()) {
        client
            .call(v1::SetRootKindsRequest { kinds: vec![description.provider().to_owned()] })
            .await?;
    }
    kits::write_plain(directory)?;
    let [ca, certificate, key] =
        [CA, "certificate.pem", "operator.key"].map(|it| shell_word(directory.file(it).display()));
    let text = format!(
        "export KEYWARD_ENDPOINTS={}\nexport KEYWARD_CA={ca}\nexport KEYWARD_OPERATOR_CERT={certificate}\n\
         export KEYWARD_OPERATOR_KEY={key}\n",
        shell_word(description.endpoints().join(","))
    );
    write_private(&directory.file("env"), text.as_bytes())
}

async fn until_all_vote(client: &Client, count: usize) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    loop {
        let status = match fetch_status(client).await {
            Err(_) if RealEnv.boot_now() - began <= VOTERS_PATIENCE => {
                v1::ClusterStatusResponse::default()
            }
            status => status?,
        };
        let voters = status.nodes.iter().filter(|it| it.role == "voter" && it.reachable).count();
        if voters >= count && !status.voters_change {
            return Ok(());
        }
        if RealEnv.boot_now() - began > VOTERS_PATIENCE {
            return Err(Failure::new(format!(
                "only {voters} of {count} nodes have joined the new Region"
            ))
            .next("`journalctl -u keyward` on the others says why. Then run this command again"));
        }
        RealEnv.sleep(Duration::from_millis(500)).await;
    }
}
