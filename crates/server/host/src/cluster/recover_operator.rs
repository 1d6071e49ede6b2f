//! `keyward cluster recover-operator`: issues an operator certificate when no existing one is
//! accepted any more.
//!
//! A node's disk and its root are enough to open the Region's authority. So root on the host of a
//! stopped member can issue an operator certificate. The node registers it through Raft at its next
//! start, with a record in the audit trail.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use keyward_authority::Subject;
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, PrincipalArn, Timestamp};
use keyward_node::config::{Config, Overrides};
use keyward_node::credentials::queue_operator;
use keyward_raft::{RocksStore, state_after_log};
use keyward_service::{QueuedOperator, open_authority};
use keyward_state::{State, Table};
use keyward_terminal::output::{Format, outln, print_fields, print_rows};
use keyward_terminal::{Columns, Failure, NewFile, Row, fields, pem, row};

use crate::snapshot::NodeRootsArgs;
use crate::snapshot::offline_hsm::OfflineHsm;
use crate::snapshot::operator::new_or_given_key;

/// The lifetime of the certificate, in days. It can be renewed.
const OPERATOR_DAYS: u32 = 90;

/// The options of `keyward cluster recover-operator`.
#[derive(Args, Clone, Debug)]
pub struct RecoverOperatorArgs {
    #[command(flatten)]
    node: NodeRootsArgs,
    /// Name of the operator; created if it does not exist
    #[arg(long, default_value = "operator", value_name = "NAME")]
    operator: String,
    /// Account id of the operator
    #[arg(long, default_value = "111122223333")]
    account: AccountId,
    /// Directory for the new files operator.pem and operator.key
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Certify the public key in this PEM file, so that no private key is on this machine
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
}

/// Issues an operator certificate on the host of a stopped node.
pub async fn recover_operator(args: RecoverOperatorArgs, format: Format) -> Result<(), Failure> {
    let config =
        Config::load(&args.node.config, &Overrides::default()).map_err(Failure::from_error)?;
    let arn: PrincipalArn = format!("arn:aws:iam::{}:user/{}", args.account, args.operator)
        .parse()
        .map_err(|e| Failure::usage(format!("--operator is {e}")))?;
    let data = config.node.data.clone();
    let directory = data.join("state");
    if !directory.exists() {
        return Err(Failure::new(format!("{} holds no data of a node", data.display())));
    }
    keyward_node::data_version::check(&data).await?;
    let log = data.join("log");
    let state = RealEnv
        .blocking(move || {
            let log = RocksStore::open(&log, &Table::LOG)?;
            state_after_log::<RealEnv>(&log, &RocksStore::open(&directory, &Table::STATE)?)
        })
        .await
        .map_err(|e| {
            Failure::new(format!("cannot open the data directory: {e}"))
                .next("stop this node first: systemctl stop keyward")
        })?;
    let facts = state.region.clone().ok_or_else(|| {
        Failure::new("this node is not a member of a Region, so it has no operators")
    })?;
    if state.principal(&arn).is_some_and(|known| !known.kinds.operator) {
        return Err(Failure::usage(format!("{arn} exists, but is not an operator"))
            .next("choose another name: --operator NAME"));
    }
    let offline_hsm = OfflineHsm::open(&config, &args.node.roots, "").await?;
    OfflineHsm::open_domain_keys(&offline_hsm.hsm, &state).await?;
    let authority = open_authority(&offline_hsm.hsm, &facts).map_err(Failure::from_error)?;
    let (key, public_key) = new_or_given_key(args.public_key.as_deref())?;
    let now = Timestamp(RealEnv.wall_now_ms());
    // The certificate must also work in a Region whose time is stuck in the future.
    let ends = now.max(Timestamp(state.date().0 - state.clock_offset_ms)).plus_days(OPERATOR_DAYS);
    let issued = authority
        .issue_for_key(
            &public_key,
            &Subject::Principal(arn.clone()),
            &[],
            ends,
            &*RealEnv.entropy(),
            now,
        )
        .map_err(Failure::from_error)?;
    fs::create_dir_all(&args.out)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", args.out.display())))?;
    let (cert_path, key_path) =
        (args.out.join("operator.pem"), key.as_ref().map(|_| args.out.join("operator.key")));
    let cert_file = NewFile::open(&cert_path, 0o644)?;
    if let Some((path, key)) = key_path.as_ref().zip(key) {
        NewFile::open(path, 0o600)?.write(pem::encode("PRIVATE KEY", &key).as_bytes())?;
    }
    cert_file.write(pem::encode("CERTIFICATE", &issued.certificate).as_bytes())?;
    let queued = QueuedOperator { arn, serial: issued.serial, not_after: issued.not_after };
    queue_operator(&data, &queued)?;
    let earlier = valid_certificates(&state, now);
    match format {
        Format::Json => print_fields(
            format,
            &fields![
                OperatorArn = queued.arn.to_string(),
                OperatorCert = cert_path,
                OperatorKey = key_path,
                StillValid = earlier
            ],
        ),
        Format::Table => {
            let and_key = key_path.map(|path| format!(" and {}", path.display()));
            outln!("wrote {}{}", cert_path.display(), and_key.unwrap_or_default());
            outln!(
                "Start this node: it registers {} as soon as the Region has a leader.",
                queued.arn
            );
            warn_of_valid_certificates(&earlier);
        }
    }
    Ok(())
}

/// Returns the ARN and the serial number of each certificate that an operator can still call with.
fn valid_certificates(state: &State, now: Timestamp) -> Vec<Row<impl Columns + use<>>> {
    let operators = state.operators().filter(|operator| !operator.is_disabled());
    let rows = operators.flat_map(|operator| {
        let valid = operator.certificates.iter().filter(move |(_, record)| record.is_valid(now));
        valid.map(|(serial, _)| {
            row![OperatorArn = operator.arn.as_str(), SerialNumber = hex::encode(serial)]
        })
    });
    rows.collect()
}

fn warn_of_valid_certificates(rows: &[Row<impl Columns>]) {
    if rows.is_empty() {
        return;
    }
    outln!("\nA lost certificate stays valid. These still work:\n");
    print_rows(rows);
    outln!(
        "\nRevoke each lost one: keyward principal revoke ARN SERIAL\n\
         If somebody else may have its key, also run `keyward secrets replace`."
    );
}
