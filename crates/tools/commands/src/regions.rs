//! `keyward region`: links with other Regions, and failover.

pub(crate) mod history;
mod trust;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use keyward_authority::verify_attestation;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind, TokenFormat};
use keyward_model::Risk;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, errln, outln, print_done, print_fields, print_list};
use keyward_terminal::{Failure, fields, row};
use prost::Message;
use serde_json::{Value, json};

use crate::cluster_health::fetch_status;
use crate::risks;
use trust::TrustOptions;

const BUNDLE: TokenFormat = TokenFormat { name: "peer bundle", prefix: "keyward-region-1." };
/// The interval between checks while primaries move.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The commands of `keyward region`.
#[derive(Subcommand)]
pub enum RegionCommand {
    /// Print this Region's peer bundle, which another Region needs to link with this one. It holds
    /// no secret
    #[command(
        after_help = "Example:\n  keyward region peer-bundle > eu-west-1.bundle     here; then in \
                      the other Region:\n  keyward region add eu-west-1.bundle --accounts 111122223333"
    )]
    PeerBundle,
    /// Approve another Region with its peer bundle, or change its endpoints
    #[command(
        after_help = "Two Regions are linked once each has approved the other. A new link needs --accounts.
Without it, an existing link grants what it did before.

Example:
  keyward region add us-east-1.bundle --accounts 111122223333
  keyward region add us-east-1.bundle --endpoints proxy.example:7101,proxy.example:7102"
    )]
    Add {
        /// File with the peer bundle; `-` is standard input
        bundle: PathBuf,
        /// Addresses of the other Region's nodes, as this Region reaches them [default: as in the
        /// peer bundle]
        #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
        endpoints: Vec<String>,
        #[command(flatten)]
        trust: TrustOptions,
        /// Make a new link wide: the Region can act in every account, and gets the secrets of all access keys
        /// that are not local
        #[arg(long, conflicts_with_all = ["accounts", "keys"])]
        wide: bool,
        /// Accept a CA that the Region has replaced, because it was restored from an earlier backup
        #[arg(long)]
        restored: bool,
    },
    /// Set the accounts and keys for which the principals of a linked Region count here
    #[command(
        after_help = "The options replace what the link has granted so far. If the link was wide, the command lists the
access keys whose secrets the other Region may know. Replace them.

Example:
  keyward region trust us-east-1 --accounts 111122223333,444455556666 --keys replicated
  keyward region trust us-east-1 --accounts 111122223333 --keys all"
    )]
    #[command(group = clap::ArgGroup::new("reach").args(["accounts", "wide"]).required(true))]
    Trust {
        /// Name of the linked Region
        #[arg(id = "linked_region", value_name = "REGION")]
        region: String,
        #[command(flatten)]
        trust: TrustOptions,
        /// Let the Region act in every account, and give it the secrets of all access keys that are
        /// not local
        #[arg(long, conflicts_with = "keys")]
        wide: bool,
    },
    /// Show this Region and its links: the replication lag, and what would be lost with this Region
    Status {
        /// Show which Regions have applied this change, whose id comes from `principal disable` or
        /// `key replication`
        #[arg(long)]
        change: Option<String>,
        /// Fail if a link lags by more than this number of seconds, or if its Region has not
        /// responded
        #[arg(long, value_name = "SECONDS")]
        alarm: Option<u64>,
    },
    /// After the loss of a Region: make the replicas in this Region primaries, instead of those in
    /// the lost one
    #[command(after_help = "Example:\n  keyward region promote --lost us-east-1

