//! Each operators' RPC as each kind of caller, against `tests/guards/rpcs.txt`. No handler runs.

use std::fmt::Write as _;

use keyward_api::{Access, RPCS, Rpc};
use keyward_model::ErrorCode;

use crate::common::TIMEOUT;
use crate::world::{Credential, World};

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/guards/rpcs.txt");
const GROUPS: [&str; 4] = ["Destruction", "Access", "Resealing", "Restore"];

fn rpcs() -> impl Iterator<Item = &'static Rpc> {
    RPCS.iter().filter(|rpc| matches!(rpc.access, Access::Operator | Access::AnyPrincipal))
}

fn waiting(world: &World) -> Option<[(&'static str, String); 1]> {
    let state = world.kms.node().state();
    let unused = state.approvals().values().find(|it| it.used_by.is_none());
    unused.map(|it| [("ApprovalId", it.id.clone())])
}

/// Returns the outcome of each RPC. One that waits for `second` must then be served.
async fn column(world: &World, caller: &Credential, second: &Credential) -> Vec<&'static str> {
    let mut outcomes = Vec::new();
    for rpc in rpcs() {
        let call = || world.kms.operate(rpc.name, caller, TIMEOUT, |_| async { Ok(()) });
        outcomes.push(match (call().await.map_err(|error| error.code), waiting(world)) {
            (Ok(()), None) => "yes",
            (Err(ErrorCode::AccessDeniedException), None) => "-",
            (Err(ErrorCode::AccessDeniedException), Some(request)) => {
                world.act(second, "ApproveRequest", &request).await.unwrap();
                call().await.unwrap();
                "asks"
            }
            other => panic!("{}: {other:?}", rpc.name),
        });
    }
    outcomes
}

pub async fn check() {
    let mut columns = Vec::new();
    let kinds = ["administrator", "backup", "operator"].map(|kind| (kind, kind, None));
    let rules = GROUPS.map(|group| (group, "operator", Some(group)));
    for (title, kind, rule) in kinds.into_iter().chain(rules) {
        let world = World::start(0).await;
        let caller = world.certify(&world.operator, "caller", Some(kind), 0).await.unwrap();
        if let Some(rule) = rule {
            let rule = [("Operations.member.1", rule.to_owned())];
            world.act(&world.operator, "SetApprovalRule", &rule).await.unwrap();
        }
        columns.push([vec![title], column(&world, &caller, &world.operator).await].concat());
        world.kms.stop(async {}).await;
    }
    let mut table = String::new();
    for (row, name) in ["RPC"].into_iter().chain(rpcs().map(|rpc| rpc.name)).enumerate() {
        let cells: String = columns.iter().map(|it| format!("{:15}", it[row])).collect();
        writeln!(table, "{name:26}{}", cells.trim_end()).unwrap();
    }
    if std::env::var_os("KEYWARD_NEW_GUARDS").is_some() {
        std::fs::write(TABLE, &table).unwrap();
    }
    assert!(
        std::fs::read_to_string(TABLE).unwrap() == table,
        "see tests/guards/README.md:\n{table}"
    );
}
