//! What a kit changes on the machine of the balancer, Prometheus and the backup job.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use keyward_node::Config;
use keyward_terminal::Failure;

use super::description::{Description, address};
use super::directory::CA;
use super::kit::Kit;
use super::plan::{Access, PUBLIC, Plan, is_stamped, stamped};
use super::{job, settings, systemd};

const BALANCER: &str = include_str!("../../../../../deploy/haproxy/pass-through.cfg");
const KMIP_BALANCER: &str = include_str!("../../../../../deploy/haproxy/kmip.cfg");
const ALERTS: &str = include_str!("../../../../../deploy/prometheus/alerts.yml");
const HAPROXY_FILE: &str = "/etc/haproxy/haproxy.cfg";
const PROMETHEUS_FILE: &str = "/etc/prometheus/prometheus.yml";
const BEGIN: &str = "# BEGIN Keyward\n";
const END: &str = "# END Keyward\n";
const JOB_USER: &str = "keyward-backup";
const JOB_UNIT: &str = "keyward-backup-follow";

pub fn plan(plan: &mut Plan, kit: &Kit) -> Result<(), Failure> {
    let description = &kit.description;
    let config = settings::config(description, &description.nodes[0]).map_err(Failure::new)?;
    balancer(plan, description, &config)?;
    if description.has_prometheus() {
        prometheus(plan, description, &config)?;
    }
    backup_job(plan, kit)
}

fn resolve(host: &str, like: IpAddr) -> Result<IpAddr, Failure> {
    let found = (host, 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip());
    found.filter(|it| it.is_ipv4() == like.is_ipv4()).min().ok_or_else(|| {
        Failure::new(format!("this machine finds no address for {host}"))
            .next("add the name to DNS or /etc/hosts, or correct `nodes` in region.toml")
    })
}

/// Returns the sample configuration, with a line for each node in place of the line for its first one.
fn balancer_sections(front: IpAddr, nodes: &[IpAddr], config: &Config) -> String {
    let port = |sample: &str| match sample {
        "7100" => config.node.listen.port(),
        "7200" => config.observe.listen.map_or(0, |it| it.port()),
        "5696" => config.kmip.listen.map_or(0, |it| it.port()),
        "7443" => config.aws.listen.map_or(0, |it| it.port()),
        _ => 443,
    };
    let with_address = |line: &str, sample: &str, host: IpAddr| {
        let (before, after) = line.split_once(sample)?;
        Some(format!(
            "{before}{}{}\n",
            address(&host.to_string(), port(after.get(..4).unwrap_or(after))),
            after.get(4..).unwrap_or("")
        ))
    };
    let (mut text, check) = (String::new(), format!(" port {}", port("7200")));
    let samples = [BALANCER].into_iter().chain(config.kmip.listen.map(|_| KMIP_BALANCER));
    for line in samples.flat_map(|it| it.lines().skip_while(|line| !line.starts_with("defaults"))) {
        if line.contains("10.0.0.11:") {
            for (number, node) in (1..).zip(nodes) {
                text.extend(with_address(
                    &line.replace("-1", &format!("-{number}")).replace(" port 7200", &check),
                    "10.0.0.11:",
                    *node,
                ));
            }
        } else if !line.trim_start().starts_with("server ") {
            text += &with_address(line, "10.0.0.10:", front).unwrap_or(format!("{line}\n"));
        }
    }
    text
}

/// Plans Keyward's block in HAProxy's configuration file. The rest of the file belongs to the
/// operator.
fn balancer(plan: &mut Plan, description: &Description, config: &Config) -> Result<(), Failure> {
    let present = plan.read(HAPROXY_FILE)?.unwrap_or_default();
    let parts =
        present.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?)));
    let (before, (block, after)) = parts.unwrap_or((&present, ("", "")));
    if description.balancer.is_none() && parts.is_none() {
        return Ok(());
    }
    plan.require("haproxy", "haproxy")?;
    if [before, after].iter().any(|rest| {
        rest.lines().any(|line| {
            line.trim() == "listen keyward-aws"
                || config.kmip.listen.is_some() && line.trim() == "listen keyward-kmip"
        })
    }) {
        return Err(Failure::new(format!("{HAPROXY_FILE} has sections for Keyward that no kit has written"))
            .next("delete the lines of pass-through.cfg and kmip.cfg there, and install the kit again. HAProxy serves meanwhile"));
    }
    let is_foreign = parts.is_some() && !is_stamped(block);
    if is_foreign {
        plan.check_foreign(&format!("somebody has changed Keyward's lines in {HAPROXY_FILE}"))?;
    }
    let mut block = String::new();
    if let Some(front) = description.balancer {
        if plan.has_services() && std::net::UdpSocket::bind((front, 0)).is_err() {
            return Err(Failure::new(format!(
                "this machine does not have the balancer's address {front}"
            ))
            .next("install the kit on that machine, or correct `balancer` in region.toml"));
        }
        let nodes: Vec<_> =
            description.nodes.iter().map(|host| resolve(host, front)).collect::<Result<_, _>>()?;
        block = format!("{BEGIN}{}{END}", stamped(&balancer_sections(front, &nodes, config)));
    }
    let gap = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
    plan.write(HAPROXY_FILE, &format!("{before}{gap}{block}{after}"), PUBLIC, is_foreign)?;
    let has_news = plan.has_news_for("haproxy");
    plan.keep_running("haproxy", has_news, "reload")
}