When the lost Region comes back, `keyward region report` there lists the changes that it had acknowledged and not
shipped. Promotion is rejected while the Region is running: `keyward region fail-over` moves keys without loss.")]
    Promote {
        /// Name of the lost Region
        #[arg(long, value_name = "REGION")]
        lost: String,
        /// Promote even if the Region is running, or may be running
        #[arg(long)]
        force: bool,
    },
    /// Planned failover: move every primary in this Region to another Region, without loss
    #[command(after_help = "Example:
  keyward region fail-over --to us-east-1      in eu-west-1; rejected if the link with us-east-1 is down
  keyward region fail-over --to eu-west-1      in eu-west-1, too: withdraws the offers that us-east-1 has not accepted")]
    FailOver {
        /// Region that takes over. Keys without a replica there stay. This Region's own name
        /// withdraws open offers
        #[arg(long, value_name = "REGION")]
        to: String,
        /// How long to wait until all primaries have moved, in seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        wait: u64,
    },
    /// Remove a Region that will never come back, so that nothing waits for it any more
    #[command(
        after_help = "Example:\n  keyward region promote --lost us-east-1 && keyward region forget \
                      us-east-1"
    )]
    Forget {
        /// Name of the Region
        region: String,
    },
    /// After all nodes were restarted and no other Region responds: confirm that the disks of this
    /// Region are up to date
    #[command(
        after_help = "After all nodes of a Region were restarted, its disks could be old copies, which would bring deleted keys back. So the
Region asks another Region whether its disks are up to date, and uses multi-Region keys only after that. Run this
command only if you know that the disks are up to date."
    )]
    Admit,
    /// List the changes that this Region had acknowledged and that a promotion in another Region
    /// has overridden
    Report,
    /// Decide what happens to a change in the report
    #[command(after_help = "Example:
  keyward region reconcile mrk-1234... discard
  keyward region reconcile mrk-1234... apply       in the Region of its primary
  keyward region reconcile mrk-1234... separate    in this Region; prints the id of the new key")]
    Reconcile {
        /// Id of the key
        key_id: String,
        /// discard: drop the change, but keep its key material for decryption. apply: give the key
        /// the rotation setting and the material of the change. separate: create a new key with the
        /// rotation setting of the change, in the Regions that had the change
        #[arg(value_parser = ["discard", "apply", "separate"])]
        decision: String,
        /// Epoch of the change, if the report has several for the key: the first number in the
        /// column Had
        #[arg(long, value_name = "NUMBER")]
        epoch: Option<u64>,
    },
    /// Show what a restore, a recovery or an outage has left for a decision: overdue deletions,
    /// closed keys, and conflicts with other Regions
    #[command(after_help = "Example:\n  keyward region history --check")]
    History {
        /// Fail if anything waits for a decision
        #[arg(long)]
        check: bool,
    },
    /// Delete keys or imported material whose dates have passed, and which wait because nobody may
    /// want that any more. This cannot be undone
    #[command(after_help = "Example:
  keyward region history                          lists them; ask the owners of the keys
  keyward region confirm-deletions 1234abcd-...")]
    ConfirmDeletions {
        /// Ids or ARNs of the keys, at most 1000
        #[arg(required = true, value_name = "KEY")]
        key_ids: Vec<String>,
    },
    /// Remove the conflicts that you have dealt with from `region history`
    #[command(after_help = "Example:\n  keyward region dismiss-conflicts 3")]
    DismissConflicts {
        /// The number that `region history` shows as LastConflict. Later conflicts stay
        last_conflict: u64,
    },
}

/// Returns a peer bundle as one line of text.
pub fn encode_bundle(bundle: &v1::PeerBundle) -> String {
    BUNDLE.encode(&bundle.encode_to_vec()).to_string()
}

fn decode_bundle(input: &Input) -> Result<v1::PeerBundle, Failure> {
    let decoded = BUNDLE.decode(input).and_then(|message| {
        v1::PeerBundle::decode(&message[..]).map_err(|_| {
            input.error("this is not a valid peer bundle: its content cannot be decoded")
        })
    });
    decoded.map_err(|error| {
        Failure::from(error).next(
            "pass the whole line that `keyward region peer-bundle` printed in the other Region",
        )
    })
}

/// Returns the SHA-256 fingerprint of the authority's certificate, which two operators can compare
/// by telephone.
fn fingerprint(bundle: &v1::PeerBundle) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, &bundle.ca_certificate))
}

