//! Keeps commands within the [budgets](crate::budgets).

use keyward_model::RegionVersion;

use crate::command::Command;
use crate::identities::entity::EntityChange;
use crate::identities::oidc_provider::ProviderChange;
use crate::keys::ObjectCommand;
use crate::keys::rows::RotationKind;
use crate::outcome::Outcome;
use crate::state::State;
use crate::tx::Tx;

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
        Command::Object(command) => match &**command {
            ObjectCommand::Update(.., change) if change.is_revocation() => Some(2),
            // A merge itself skips the new objects that exceed the budget.
            ObjectCommand::Merge(..) => None,
            _ => Some(0),
        },
        // Somebody who frees space in a full account needs credentials to do so.
        Command::CreateSession { .. } | Command::CreateAccessKey { .. } => Some(1),
        _ => Some(0),
    }
}

impl Tx<'_, State> {
    /// Runs a command, and undoes it if it has made an account grow beyond a budget.
    pub(super) fn run_within_budgets(&mut self, command: &Command) -> Outcome {
        if self.state.version() < RegionVersion::GUARDS {
            let outcome = self.run(command);
            if self.state.version() >= RegionVersion::GUARDS {
                self.budgets().make_room_for_present_rows();
            }
            return outcome;
        }
        let Some(reserve) = reserve_of(command) else { return self.run(command) };
        let (before, changes) = (self.state.clone(), self.batch.changes.len());
        self.state.earlier.footprint.touched = Some(Vec::new());
        let outcome = self.run(command);
        let touched = self.state.earlier.footprint.touched.take().unwrap_or_default();
        let state = &*self.state;
        let mut grown = touched
            .into_iter()
            .filter(|one| state.earlier.footprint.of(*one) > before.earlier.footprint.of(*one));
        if let Err(error) = grown.try_for_each(|account| state.check_room(account, reserve)) {
            *self.state = before;
            self.batch.whole().changes.truncate(changes);
            self.batch.whole().scrubbed.clear();
            return Err(error);
        }
        outcome
    }
}