fn prometheus(plan: &mut Plan, description: &Description, config: &Config) -> Result<(), Failure> {
    plan.require("prometheus", "prometheus")?;
    let hosts = match description.balancer {
        Some(front) => vec![front.to_string()],
        None => description.nodes.clone(),
    };
    let port = config.observe.listen.map_or(0, |it| it.port());
    let source = |host: &String| {
        format!(
            "      - {{url: \"http://{}/targets\", refresh_interval: 30s}}\n",
            address(host, port)
        )
    };
    let text = format!(
        "global: {{scrape_interval: 15s, evaluation_interval: 15s}}
rule_files: [keyward-alerts.yml]
alerting:
  alertmanagers: [{{static_configs: [{{targets: [\"{}\"]}}]}}]
scrape_configs:
  - job_name: keyward
    http_sd_configs:
{}",
        description.alertmanager.as_deref().unwrap_or("localhost:9093"),
        String::from_iter(hosts.iter().map(source))
    );
    let is_unused = plan.has_services() && systemd::is_as_packaged("prometheus", PROMETHEUS_FILE);
    plan.write_stamped("/etc/prometheus/keyward-alerts.yml", ALERTS, PUBLIC, false)?;
    plan.write_stamped(PROMETHEUS_FILE, &text, PUBLIC, is_unused).map_err(|failure| {
        failure.next("to keep your Prometheus as it is, set `prometheus = false` in region.toml. Otherwise pass --overwrite")
    })?;
    // Unlike a reload, a restart is safe while Prometheus is still starting.
    let has_news = plan.has_news_for("prometheus");
    plan.keep_running("prometheus", has_news, "restart")
}

/// Returns whether the job has credentials afterwards. It renews its own, so those of a kit count only if they last longer,
/// or if `--replace front` has revoked its own for a new key.
fn credentials(plan: &mut Plan, kit: &Kit) -> Result<bool, Failure> {
    let path = |name: &str| format!("{}/{name}", job::DIRECTORY);
    let validity = |text: &str| keyward_connection::validity_of(text.as_bytes());
    let present = plan.read(&path("backup.pem"))?.and_then(|it| validity(&it));
    let has_other_key =
        plan.read(&path("backup.key"))?.as_deref().map(String::as_str) != kit.file("backup.key");
    let is_newer = kit.file("backup.pem").and_then(validity).is_some_and(|(begins, ends)| {
        present.is_none_or(|own| ends > own.1 || (has_other_key && begins >= own.0))
    });
    let takes_ca = is_newer || plan.overwrite || !plan.path(path(CA)).exists();
    let own = [(CA, takes_ca), ("backup.key", is_newer), ("backup.pem", is_newer)];
    for (name, is_taken) in job::FILES.map(|(_, name)| (name, true)).into_iter().chain(own) {
        if let Some(content) = kit.file(name).filter(|_| is_taken) {
            plan.write(&path(name), content, Access(JOB_USER, 0o600), false)?;
        }
    }
    Ok(is_newer || present.is_some())
}

fn backup_job(plan: &mut Plan, kit: &Kit) -> Result<(), Failure> {
    plan.require(JOB_UNIT, "keyward")?;
    let description = &kit.description;
    plan.directory(job::DIRECTORY, Access(JOB_USER, 0o700));
    let has_credentials = credentials(plan, kit)?;
    let mut variables = job::variables(&description.backup)?;
    // A single run has the same file, and must end.
    let every = variables.remove("KEYWARD_BACKUP_EVERY");
    variables.insert("KEYWARD_ENDPOINTS".to_owned(), description.endpoints().join(","));
    let quote = |text: &str| {
        String::from_iter(
            text.chars().flat_map(|c| "\"\\`$".contains(c).then_some('\\').into_iter().chain([c])),
        )
    };
    let text = String::from_iter(
        variables.iter().map(|(name, value)| format!("{name}=\"{}\"\n", quote(value))),
    );
    plan.write_stamped("/etc/keyward-backup.env", &text, Access("root", 0o600), false)?;
    let store = job::store_directory(&description.backup);
    if let Some(store) = store {
        plan.directory(store, Access(JOB_USER, 0o700));
    }
    for unit in [JOB_USER, JOB_UNIT] {
        let outside = store.filter(|it| !Path::new(it).starts_with("/var/backups/keyward"));
        let mut text = outside.map_or(String::new(), |it| {
            format!("[Unit]\nRequiresMountsFor={it}\n[Service]\nReadWritePaths={it}\n")
        });
        if let Some(every) = every.as_ref().filter(|_| unit == JOB_UNIT) {
            text += &format!("[Service]\nEnvironment=\"KEYWARD_BACKUP_EVERY={every}\"\n");
        }
        let file = format!("/etc/systemd/system/{unit}.service.d/setup.conf");
        if text.is_empty() {
            plan.remove(&file)
        } else {
            plan.write_stamped(&file, &text, PUBLIC, false)?
        }
    }
    let has_news = plan.has_news_for(JOB_UNIT);
    if has_news {
        plan.systemctl("daemon-reload", "systemd", false);
    }
    if !has_credentials {
        plan.warnings.push(match kit.file(CA) {
            None => "the backup job does not run yet: install this machine's kit again after `keyward setup found`",
            Some(_) => "the backup job has no certificate: make a kit with `keyward setup kits DIR --replace front`",
        }.to_owned());
        plan.settle(JOB_UNIT);
        return Ok(());
    }
    if !plan.is_active(JOB_UNIT)? {
        // One whole run shows at once whether the store works.
        plan.systemctl("start", JOB_USER, true);
    }
    plan.keep_running(JOB_UNIT, has_news, "restart")
}
