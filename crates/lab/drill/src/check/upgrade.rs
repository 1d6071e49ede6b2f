//! Checks the steps of an upgrade: `upgrade`, `downgrade` and `finalize`.

use toml::Spanned;

use super::DrillChecker;
use crate::definition::StepDefinition;

impl DrillChecker<'_> {
    pub(super) fn check_upgrade_step(&mut self, step: &StepDefinition) {
        let node = step.upgrade.as_ref().or(step.downgrade.as_ref());
        if step.kill && node.is_none() {
            let help = "to kill a node without a change of its binary, run dev fault kill";
            self.error(&step.at, "kill needs upgrade or downgrade", Some(help.to_owned()));
        }
        if self.drill.attach.is_some() && step.upgrade_action().is_some() {
            let help = "add a custom command that replaces the binary".to_owned();
            let message = "a drill cannot upgrade an existing deployment";
            return self.error(&step.at, message, Some(help));
        }
        let region = step.region.as_ref().or(self.drill.region_names().first().copied());
        if let (Some(node), Some(region)) = (node, region) {
            self.check_nodes(&Spanned::new(node.span(), vec![*node.get_ref()]), region, false);
        }
    }
}
