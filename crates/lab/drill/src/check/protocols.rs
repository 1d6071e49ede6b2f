//! Checks the protocols of the loads, and what AWS's protocol needs of an existing deployment.

use keyward_load::aws::{AwsConfigError, ENDPOINTS_MAX, Endpoint};

use super::DrillChecker;
use crate::definition::{AttachedRegion, LoadDefinition, SpannedString};

impl DrillChecker<'_> {
    pub(super) fn check_protocols(&mut self) {
        let drill = self.drill;
        let regions = || drill.attach.iter().flat_map(|attach| &attach.region);
        drill.load.iter().for_each(|load| self.check_protocol(load));
        regions().for_each(|region| self.check_aws_endpoints(region));
        let of_principals = drill.principal.iter().map(|principal| &principal.aws_credentials);
        for file in regions().map(|region| &region.aws_credentials).chain(of_principals).flatten() {
            let mut used = drill.aws_loads().filter_map(|load| drill.aws_credentials_file(load));
            if drill.attach.is_none() {
                let help = "remove it: the drill creates the access key".to_owned();
                self.error(file, "aws_credentials needs [attach]", Some(help));
            } else if !used.any(|used| used.span() == file.span()) {
                self.unused(file, "aws_credentials");
            }
        }
    }

    fn check_protocol(&mut self, load: &LoadDefinition) {
        if let (Some(http), false) = (&load.http, load.uses_aws()) {
            let help = "add protocol = \"aws\", or remove http".to_owned();
            self.error(http, "only AWS's protocol has a choice of HTTP", Some(help));
        }
        let Some(protocol) = &load.protocol else { return };
        if load.program.is_some() {
            let help = "remove protocol: a program makes its own calls".to_owned();
            self.error(protocol, "protocol and program exclude each other", Some(help));
        }
        let Some(region) = self.drill.attached_region(load).filter(|_| load.uses_aws()) else {
            return;
        };
        if region.aws_endpoints.is_empty() {
            let help = "add the URLs of its AWS ports, or that of their load balancer".to_owned();
            let message = format!("{} has no aws_endpoints", region.name.get_ref());
            self.error(protocol, message, Some(help));
        }
        if self.drill.aws_credentials_file(load).is_none() {
            let owner = load.principal.as_ref().unwrap_or(&region.name).get_ref();
            let help = "add the path of a credentials file of the AWS CLI".to_owned();
            self.error(protocol, format!("{owner} has no aws_credentials"), Some(help));
        }
    }

    fn check_aws_endpoints(&mut self, region: &AttachedRegion) {
        let (urls, mut has_tls) = (&region.aws_endpoints, false);
        for url in urls.iter().take(ENDPOINTS_MAX) {
            match Endpoint::parse(url.get_ref()) {
                Ok(endpoint) => has_tls |= endpoint.has_tls(),
                Err(error) => self.error(url, error.to_string(), None),
            }
        }
        if let Some(url) = urls.get(ENDPOINTS_MAX) {
            self.error(url, AwsConfigError::Endpoints(urls.len()).to_string(), None);
        }
        let is_used = self.drill.aws_loads().any(|load| load.region == region.name);
        if let (Some(url), false) = (urls.first(), is_used) {
            self.unused(url, "aws_endpoints");
        }
        if let (Some(ca), false) = (&region.aws_ca, has_tls) {
            self.error(ca, "aws_ca needs https:// in aws_endpoints", Some("remove it".to_owned()));
        }
    }

    fn unused(&mut self, value: &SpannedString, field: &str) {
        let help = "add protocol = \"aws\" to a load, or remove this field".to_owned();
        self.error(value, format!("no load uses these {field}"), Some(help));
    }
}
