//! `keyward risk`, and what the commands that enter a [`Risk`] share.

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use keyward_client::Client;
use keyward_model::{RegionVersion, Risk};
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, outln, print_done, print_list};
use keyward_terminal::{Failure, fields, row};

use crate::cluster_health::fetch_status;

/// The commands of `keyward risk`.
#[derive(Subcommand)]
pub enum RiskCommand {
    /// List the Region's risks, how to end each, and who has accepted it
    #[command(after_help = "Example:\n  keyward risk list")]
    List,
    /// Live with a present risk, so that it no longer fails `cluster status --check`
    #[command(after_help = "Example:
  keyward risk accept wide-link us-east-1

The Region records who has accepted it. If the risk ends and returns, somebody must accept it again.")]
    Accept {
        /// Name of the risk
        #[arg(value_parser = PossibleValuesParser::new(Risk::ALL.map(Risk::name)).try_map(|it| it.parse::<Risk>()))]
        risk: Risk,
        /// The Region, the CA or the service that it concerns, if `keyward risk list` shows one
        subject: Option<String>,
    },
}

impl RiskCommand {
    pub(crate) async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        match self {
            Self::List => print(format, &fetch_status(client).await?.risks),
            Self::Accept { risk, subject } => {
                accept(client, risk, subject.unwrap_or_default()).await?;
                print_done(format, &format!("accepted: {}", risk.texts().danger));
            }
        }
        Ok(())
    }
}

async fn accept(client: &Client, risk: Risk, subject: String) -> Result<(), Failure> {
    client.call(v1::AcceptRiskRequest { name: risk.to_string(), subject }).await?;
    Ok(())
}

/// Returns the failure of a command that would enter a risk without its flag.
#[must_use]
pub fn refusal(risk: Risk) -> Failure {
    let texts = risk.texts();
    let flag = texts.flag.map(|it| format!(". To take the risk instead, pass {it}"));
    Failure::usage(format!("{}. Nothing was changed", texts.danger)).next(format!(
        "{}{}",
        texts.safe_way,
        flag.unwrap_or_default()
    ))
}

/// Fails if the Region is free of a risk, and would demand that somebody accepts it.
pub async fn refuse_if_new(client: &Client, risk: Risk, subject: &str) -> Result<(), Failure> {
    let status = fetch_status(client).await?;
    let demands_it = status.purpose == "production"
        && !status.rehearsal
        && status.region_version >= RegionVersion::RISKS.number().into();
    match demands_it
        && status.risks.iter().all(|it| it.name != risk.name() || it.subject != subject)
    {
        true => Err(refusal(risk)),
        false => Ok(()),
    }
}

/// Returns whether the Region is known to be for development or a rehearsal, or to have accepted a risk.
pub async fn is_allowed(client: &Client, risk: Risk) -> bool {
    fetch_status(client).await.is_ok_and(|status| {
        let is_accepted = |it: &v1::Risk| it.name == risk.name() && it.accepted_by.is_some();
        status.purpose != "production" || status.rehearsal || status.risks.iter().any(is_accepted)
    })
}

/// Records the choice of an operator who has entered a risk with its flag.
pub async fn record(client: &Client, risk: Risk, subject: &str) -> Result<(), Failure> {
    let recorded = async {
        let present = fetch_status(client).await?.risks;
        match present.iter().any(|it| it.fault && it.name == risk.name() && it.subject == subject) {
            true => accept(client, risk, subject.to_owned()).await,
            false => Ok(()),
        }
    };
    recorded.await.map_err(|failure| {
        let command = format!("keyward risk accept {risk} {subject}");
        failure.next(format!(
            "the change has taken effect, but your choice is not recorded: run `{}`",
            command.trim_end()
        ))
    })
}

/// Returns a risk's name and subject, as `keyward risk accept` takes them.
pub(crate) fn label(risk: &v1::Risk) -> String {
    format!("{} {}", risk.name, risk.subject).trim_end().to_owned()
}

/// Says what can happen, and what an operator can do.
pub(crate) fn describe(risk: &v1::Risk) -> String {
    let label = label(risk);
    format!(
        "risk {label}: {}. Either {}, or accept it with `keyward risk accept {label}`",
        risk.danger, risk.safe_way
    )
}

/// Prints the access keys that a risk concerns, if there are any.
pub(crate) fn print_access_keys(risk: &v1::Risk) {
    let rows = risk.access_keys.iter().map(|it| row![AccessKeyId = it.access_key_id, Arn = it.arn]);
    if !risk.access_keys.is_empty() {
        outln!(
            "\n{} may know the secrets of these access keys. Replace them, and `keyward risk list` shows any further ones.",
            risk.subject
        );
        print_list(Format::Table, "AccessKeys", &Vec::from_iter(rows));
    }
}

/// Returns the access keys that a risk concerns, for JSON.
pub(crate) fn access_keys(risk: &v1::Risk) -> Vec<keyward_terminal::Fields> {
    risk.access_keys
        .iter()
        .map(|it| fields![AccessKeyId = it.access_key_id, Arn = it.arn])
        .collect()
}

fn print(format: Format, risks: &[v1::Risk]) {
    let accepted_at = |it: &v1::Risk| it.accepted_date.as_ref().map(|at| date(Some(at)));
    if format == Format::Json {
        let rows = risks.iter().map(|it| {
            row![
                Name = it.name,
                Subject = it.subject,
                Fault = it.fault,
                AcceptedBy = it.accepted_by,
                AcceptedDate = accepted_at(it),
                Danger = it.danger,
                SafeWay = it.safe_way,
                AccessKeys = access_keys(it)
            ]
        });
        return print_list(format, "Risks", &Vec::from_iter(rows));
    }
    if risks.is_empty() {
        return outln!("The Region has no risk.");
    }
    let rows = risks.iter().map(|it| {
        row![
            Name = it.name,
            Subject = it.subject,
            AcceptedBy = it.accepted_by,
            AcceptedDate = accepted_at(it)
        ]
    });
    print_list(format, "Risks", &Vec::from_iter(rows));
    for risk in risks {
        outln!("\n{}: {}.\n  To end it, {}.", label(risk), risk.danger, risk.safe_way);
        print_access_keys(risk);
    }
}
