//! Changes that a command makes in every Region, with a report for each Region.

use std::time::Duration;

use keyward_client::{CallError, Client, ClientConfig, Retry, region_independent_key_id};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_list};
use keyward_terminal::{Exit, Failure, pem, row};

use super::regions;

/// The interval between checks while other Regions apply a change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The result in one Region.
pub struct RegionReport {
    pub region: String,
    pub done: bool,
    pub result: String,
}

/// Prints the reports. Fails if a Region has not applied the change.
pub fn print_reports(format: Format, reports: &[RegionReport], next: &str) -> Result<(), Failure> {
    let rows: Vec<_> = reports
        .iter()
        .map(|report| row![Region = report.region, Done = report.done, Report = report.result])
        .collect();
    print_list(format, "Regions", &rows);
    let pending: Vec<&str> =
        reports.iter().filter(|report| !report.done).map(|report| report.region.as_str()).collect();
    if pending.is_empty() {
        return Ok(());
    }
    let total = reports.len();
    Err(Failure::new(format!(
        "{} of {total} Regions have not applied the change: {}",
        pending.len(),
        pending.join(", ")
    ))
    .next(next))
}

/// Returns a client for another Region, from what this Region knows about it.
pub fn region_client(config: &ClientConfig, replica: &v1::KeyReplica) -> Result<Client, String> {
    let config = ClientConfig {
        endpoints: replica.endpoints.clone(),
        authority: pem::encode("CERTIFICATE", &replica.ca_certificate).as_bytes().to_vec(),
        ..config.clone()
    };
    Client::new(&config).map_err(|e| e.to_string())
}

pub async fn set_enabled(client: &Client, arn: &str, enabled: bool) -> Result<(), String> {
    let key_id = region_independent_key_id(arn).to_owned();
    // The request is idempotent, so it may be sent again.
    let done = match enabled {
        true => {
            let request = v1::EnableKeyRequest { key_id };
            let sent = client.key(Retry::Safe, request, |mut c, r| async move {
                c.enable_key(r).await.map(drop_response)
            });
            sent.await
        }
        false => {
            let request = v1::DisableKeyRequest { key_id };
            let sent = client.key(Retry::Safe, request, |mut c, r| async move {
                c.disable_key(r).await.map(drop_response)
            });
            sent.await
        }
    };
    done.map_err(|error: CallError| error.to_string())
}

fn drop_response<T>(response: tonic::Response<T>) -> tonic::Response<()> {
    response.map(drop)
}

/// Waits until every linked Region has applied a change of this Region, for at most `wait`. Then
/// prints a report, in which `result` describes the change, such as "disabled".
pub async fn wait_for_regions(
    client: &Client,
    format: Format,
    change: &str,
    result: &str,
    wait: Duration,
) -> Result<(), Failure> {
    let end = RealEnv.boot_now() + wait;
    let bar = indicatif::ProgressBar::new_spinner();
    bar.set_message("waiting for other Regions");
    let status = loop {
        let status = regions::status(client, Some(change.to_owned())).await.map_err(|failure| {
            let next = "the change took effect in this Region; `keyward region status` shows \
                        whether the other Regions are reachable";
            failure.with_exit(Exit::Failed).next(next)
        })?;
        let all = status.links.iter().all(|link| link.has_change == Some(true));
        if all || RealEnv.boot_now() >= end {
            break status;
        }
        bar.tick();
        RealEnv.sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    let mut reports = vec![RegionReport {
        region: status.region.clone(),
        done: true,
        result: format!("{result}, on every node"),
    }];
    reports.extend(status.links.iter().map(|link| {
        let done = link.has_change == Some(true);
        let result = match (done, &link.failing) {
            (true, _) => format!("{result}, on every node"),
            (false, Some(why)) => format!("has not received it: {why}"),
            (false, None) => "has not received it yet".to_owned(),
        };
        RegionReport { region: link.region.clone(), done, result }
    }));
    if format == Format::Table {
        outln!("Change {change}");
    }
    print_reports(
        format,
        &reports,
        format!(
            "the change stays in effect here, and the other Regions apply it once they receive it. \
             To end access there at once, run the command there too. Check again with `keyward region status --change {change}`"
        )
        .as_str(),
    )
}
