//! `keyward setup show`: the description from which a running Region's nodes would get their settings.

use std::net::IpAddr;
use std::path::Path;

use keyward_client::host_and_port;
use keyward_commands::certificates::current_authority;
use keyward_commands::cluster_health::fetch_status;
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, outln, print_fields, print_json};
use keyward_terminal::{ConnectArgs, Failure, fields, pem};
use toml::{Table, Value};

use super::description::Description;
use super::directory::{CA, DESCRIPTION, write_private};
use super::members::{self, Member};
use super::settings;

/// Returns the first item of a list in a member's settings.
fn first<'a>(member: &'a Member, name: &str) -> Option<&'a str> {
    member.settings.get(name)?.as_array()?.first()?.as_str()
}

fn of_members(
    status: &v1::ClusterStatusResponse,
    members: &[Member],
    backup: Table,
) -> Result<Description, Failure> {
    let member = members::with_strongest_root(members);
    let addresses = Vec::from_iter(status.nodes.iter().filter_map(|it| host_and_port(&it.address)));
    if addresses.iter().any(|(_, port)| *port != addresses[0].1) {
        return Err(Failure::new("the nodes have different ports, which a description cannot say")
            .next("see \"New addresses\" in docs/operate/nodes.md"));
    }
    let name = first(member, "tls.names").map(str::to_owned);
    let has = |setting| member.settings.contains_key(setting);
    let proxy = first(member, "proxy.grpc_protocol_from")
        .filter(|_| name.is_some() && has("aws.listen") && has("observe.listen"));
    let mut description = Description {
        region: status.region.clone(),
        account: None,
        balancer: proxy.and_then(|it| {
            it.trim_end_matches("/32").trim_end_matches("/128").parse::<IpAddr>().ok()
        }),
        name,
        nodes: addresses.iter().map(|(host, _)| (*host).to_owned()).collect(),
        prometheus: (!has("observe.listen")).then_some(false),
        alertmanager: None,
        root: member.root(),
        backup,
        settings: Table::new(),
    };
    let (agreed, disputed) = members::own_settings(members, &description)?;
    if !disputed.is_empty() {
        errln!(
            "warning: the members differ in {}, so the description has the defaults",
            disputed.join(", ")
        );
    }
    description.settings = settings::nest(agreed);
    Ok(description)
}

pub async fn describe(connect: &ConnectArgs, out: Option<&Path>) -> Result<(), Failure> {
    if let Some(file) = out.map(|it| it.join(DESCRIPTION)).filter(|it| it.exists()) {
        return Err(Failure::new(format!("{} exists", file.display()))
            .next("omit --out, and compare the output with that file"));
    }
    let client = connect.operator()?;
    let status = fetch_status(&client).await?;
    let last = client.call(v1::GetLastBackupRequest {}).await?.last;
    let store = last
        .as_ref()
        .map(|it| it.location.rsplit_once("/snapshots/").map_or(&*it.location, |it| it.0));
    let backup = store.iter().map(|it| ("store".to_owned(), Value::from(*it))).collect();
    let mut description = of_members(&status, &members::ask(connect, &status).await?, backup)?;
    let account = last.as_ref().and_then(|it| it.by.split(':').nth(4)).map(str::to_owned);
    description.account =
        account.filter(|it| *it != keyward_node::BootstrapSection::default().account);
    if let Err(wrong) = description.check() {
        errln!("warning: complete the description: {}", Failure::from(wrong).message());
    }
    let text = toml::to_string(&description).map_err(Failure::from_error)?;
    let text = format!(
        "# The nodes do not know the Alertmanager, or the other options of the backup job. Add those.\n{text}"
    );
    match (out, connect.output) {
        (None, Format::Table) => outln!("{}", text.trim_end()),
        (None, Format::Json) => print_json(fields![Description = text]),
        (Some(out), format) => {
            // Without the CA file, the directory would count as that of a new Region.
            let authority = pem::encode("CERTIFICATE", &current_authority(&client).await?);
            write_private(&out.join(CA), authority.as_bytes())?;
            write_private(&out.join(DESCRIPTION), text.as_bytes())?;
            print_fields(format, &fields![File = out.join(DESCRIPTION), Ca = out.join(CA)]);
        }
    }
    Ok(())
}
