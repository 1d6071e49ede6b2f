//! `keyward setup kits`.

use std::path::PathBuf;

use clap::Args;
use keyward_authority::{signing_request, signing_request_for};
use keyward_backup::store::file_failure;
use keyward_client::Client;
use keyward_commands::certificates::{current_authority, follow_authority};
use keyward_commands::cluster::ca_file::AFTER_REMOVAL;
use keyward_commands::cluster::invite::new_invitation;
use keyward_commands::cluster_health::fetch_status;
use keyward_input::{Input, Kind};
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, outln, print_list};
use keyward_terminal::{ConnectArgs, Failure, pem, row};

use super::description::{Description, FRONT};
use super::directory::{CA, DESCRIPTION, Directory, JOB_CERTIFICATE, write_private};
use super::kit::{INVITATION, Kit};
use super::{members, settings};
use crate::cluster::prepare::prepare_files;

const INVITATION_SECONDS: u32 = 3600;

/// The options of `keyward setup kits`.
#[derive(Args)]
pub struct KitsArgs {
    /// The directory with region.toml. The kits go to DIR/kits
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// This node is lost for good: remove it from the Region, and invite a new machine of its name. With
    /// `front`, revoke the certificates of the backup job, and issue one for a new machine
    #[arg(long, value_name = "HOST", conflicts_with = "offline")]
    replace: Option<String>,
    /// Call no Region, because all its nodes are lost. The kits then have no invitations
    #[arg(long)]
    offline: bool,
    /// Invite only this node. Under the two-person rule, each invitation needs its own approval
    #[arg(long, value_name = "HOST", conflicts_with = "offline")]
    invite: Option<String>,
}

/// Writes all kits without invitations.
pub fn write_plain(directory: &Directory) -> Result<(), Failure> {
    directory.save(&directory.front_kit()?)?;
    for host in &directory.description.nodes {
        directory.save(&directory.node_kit(host)?)?;
    }
    directory.remove_other_kits()
}

pub async fn kits(connect: &ConnectArgs, args: &KitsArgs) -> Result<(), Failure> {
    let directory = Directory::open(&args.directory)?;
    let nodes = &directory.description.nodes;
    let named = args.invite.iter().chain(args.replace.iter().filter(|it| *it != FRONT));
    if let Some(host) = named.into_iter().find(|it| !nodes.contains(it)) {
        return Err(Failure::usage(format!("{DESCRIPTION} has no node {host}")).next(format!(
            "name one of {}. For a member with another name, use `keyward cluster remove`",
            nodes.join(", ")
        )));
    }
    // Fails for a file that the description names, before anything is changed.
    directory.front_kit()?;
    let mut invited = Vec::new();
    if !directory.is_founded() {
        if args.offline || args.replace.is_some() || args.invite.is_some() {
            return Err(Failure::usage(format!(
                "{} is missing, so this Region is not founded",
                directory.file(CA).display()
            ))
            .next("for a new Region, omit the option. Otherwise put the Region's CA file there"));
        }
        check_new_root(&directory.description)?;
        prepare_files(directory.path())?;
        write_plain(&directory)?;
    } else if args.offline {
        check_new_root(&directory.description)?;
        write_plain(&directory)?;
    } else {
        invited = with_region(connect, &directory, args).await?;
    }
    let machines = nodes.iter().map(String::as_str).chain([FRONT]);
    let row = |it: &str| {
        row![
            Machine = it,
            File = directory.kit_file(it),
            Invited = invited.iter().any(|host| host == it)
        ]
    };
    print_list(connect.output, "Kits", &Vec::from_iter(machines.map(row)));
    if connect.output == Format::Table && !directory.is_founded() {
        outln!(
            "\nKits are secret. Install those of the nodes with `keyward setup install`, and then run `keyward setup found {}`.",
            args.directory.display()
        );
    }
    Ok(())
}

/// Fails if a new node of this description could not create its root.
fn check_new_root(description: &Description) -> Result<(), Failure> {
    settings::config(description, &description.nodes[0]).map_err(Failure::new)?.root.check_new()
}

