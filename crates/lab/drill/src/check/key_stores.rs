//! Checks key stores, the keys in them, and the steps that change their condition.

use keyward_model::limits::KEY_STORES_PER_ACCOUNT_MAX;

use super::DrillChecker;
use crate::definition::{KeyDefinition, KeyStoreDefinition, SpannedString, StepDefinition};
use crate::key_store::StoreCondition;

/// The longest name of a store, as in AWS KMS.
const NAME_CHARS_MAX: usize = 256;

impl DrillChecker<'_> {
    pub(super) fn check_key_stores(&mut self) {
        let drill = self.drill;
        for store in &drill.key_store {
            self.check_key_store(store);
        }
        if let Some(surplus) = drill.key_store.get(KEY_STORES_PER_ACCOUNT_MAX) {
            let message = format!("too many key stores: at most {KEY_STORES_PER_ACCOUNT_MAX}");
            self.error(&surplus.name, message, None);
        }
        for key in &drill.key {
            if let Some(store) = &key.key_store {
                self.check_key_in_store(key, store);
            }
        }
    }

    fn check_key_store(&mut self, store: &KeyStoreDefinition) {
        self.check_region(&store.region);
        if !(1..=NAME_CHARS_MAX).contains(&store.name.get_ref().chars().count()) {
            let message = format!("the name of a key store has 1 to {NAME_CHARS_MAX} characters");
            self.error(&store.name, message, None);
        }
        if self.drill.attach.is_some() {
            let help =
                "name an existing key by its id, and disturb its store with a custom command";
            let message = "a drill cannot add a key store to an existing deployment";
            self.error(&store.name, message, Some(help.to_owned()));
        }
        if self.drill.step.iter().any(|step| step.upgrade_action().is_some()) {
            let help = "rehearse them in two drills".to_owned();
            self.error(&store.name, "key stores and upgrades exclude each other", Some(help));
        }
    }

    fn check_key_in_store(&mut self, key: &KeyDefinition, store: &SpannedString) {
        self.check_store_name(store);
        let (drill, name) = (self.drill, key.name.get_ref());
        if let Some(store) = drill.key_store.iter().find(|known| known.name == *store)
            && key.regions.get_ref()[..] != *std::slice::from_ref(&store.region)
        {
            let message = format!("key {name} can only be in the Region of its key store");
            let help = format!("regions = [\"{}\"]", store.region.get_ref());
            self.error(&key.regions, message, Some(help));
        }
        if let Some(changes) = drill.changes.iter().find(|changes| changes.key == key.name) {
            let message = format!("key {name} is in a key store, so it has no rotation period");
            self.error(&changes.key, message, Some("use an ordinary key".to_owned()));
        }
    }

    fn check_store_name(&mut self, name: &SpannedString) {
        let stores = self.key_stores.clone();
        self.check_name("key store", name, &stores);
    }

    pub(super) fn check_key_store_step(&mut self, step: &StepDefinition) {
        match (&step.key_store, &step.becomes) {
            (Some(store), Some(_)) => self.check_store_name(store),
            (Some(store), None) => {
                let help = "becomes = \"slow\", \"gone\", \"wrong\" or \"healthy\"".to_owned();
                self.error(store, "key_store needs becomes", Some(help));
            }
            (None, Some(becomes)) => {
                let help = "key_store = \"NAME\", the name of a [[key_store]]".to_owned();
                self.error(becomes, "becomes needs key_store", Some(help));
            }
            (None, None) => {}
        }
        let Some(delay) = &step.delay else { return };
        self.check_duration(delay);
        if step.becomes.as_ref().is_none_or(|becomes| *becomes.get_ref() != StoreCondition::Slow) {
            self.error(delay, "delay has no effect without becomes = \"slow\"", None);
        }
    }
}