/// Returns this Region's peer bundle.
pub async fn peer_bundle(client: &Client) -> Result<v1::GetPeerBundleResponse, Failure> {
    Ok(client.call(v1::GetPeerBundleRequest {}).await?)
}

/// Approves another Region. Without `trust`, a new link is wide.
pub async fn add(
    client: &Client,
    bundle: v1::PeerBundle,
    trust: Option<v1::LinkTrust>,
    restored: bool,
) -> Result<v1::AddNarrowRegionResponse, Failure> {
    let peer_bundle = Some(bundle);
    if trust.is_some() {
        let request = v1::AddNarrowRegionRequest { peer_bundle, trust, restored };
        return Ok(client.call(request).await?);
    }
    let v1::AddRegionResponse { region, region_id, has_former_authority } =
        client.call(v1::AddRegionRequest { peer_bundle, restored }).await?;
    Ok(v1::AddNarrowRegionResponse {
        region,
        region_id,
        has_former_authority,
        access_keys_to_replace: None,
    })
}

/// Returns this Region and its links.
pub async fn status(
    client: &Client,
    change: Option<String>,
) -> Result<v1::DescribeRegionsResponse, Failure> {
    let request = v1::DescribeRegionsRequest { change };
    let response = client.call(request);
    Ok(response.await?)
}

pub async fn region(
    client: &Client,
    format: Format,
    command: RegionCommand,
) -> Result<(), Failure> {
    match command {
        RegionCommand::PeerBundle => {
            let response = peer_bundle(client).await?;
            let bundle = response.peer_bundle.unwrap_or_default();
            match format {
                Format::Json => print_fields(
                    format,
                    &fields![
                        Region = response.region,
                        RegionId = response.region_id,
                        Fingerprint = fingerprint(&bundle),
                        Endpoints = bundle.endpoints,
                        Card = encode_bundle(&bundle)
                    ],
                ),
                // Only the peer bundle goes to standard output, so that it can be piped.
                Format::Table => {
                    outln!("{}", encode_bundle(&bundle));
                    errln!(
                        "Region {} ({}), fingerprint of its authority {}. In the other Region: \
                         keyward region add FILE --accounts ACCOUNT",
                        response.region,
                        response.region_id,
                        fingerprint(&bundle)
                    );
                }
            }
        }
        RegionCommand::Add { bundle: path, endpoints, trust, wide, restored } => {
            let mut bundle = decode_bundle(&Input::argument(path, Kind::TOKEN)?)?;
            if !endpoints.is_empty() {
                bundle.endpoints = endpoints;
            }
            let authority_fingerprint = fingerprint(&bundle);
            let trust = trust.into_message();
            if trust.is_none() && !wide && !is_linked(client, &bundle).await? {
                return Err(risks::refusal(Risk::WideLink));
            }
            let added = add(client, bundle, trust.clone(), restored).await?;
            if wide {
                risks::record(client, Risk::WideLink, &added.region).await?;
            }
            let exposed = added.access_keys_to_replace.as_ref();
            if format == Format::Json {
                let mut fields = fields![
                    Region = added.region,
                    RegionId = added.region_id,
                    Fingerprint = authority_fingerprint
                ];
                fields.extend(trust.iter().map(|trust| trust::fields(Some(trust), exposed)));
                print_fields(format, &fields);
                return Ok(());
            }
            outln!(
                "Region {} ({}) is approved here; the fingerprint of its authority is \
                 {authority_fingerprint}.\nThe Regions are linked once the other one has approved \
                 this one, too: keyward region status",
                added.region,
                added.region_id
            );
            if trust.is_some() {
                trust::print(format, &added.region, trust.as_ref(), exposed);
            }
        }
        RegionCommand::Trust { region, trust, wide } => {
            let trust = trust.into_message();
            let request =
                v1::TrustRegionRequest { region: region.clone(), trust: trust.clone(), wide };
            let exposed = client.call(request).await?.access_keys_to_replace;
            if wide {
                risks::record(client, Risk::WideLink, &region).await?;
            }
            trust::print(format, &region, trust.as_ref(), exposed.as_ref());
        }
        RegionCommand::Status { change, alarm } => {
            let status = status(client, change).await?;
            show_status(format, &status);
            if let Some(seconds) = alarm {
                check_lag(&status, seconds)?;
            }
        }
        RegionCommand::Promote { lost, force } => {
            let request = v1::PromoteRegionRequest { lost: lost.clone(), force };
            let promoted = client.call(request).await?;
            match format {
                Format::Json => print_fields(format, &fields![Keys = promoted.keys]),
                Format::Table => outln!(
                    "The primary of {} has moved here from {lost}. {lost} steps down when \
                     it comes back. The changes that it had not shipped are then in its `keyward \
                     region report`.",
                    count_keys(promoted.keys)
                ),
            }
        }
        RegionCommand::FailOver { to, wait } => fail_over(client, format, to, wait).await?,
        RegionCommand::Forget { region } => forget(client, format, &region).await?,
        RegionCommand::History { check } => history::show(client, format, check).await?,
        RegionCommand::ConfirmDeletions { key_ids } => {
            history::confirm(client, format, key_ids).await?;
        }
        RegionCommand::DismissConflicts { last_conflict } => {
            history::dismiss(client, format, last_conflict).await?;
        }
        RegionCommand::Admit => {
            client.call(v1::AdmitRegionRequest {}).await?;
            print_done(format, "multi-Region keys can be used");
        }
        RegionCommand::Report => {
            let request = v1::ListReconciliationsRequest {};
            let response = client.call(request);
            show_report(format, &response.await?.reconciliations);
        }
        RegionCommand::Reconcile { key_id, decision, epoch } => {
            let (key, chosen) = (key_id.clone(), decision.clone());
            let request = v1::ReconcileRequest { key_id: key, decision: chosen, epoch };
            let decided = client.call(request).await?;
            match decided.separate_key_id {
                Some(new_key_id) => print_fields(format, &fields![KeyId = new_key_id]),
                None => print_done(format, &format!("{key_id}: {decision}")),
            }
        }
    }
    Ok(())
}