/// Returns the nodes that it has invited.
async fn with_region(
    given: &ConnectArgs,
    directory: &Directory,
    args: &KitsArgs,
) -> Result<Vec<String>, Failure> {
    let (connect, described) = (directory.connection(given), &directory.description);
    let client = connect.operator()?;
    let mut status = fetch_status(&client).await.map_err(|error| match error.code {
        Some(_) => Failure::from(error),
        None => Failure::from(error)
            .next("if all nodes are lost, pass --offline, and restore the Region"),
    })?;
    if status.region != described.region {
        return Err(Failure::new(format!(
            "these nodes serve {}, and not {}",
            status.region, described.region
        ))
        .next(format!("correct `region` or `nodes` in {DESCRIPTION}")));
    }
    let v1::ListRootsResponse { admitted_kinds: admitted, fresh_nodes, .. } =
        client.call(v1::ListRootsRequest {}).await?;
    let today = members::today(described, &members::ask(&connect, &status).await?, &admitted);
    let addresses = described.node_addresses();
    let nodes = || described.nodes.iter().zip(&addresses);
    let has = |node: &v1::NodeStatus, address: &str| node.address.eq_ignore_ascii_case(address);
    let replaced = nodes().find(|(host, _)| Some(*host) == args.replace.as_ref());
    let lost =
        replaced.and_then(|(_, address)| status.nodes.iter().position(|it| has(it, address)));
    let lost = lost.map(|index| status.nodes.remove(index));
    if let Some(node) = lost.as_ref().filter(|node| node.reachable) {
        return Err(Failure::new(format!(
            "node {} runs at {}, so it is not lost",
            node.node_id, node.address
        ))
        .next("to replace a machine that works, see \"Retire\" in docs/operate/nodes.md"));
    }
    let is_new = |(host, address): &(&String, &String)| {
        !status.nodes.iter().any(|it| has(it, address))
            && args.invite.as_ref().is_none_or(|it| it == *host)
    };
    let invited = Vec::from_iter(nodes().filter(is_new).map(|(host, _)| host.clone()));
    let today = match today {
        Ok(today) => today,
        Err(failure) if !invited.is_empty() => return Err(failure),
        Err(failure) => {
            errln!("warning: {}", failure.on_one_line(": "));
            members::Today { description: described.clone(), differences: Vec::new() }
        }
    };
    if !invited.is_empty() {
        check_new_root(&today.description)?;
    }
    if let Some(node_id) = lost.as_ref().map(|it| it.node_id).filter(|it| fresh_nodes.contains(it))
    {
        client.call(v1::RetireNodeRequest { node_id, lost: Some(true) }).await?;
        errln!(
            "node {node_id} was removed. Its disk opens nothing, so the CA and the recovery key stay. If somebody may have \
             broken into it, or have run it since its loss, see \"Exposed secrets\" in docs/operate/emergencies.md"
        );
    } else if let Some(node) = lost {
        client
            .call(v1::RemoveNodeRequest { node_id: node.node_id, end_old_certificates: None })
            .await?;
        errln!("node {} was removed. {}", node.node_id, AFTER_REMOVAL[0]);
        errln!("Give every client the new {}.", directory.file(CA).display());
    }
    follow_authority(&directory.file(CA), &current_authority(&client).await?)?;
    if args.replace.as_deref() == Some(FRONT) {
        certify_job(&client, directory).await?;
    }
    directory.save(&directory.front_kit()?)?;
    for (host, address) in nodes() {
        if invited.contains(host) {
            let mut kit = Kit::new(host, &today.description);
            let invitation = new_invitation(&client, INVITATION_SECONDS).await?;
            kit.files.insert(INVITATION.to_owned(), format!("{}\n", *invitation));
            directory.save(&kit)?;
        } else if status.nodes.iter().any(|it| has(it, address))
            || !directory.kit_file(host).exists()
        {
            directory.save(&directory.node_kit(host)?)?;
        }
    }
    directory.remove_other_kits()?;
    if !admitted.is_empty() && !admitted.iter().any(|kind| kind == described.provider()) {
        errln!(
            "warning: the Region admits no root of the kind {}. Correct [root] in {DESCRIPTION} before you install a member's kit",
            described.provider()
        );
    } else if !today.differences.is_empty() {
        errln!(
            "warning: the members have other settings than {DESCRIPTION}, and new nodes get theirs: {}. Install the \
             members' kits to change that, or correct the file with `keyward setup show`",
            today.differences.join(", ")
        );
    }
    for node in &status.nodes {
        if !addresses.iter().any(|address| has(node, address)) {
            errln!(
                "warning: {DESCRIPTION} lacks node {0} at {1}. Once the new nodes are members, run `keyward cluster \
                 retire {0}`. If it is lost, run `keyward cluster remove {0}`, and then this command again",
                node.node_id,
                node.address
            );
        } else if !node.reachable {
            errln!(
                "warning: node {} does not respond at {}. If it is lost, name its host with --replace",
                node.node_id,
                node.address
            );
        }
    }
    Ok(invited)
}

/// Revokes the job's certificates, which the former machine has, and gives it a new key with a certificate.
async fn certify_job(client: &Client, directory: &Directory) -> Result<(), Failure> {
    // The key waits in this file, so that the call is the same after an approval.
    let file = directory.file("backup/next.key");
    if !file.exists() {
        let (key, _) = signing_request().map_err(Failure::from_error)?;
        write_private(&file, pem::encode("PRIVATE KEY", &key).as_bytes())?;
    }
    let key = Input::file(&file, Kind::PEM)?.private_key()?;
    let request =
        signing_request_for(&key.der).map_err(|e| Failure::from_error(e).about(file.display()))?;
    let account = directory.description.account.clone();
    let account = account.unwrap_or(keyward_node::BootstrapSection::default().account);
    let arn = format!("arn:aws:iam::{account}:user/backup");
    let known = keyward_commands::principals::all_principals(client).await?;
    let certificate = match known.iter().find(|it| it.arn == arn) {
        Some(other) if other.kinds != ["backup"] => {
            return Err(Failure::new(format!("{arn} is no backup identity"))
                .next(format!("name another `account` in {DESCRIPTION}")));
        }
        Some(job) => {
            // This needs no approval, so it comes first.
            for former in job.certificates.iter().filter(|it| !it.revoked) {
                let serial_number = former.serial_number.clone();
                client
                    .call(v1::RevokeCertificateRequest { arn: arn.clone(), serial_number })
                    .await?;
                errln!("revoked the backup job's certificate {}", former.serial_number);
            }
            let issue = v1::IssueCertificateRequest {
                arn,
                certificate_signing_request: request,
                validity_in_days: None,
            };
            client.call(issue).await?.certificate
        }
        None => {
            let (kinds, certificate_signing_request) = (vec!["backup".to_owned()], Some(request));
            let create = v1::CreatePrincipalRequest {
                arn,
                kinds,
                certificate_signing_request,
                validity_in_days: None,
            };
            client.call(create).await?.certificate.unwrap_or_default()
        }
    };
    write_private(
        &directory.file(JOB_CERTIFICATE),
        pem::encode("CERTIFICATE", &certificate).as_bytes(),
    )?;
    std::fs::rename(&file, directory.file("backup.key")).map_err(file_failure("rename", &file))?;
    Ok(())
}
