//! `keyward secrets`: replaces the secrets that a stolen disk or an old snapshot opens.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Subcommand;
use keyward_client::{Client, DetailedError};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, errln, outln, print_json, print_list};
use keyward_terminal::{Columns, Failure, Row, fields, row, with_spinner};

/// How long `replace` waits for the steps that need no person. They go on without it.
const AUTOMATIC_STEPS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The commands of `keyward secrets`.
#[derive(Subcommand)]
pub enum SecretsCommand {
    /// Replace the domain key, the certificate authority and the transfer key, end all sessions and
    /// invitations, and remove the recovery key. Continues a replacement that is incomplete. Exits
    /// with 1 until it is complete
    #[command(after_help = "Examples:
  keyward cluster remove 3        # first, if that node is in the wrong hands
  keyward secrets replace
  keyward secrets replace --restart --yes")]
    Replace {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Begin again although a replacement is incomplete, because its new secrets are exposed too
        #[arg(long)]
        restart: bool,
        /// Go on although this locks out the callers whose certificates are from the oldest former CA
        #[arg(long)]
        end_old_certificates: bool,
    },
    /// Show what the last replacement still needs, and which CA files, access keys, credentials and
    /// KMS keys you must replace yourself. Exits with 1 while it is incomplete
    #[command(after_help = "Example:\n  keyward secrets status")]
    Status,
}

impl SecretsCommand {
    pub async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let mut last = last_replacement(client).await?;
        if let Self::Replace { yes, restart, end_old_certificates } = self {
            // The snapshot from which a Region was restored has the secrets of its replacement.
            let open =
                last.as_ref().filter(|it| !it.open_steps.is_empty() && !it.of_earlier_history);
            match open.filter(|_| !restart) {
                Some(open) => errln!(
                    "Continuing the replacement of {}. If secrets were exposed after that, pass \
                     --restart.",
                    date(open.began_at.as_ref())
                ),
                None => {
                    let request = v1::ReplaceSecretsRequest {
                        number: last.as_ref().map_or(0, |it| it.number) + 1,
                        end_old_certificates: end_old_certificates.then_some(true),
                    };
                    begin(client, request, yes).await?;
                }
            }
            last = with_spinner("replacing the secrets", after_automatic_steps(client)).await?;
        }
        report(client, format, last.as_ref()).await
    }
}

async fn last_replacement(client: &Client) -> Result<Option<v1::SecretReplacement>, DetailedError> {
    let request = v1::GetSecretReplacementRequest {};
    let response = client.call(request).await?;
    Ok(response.last)
}

async fn begin(
    client: &Client,
    request: v1::ReplaceSecretsRequest,
    is_confirmed: bool,
) -> Result<(), Failure> {
    if !is_confirmed {
        confirm(client).await?;
    }
    // The client repeats this call only if it was certainly not sent, because under the two-person
    // rule a second call would need another approval.
    client.call(request).await?;
    Ok(())
}

async fn confirm(client: &Client) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage("replacing the secrets needs a confirmation")
            .next("run this on a terminal, or pass --yes"));
    }
    let request = v1::ClusterStatusRequest {};
    let status = client.call(request).await?;
    errln!("These nodes of {} get new secrets. Remove any that you distrust first:", status.region);
    for node in &status.nodes {
        errln!("  node {} at {}", node.node_id, node.address);
    }
    errln!(
        "All sessions and invitations end. The Region has no recovery key until you set a new one,\n\
         and exchanges no key material with a linked Region until that has a new peer bundle.\n\
         This cannot be undone. Type yes to continue."
    );
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(Failure::from_error)?;
    if line.trim() != "yes" {
        return Err(Failure::new("not confirmed, and nothing was changed"));
    }
    Ok(())
}

async fn after_automatic_steps(client: &Client) -> Result<Option<v1::SecretReplacement>, Failure> {
    let until = RealEnv.boot_now() + AUTOMATIC_STEPS_TIMEOUT;
    loop {
        let last = last_replacement(client).await.map_err(|error| {
            Failure::from(error)
                .next("the Region continues by itself: run `keyward secrets status`")
        })?;
        let is_busy = last.iter().flat_map(|it| &it.open_steps).any(|step| step.automatic);
        if !is_busy || RealEnv.boot_now() >= until {
            return Ok(last);
        }
        RealEnv.sleep(POLL_INTERVAL).await;
    }
}

async fn exposed_rows(client: &Client) -> Result<Vec<Row<impl Columns + use<>>>, DetailedError> {
    let (mut rows, mut marker) = (Vec::new(), None);
    loop {
        let request = v1::ListExposedSecretsRequest { marker };
        let page = client.call(request).await?;
        rows.extend(
            page.secrets.iter().map(|one| {
                row![Kind = one.kind, Id = one.id, Owner = one.owner, Action = one.action]
            }),
        );
        marker = page.next_marker;
        if marker.is_none() {
            return Ok(rows);
        }
    }
}

/// Prints a replacement. Fails if it is incomplete.
async fn report(
    client: &Client,
    format: Format,
    last: Option<&v1::SecretReplacement>,
) -> Result<(), Failure> {
    let exposed = exposed_rows(client).await?;
    let steps = last.iter().flat_map(|it| &it.open_steps);
    let steps: Vec<_> =
        steps.map(|step| row![Step = step.name, For = step.subject, Next = step.next]).collect();
    let began = last.map(|it| date(it.began_at.as_ref()));
    let state = match last {
        None => "none",
        Some(_) if steps.is_empty() => "complete",
        Some(_) => "incomplete",
    };
    match (format, &began) {
        (Format::Json, _) => print_json(fields![
            State = state,
            Number = last.map(|it| it.number),
            BeganAt = began,
            ReplacedAt = last.and_then(|it| it.replaced_at.as_ref()).map(|at| date(Some(at))),
            OpenSteps = steps,
            Exposed = exposed
        ]),
        (Format::Table, None) => outln!("The Region's secrets were never replaced."),
        (Format::Table, Some(began)) => {
            outln!("Replace these yourself. Old material still decrypts what it has encrypted.\n");
            print_list(format, "Exposed", &exposed);
            outln!("\nThe replacement of {began} is {state}.");
            if !steps.is_empty() {
                outln!("");
                print_list(format, "OpenSteps", &steps);
            }
        }
    }
    if steps.is_empty() {
        return Ok(());
    }
    Err(Failure::new("the replacement of secrets is incomplete")
        .next("take the open steps, and then run `keyward secrets status`"))
}