/// Returns whether this Region has a link with the one of a bundle. The Region rejects an invalid bundle, and its own.
async fn is_linked(client: &Client, bundle: &v1::PeerBundle) -> Result<bool, Failure> {
    let Ok(other) = verify_attestation(&bundle.attestation, &bundle.ca_certificate) else {
        return Ok(true);
    };
    let (status, name) = (status(client, None).await?, other.region.as_str());
    Ok(status.region == name || status.links.iter().any(|it| it.region == name))
}

/// Removes a link, and lists the access keys whose secrets its Region knows.
async fn forget(client: &Client, format: Format, region: &str) -> Result<(), Failure> {
    client.call(v1::ForgetRegionRequest { region: region.to_owned() }).await?;
    let status = fetch_status(client).await.map_err(|error| {
        Failure::from(error).next(format!(
            "{region} is removed. `keyward risk list` shows the access keys that it knows"
        ))
    })?;
    let is_exposure =
        |it: &&v1::Risk| it.name == Risk::ExposedAccessKeys.name() && it.subject == region;
    let exposure = status.risks.iter().find(is_exposure);
    if format == Format::Json {
        let access_keys = exposure.map(risks::access_keys).unwrap_or_default();
        print_fields(format, &fields![AccessKeysToReplace = access_keys]);
    } else {
        outln!(
            "{region} is removed: its nodes are rejected, and nothing waits for it any more.\nIf it still exists, it can \
             use the replicas that it had, whatever you change here. So rotate those keys."
        );
        exposure.into_iter().for_each(risks::print_access_keys);
    }
    Ok(())
}

