//! Tells the node that proposes a command between which states that was applied. Other commands can come
//! between the state that a call has seen and its own.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use keyward_state::{Batch, CommandId, Envelope, Outcome, Place, State, apply};
use parking_lot::Mutex;

/// The context of a command that was applied successfully.
#[derive(Clone)]
pub struct Witnessed {
    /// The state before the command.
    pub before: Arc<State>,
    /// The place of the state after the command.
    pub place: Option<Place>,
}

type Slot = Arc<OnceLock<Witnessed>>;

/// The commands for which a call of this node waits.
#[derive(Default)]
pub(crate) struct Witnesses(Mutex<BTreeMap<CommandId, Slot>>);

/// Watches for one command, until it is dropped.
pub struct Witness {
    all: Arc<Witnesses>,
    id: CommandId,
    slot: Slot,
}

impl Witnesses {
    pub(crate) fn watch(self: &Arc<Self>, id: CommandId) -> Witness {
        let slot = Arc::clone(self.0.lock().entry(id).or_default());
        Witness { all: Arc::clone(self), id, slot }
    }

    /// Applies a command. If a witness waits for it and it succeeds, records its context.
    pub(crate) fn apply(
        &self,
        state: &mut State,
        batch: &mut Batch,
        envelope: &Envelope,
    ) -> Outcome {
        let slot = self.0.lock().get(&envelope.id).cloned();
        let watched = slot.map(|slot| (slot, Arc::new(state.clone())));
        let outcome = apply(state, batch, envelope);
        if let Some((slot, before)) = watched.filter(|_| outcome.is_ok()) {
            // A command that was sent twice has its effect the first time.
            slot.get_or_init(|| Witnessed { before, place: state.place() });
        }
        outcome
    }
}

impl Witness {
    pub(crate) fn get(&self) -> Option<Witnessed> {
        self.slot.get().cloned()
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.id);
    }
}
