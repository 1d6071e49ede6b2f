//! Keeps commands within the [budgets](crate::budget), and sets budgets.

use std::sync::Arc;

use super::{DONE, Tx};
use crate::access::{EntityChange, ProviderChange};
use crate::budget::{BudgetScope, Budgets};
use crate::codec;
use crate::command::{Command, Outcome};
use crate::rows::RotationKind;
use crate::state::META_BUDGETS;
use crate::store::Table;
use crate::version::RegionVersion;

/// Returns by how many sixteenths a command may exceed a budget. `None` if no budget limits it. A
/// command that adds nothing, such as disabling or revoking, needs no entry here.
fn reserve_of(command: &Command) -> Option<u64> {
    match command {
        // Deletions, and what a deletion may need first.
        Command::ScheduleDeletion { .. }
        | Command::DeleteKey { .. }
        | Command::DeleteImportedMaterial { .. }
        | Command::ExpireMaterial { .. }
        | Command::ChangeEntity { change: EntityChange::Delete, .. }
        | Command::UseApproval { .. }
        | Command::DecideApproval { .. }
        | Command::SealBreakGlass { .. }
        | Command::OpenBreakGlass { .. }
        | Command::ConsentToBreakGlass { .. }
        | Command::RecordBreakGlassChange { .. }
        // No caller can repeat these at will. A feed carries revocations, and its Region has
        // applied its own budgets.
        | Command::IntroduceMaterial { kind: RotationKind::Automatic, .. }
        | Command::MergeFeed { .. }
        | Command::AdoptHomeRows { .. }
        | Command::Promote { .. }
        | Command::ForgetRegion { .. } => None,
        // A policy or a new key can revoke access. Sessions must not use up the room for it.
        Command::PutKeyPolicy { .. }
        | Command::ChangeEntity {
            change:
                EntityChange::PutInline(..)
                | EntityChange::Attach(_)
                | EntityChange::SetBoundary(_)
                | EntityChange::SetTrust(_)
                | EntityChange::SetServiceScope(_)
                | EntityChange::Provider(
                    ProviderChange::SetKeys { .. } | ProviderChange::SetThumbprints(_),
                )
                | EntityChange::JoinGroup(_)
                | EntityChange::AddVersion { .. },
            ..
        }
        | Command::StoreIssuerKeys(_)
        | Command::AddCertificate { .. }
        | Command::IssueCertificate { create_as: None, .. }
        | Command::RenewCertificate { .. } => Some(2),
        // Whoever cleans up needs credentials.
        Command::CreateSession { .. } | Command::CreateAccessKey { .. } => Some(1),
        _ => Some(0),
    }
}

impl Tx<'_> {
    /// Runs a command, and undoes it if it has made an account grow beyond a budget.
    pub(super) fn run_within_budgets(&mut self, command: &Command) -> Outcome {
        if self.state.version() < RegionVersion::GUARDS {
            let outcome = self.run(command);
            if self.state.version() >= RegionVersion::GUARDS {
                self.make_room_for_present_rows();
            }
            return outcome;
        }
        let Some(reserve) = reserve_of(command) else { return self.run(command) };
        let (before, changes) = (self.state.clone(), self.batch.changes.len());
        self.state.footprint.touched = Some(Vec::new());
        let outcome = self.run(command);
        let touched = self.state.footprint.touched.take().unwrap_or_default();
        let state = &*self.state;
        let mut grown =
            touched.into_iter().filter(|one| state.footprint.of(*one) > before.footprint.of(*one));
        if let Err(error) = grown.try_for_each(|account| state.check_room(account, reserve)) {
            *self.state = before;
            self.batch.changes.truncate(changes);
            self.batch.scrubbed.clear();
            return Err(error);
        }
        outcome
    }

    /// Gives each account, and the Region, at least twice what it uses when budgets begin to apply.
    fn make_room_for_present_rows(&mut self) {
        let accounts = self.state.footprint.accounts().map(BudgetScope::Account);
        let raised = accounts.chain([BudgetScope::Region]).filter_map(|scope| {
            let budget = self.state.budget(scope);
            (2 * budget.used > budget.limit).then_some((scope, 2 * budget.used))
        });
        let budgets = Budgets { bytes: raised.collect() };
        if !budgets.bytes.is_empty() {
            self.put_budgets(budgets);
        }
    }

    pub(super) fn set_budget(&mut self, scope: BudgetScope, bytes: Option<u64>) -> Outcome {
        self.state.check_budget(scope, bytes)?;
        let mut budgets = Budgets::clone(&self.state.budgets);
        match bytes {
            Some(bytes) => budgets.bytes.insert(scope, bytes),
            None => budgets.bytes.remove(&scope),
        };
        self.put_budgets(budgets);
        DONE
    }

    pub(crate) fn put_budgets(&mut self, budgets: Budgets) {
        self.batch.put(Table::Meta, META_BUDGETS, codec::encode(&budgets));
        self.state.budgets = Arc::new(budgets);
    }
}
