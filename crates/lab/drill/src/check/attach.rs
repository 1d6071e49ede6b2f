//! Checks `[attach]`: the Regions of an existing deployment, and the allowed commands.

use super::DrillChecker;
use crate::definition::{Attach, AttachedRegion};

impl DrillChecker<'_> {
    pub(super) fn check_attach(&mut self, attach: &Attach) {
        if attach.region.is_empty() {
            self.file_error("[attach] has no Region: add [[attach.region]]");
        }
        for region in &attach.region {
            self.check_attached_region(region);
        }
        self.check_unique("command", attach.command.iter().map(|command| &command.name));
        for command in &attach.command {
            if let Some(undo) = &command.undo {
                let names: Vec<_> =
                    attach.command.iter().map(|it| it.name.get_ref().clone()).collect();
                self.check_name("command", undo, &names);
                if !attach.allow.contains(undo) {
                    self.not_allowed(undo, undo.get_ref());
                }
            }
            if command.run.get_ref().trim().is_empty() {
                let message = format!("command {} is empty", command.name.get_ref());
                self.error(&command.run, message, None);
            }
        }
        for entry in &attach.allow {
            self.check_allow_entry(entry, attach);
        }
        let has_operator = |region: &AttachedRegion| {
            region.env_prefix.is_some()
                || (region.operator_certificate.is_some() && region.operator_key.is_some())
        };
        if let Some(first) = attach.region.first()
            && !has_operator(first)
        {
            let help = "add operator_certificate and operator_key to the first Region".to_owned();
            let message = "the report cannot be signed without an operator";
            self.error(&first.name, message, Some(help));
        }
        self.check_existing_resources();
        for changes in &self.drill.changes {
            let mut allowed = attach.allow.iter().map(|entry| entry.get_ref().as_str());
            if !allowed.any(|entry| entry == "key" || entry == "key enable-rotation") {
                self.not_allowed(&changes.name, "key enable-rotation");
            }
        }
    }

    fn check_attached_region(&mut self, region: &AttachedRegion) {
        let files = [&region.ca, &region.certificate, &region.private_key];
        let some_given = files.iter().any(|file| file.is_some()) || !region.endpoints.is_empty();
        let all_given = files.iter().all(|file| file.is_some()) && !region.endpoints.is_empty();
        match &region.env_prefix {
            Some(prefix) if some_given => {
                let message = "env_prefix excludes endpoints and certificate files";
                self.error(prefix, message, Some("remove one of them".to_owned()));
            }
            None if !all_given => {
                let help = "add endpoints, ca, certificate and private_key; or set env_prefix = \"\", and \
                            KEYWARD_ENDPOINTS, KEYWARD_CA, KEYWARD_CERT and KEYWARD_KEY in the environment";
                let message =
                    format!("{} has no endpoints or no credentials", region.name.get_ref());
                self.error(&region.name, message, Some(help.to_owned()));
            }
            _ => {}
        }
    }

    /// Checks that all keys and principals exist. A drill does not create any in an existing
    /// deployment.
    fn check_existing_resources(&mut self) {
        for key in &self.drill.key {
            if key.id.is_none() {
                let message = format!(
                    "key {} has no id: a drill creates no keys in an existing deployment",
                    key.name.get_ref()
                );
                let help = "for example id = \"alias/rehearsal\", a key that only drills use";
                self.error(&key.name, message, Some(help.to_owned()));
            }
        }
        for principal in &self.drill.principal {
            let files = [&principal.arn, &principal.certificate, &principal.private_key];
            if files.iter().any(|file| file.is_none()) {
                let message = format!(
                    "principal {} is incomplete: a drill creates no principals in an existing deployment",
                    principal.name.get_ref()
                );
                let help = "add arn, certificate and private_key".to_owned();
                self.error(&principal.name, message, Some(help));
            }
        }
    }
}