/// Offers every primary to the Region `to`, and waits until all have moved, for at most `wait`
/// seconds. If `to` is this Region, withdraws the open offers instead.
async fn fail_over(client: &Client, format: Format, to: String, wait: u64) -> Result<(), Failure> {
    let request = v1::FailOverRegionRequest { to: to.clone() };
    let offered = client.call(request).await?.keys;
    if status(client, None).await?.region == to {
        match format {
            Format::Json => print_fields(format, &fields![Withdrawn = offered]),
            Format::Table => {
                outln!("{offered} offers were withdrawn: these primaries stay in {to}")
            }
        }
        return Ok(());
    }
    let began = RealEnv.boot_now();
    let end = began + Duration::from_secs(wait);
    let bar = indicatif::ProgressBar::new(offered);
    loop {
        let left = status(client, None).await?.primaries;
        bar.set_position(offered.saturating_sub(left));
        if left == 0 || RealEnv.boot_now() >= end {
            bar.finish_and_clear();
            let took = (RealEnv.boot_now() - began).as_secs_f64();
            match format {
                Format::Json => {
                    print_fields(format, &fields![Offered = offered, Left = left, Seconds = took])
                }
                Format::Table if left == 0 => {
                    outln!(
                        "The primary of {} is in {to} now, after {took:.1} s; nothing was lost",
                        count_keys(offered)
                    );
                }
                Format::Table => outln!(
                    "{left} keys still have their primary here: they have no replica in {to}, are \
                     disabled, lack imported material, or their offer is still open \
                     (`keyward region status`, `keyward key \
                     replication KEY`). `keyward region fail-over --to` with this Region's own \
                     name withdraws open offers"
                ),
            }
            return Ok(());
        }
        RealEnv.sleep(POLL_INTERVAL).await;
    }
}

fn seconds(milliseconds: Option<u64>) -> Value {
    milliseconds.map_or(Value::Null, |ms| json!(format!("{:.1} s", ms as f64 / 1000.0)))
}

fn show_status(format: Format, status: &v1::DescribeRegionsResponse) {
    if format == Format::Json {
        let links: Vec<_> = status
            .links
            .iter()
            .map(|link| {
                let (trust, exposed) = (link.trust.as_ref(), link.access_keys_to_replace.as_ref());
                let fields = fields![
                    Region = link.region,
                    Endpoints = link.endpoints,
                    HeardMilliseconds = link.last_contact_milliseconds,
                    PulledMilliseconds = link.last_pull_milliseconds,
                    Failing = link.failing,
                    Behind = link.behind,
                    BehindMilliseconds = link.behind_milliseconds,
                    Unshipped = link.unshipped,
                    UnshippedMilliseconds = link.unshipped_milliseconds,
                    Primaries = link.primaries,
                    HasChange = link.has_change,
                    LinkVersion = link.link_version,
                    Warning = trust::warning(&link.region, trust, exposed)
                ];
                fields.and(trust::fields(trust, exposed))
            })
            .collect();
        print_fields(
            format,
            &fields![
                Region = status.region,
                RegionId = status.region_id,
                History = status.history,
                Keys = status.keys,
                Primaries = status.primaries,
                Reconciliations = status.reconciliations,
                Admitted = status.admitted,
                Links = links
            ],
        );
        return;
    }
    outln!(
        "Region {} ({}): {} multi-Region keys, {} with their primary here",
        status.region,
        status.region_id,
        status.keys,
        status.primaries
    );
    if !status.admitted {
        outln!(
            "Multi-Region keys are not used yet: all nodes were restarted, and no other Region has \
             responded since"
        );
    }
    if status.reconciliations > 0 {
        outln!(
            "A decision is open for {}: keyward region report",
            count_keys(status.reconciliations)
        );
    }
    let rows: Vec<_> = status
        .links
        .iter()
        .map(|link| {
            let heard = link.last_contact_milliseconds.map_or_else(
                || json!("not yet"),
                |ms| json!(format!("{:.1} s ago", ms as f64 / 1000.0)),
            );
            row![
                Region = link.region,
                Primaries = link.primaries,
                Heard = heard,
                Behind = link.behind,
                Age = seconds(link.behind_milliseconds),
                Unshipped = link.unshipped,
                Oldest = seconds(link.unshipped_milliseconds),
                Change = match link.has_change {
                    None => "",
                    Some(true) => "yes",
                    Some(false) => "no",
                },
                Version = link.link_version,
                Failing = link.failing
            ]
        })
        .collect();
    outln!("");
    print_list(format, "Links", &rows);
    if !rows.is_empty() {
        outln!(
            "\nBehind: changes of the other Region that have not arrived here. Unshipped: changes \
             of this Region whose arrival there is not confirmed, and which would be lost with \
             this Region."
        );
    }
    for link in &status.links {
        outln!("");
        trust::print(
            format,
            &link.region,
            link.trust.as_ref(),
            link.access_keys_to_replace.as_ref(),
        );
    }
}

/// Fails if a link lags by more than this number of seconds.
fn check_lag(status: &v1::DescribeRegionsResponse, seconds: u64) -> Result<(), Failure> {
    let is_late = |link: &&v1::RegionLink| {
        let lags =
            [link.last_contact_milliseconds, link.behind_milliseconds, link.unshipped_milliseconds];
        link.last_contact_milliseconds.is_none()
            || lags.into_iter().flatten().any(|ms| ms > seconds * 1000)
    };
    let late: Vec<&str> =
        status.links.iter().filter(is_late).map(|link| link.region.as_str()).collect();
    if late.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "the replication lag exceeds {seconds} s on the link with {}",
        late.join(", ")
    ))
    .next("the column Failing shows the reason; unshipped changes would be lost with this Region"))
}

fn show_report(format: Format, entries: &[v1::Reconciliation]) {
    let rows: Vec<_> = entries
        .iter()
        .map(|entry| {
            row![
                KeyId = entry.key_id,
                Had = format!("{} {} #{}", entry.epoch, entry.epoch_region, entry.sequence),
                Now = format!(
                    "{} {}{}",
                    entry.winner_epoch,
                    entry.winner_region,
                    entry
                        .winner_base_sequence
                        .map(|began| format!(" (from #{began})"))
                        .unwrap_or_default()
                ),
                Material = entry.key_material_id.get(..16).unwrap_or_default(),
                Rotation = if entry.rotation_enabled {
                    format!("every {} days", entry.rotation_period_in_days)
                } else {
                    "off".to_owned()
                },
                Regions = entry.regions,
                Noticed = date(entry.noticed_date.as_ref())
            ]
        })
        .collect();
    print_list(format, "Reconciliations", &rows);
    if format == Format::Table && !rows.is_empty() {
        outln!(
            "\nThis Region had acknowledged each of these changes, and a promotion elsewhere has \
             overridden it. Key material that has encrypted anything is kept.\nDecide: \
             keyward region reconcile KEY discard|apply|separate"
        );
    }
}

fn count_keys(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_bundle_is_decoded_whole_or_rejected() {
        let bundle = v1::PeerBundle {
            ca_certificate: vec![1, 2, 3],
            attestation: vec![4; 90],
            endpoints: vec!["host:1".to_owned()],
        };
        let text = encode_bundle(&bundle);
        let decode_bundle =
            |text: &str| decode_bundle(&Input::memory("f", text.as_bytes(), Kind::TOKEN)?);
        assert_eq!(decode_bundle(&format!(" {text}\n")).unwrap(), bundle);
        for cut in [0, 5, BUNDLE.prefix.len(), BUNDLE.prefix.len() + 3, text.len() - 1] {
            assert!(decode_bundle(&text[..cut]).is_err(), "cut at {cut}");
        }
        for at in BUNDLE.prefix.len()..text.len() {
            let other = if text[at..].starts_with('A') { "B" } else { "A" };
            let changed = [&text[..at], other, &text[at + 1..]].concat();
            assert!(decode_bundle(&changed).is_err(), "changed at {at}");
        }
    }
}
