//! The steps of a start, once the nodes run: create the Regions, link them, and say how to use them.

use std::path::PathBuf;
use std::time::Duration;

use keyward_authority::Authority;
use keyward_commands::{add_region, peer_bundle, regions_status};
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;

use crate::REGIONS_READY;
use crate::directory::Claim;
use crate::node::EmulationArgs;
use crate::publish::Published;
use crate::s3::S3Servers;
use crate::ui::ConsoleArgs;
use crate::{DevRegion, DevRegions, READY_TIMEOUT, print_status, retry};

pub(crate) struct Start {
    pub began: Duration,
    pub claim: Claim,
    pub directory: PathBuf,
    pub config: DevRegions,
    pub regions: Vec<DevRegion>,
    /// The authority of each Region that has yet to be created.
    pub authorities: Vec<Option<Authority>>,
    pub published: Published,
    pub ui: ConsoleArgs,
    pub emulation: EmulationArgs,
    /// Whether this start opens existing Regions to callers without credentials.
    pub opens_existing: bool,
}

impl Start {
    /// Creates and links the Regions if they are new, and waits until all nodes serve.
    pub async fn create(&mut self) -> Result<(), Failure> {
        let authorities = std::mem::take(&mut self.authorities);
        let initialization =
            self.regions.iter_mut().zip(&authorities).map(async |(dev_region, authority)| {
                match authority {
                    Some(authority) => dev_region.bootstrap(authority).await,
                    None => Ok(()),
                }
            });
        for result in futures_util::future::join_all(initialization).await {
            result?;
        }
        for dev_region in &self.regions {
            dev_region.wait_finalized().await;
            dev_region.wait_serving(RealEnv.boot_now() + READY_TIMEOUT).await?;
            dev_region.wait_certificates().await?;
            dev_region.wait_kmip().await?;
        }
        self.link().await
    }

    /// Makes every Region approve every other one.
    async fn link(&mut self) -> Result<(), Failure> {
        if self.config.ready || self.config.is_single {
            return Ok(());
        }
        let timeout = Duration::from_secs(20);
        let mut clients = Vec::new();
        let mut bundles = Vec::new();
        for dev_region in &self.regions {
            let client = dev_region.client("operator", &[], timeout)?;
            let response = retry::repeat(async || peer_bundle(&client).await).await?;
            bundles.push(response.peer_bundle.unwrap_or_default());
            clients.push(client);
        }
        for (from, client) in clients.iter().enumerate() {
            for (to, bundle) in bundles.iter().enumerate().filter(|(to, _)| *to != from) {
                let mut bundle = bundle.clone();
                bundle.endpoints = self
                    .config
                    .proxy_ports(from, to)
                    .into_iter()
                    .map(|port| format!("127.0.0.1:{port}"))
                    .collect();
                let accounts = vec![self.config.account.clone()];
                let trust = self.config.trust_keys.clone();
                let trust = trust.map(|keys| keyward_proto::v1::LinkTrust { accounts, keys });
                retry::create(async || {
                    add_region(client, bundle.clone(), trust.clone(), false).await
                })
                .await?;
            }
        }
        // Each Region has created one access key, which must work in all of them.
        for dev_region in &self.regions {
            dev_region.wait_access_keys(None, self.regions.len()).await?;
        }
        self.config.ready = true;
        self.config.save(&self.directory)
    }

    /// Fails if a Region has a link that leads out of this directory. Releases before 0.13.0 allowed
    /// such a link with a production Region, and it cannot be told from others.
    pub async fn reject_outside_links(&self) -> Result<(), Failure> {
        for dev_region in &self.regions {
            let status = retry::repeat(async || {
                let client = dev_region.client("operator", &[], Duration::from_secs(20))?;
                regions_status(&client, None).await
            });
            let links = status.await?.links;
            if let Some(link) = links.iter().find(|it| !self.config.regions.contains(&it.region)) {
                return Err(Failure::usage(format!(
                    "{} has a link with {}, which could be a production Region",
                    dev_region.config.region, link.region
                ))
                .next("omit --any-credentials and --control, or start both Regions with --regions in a new directory"));
            }
        }
        Ok(())
    }

    /// Opens the consoles and the published port, and prints how to use the Regions.
    pub async fn announce(&mut self, s3: &S3Servers) -> Result<(), Failure> {
        let consoles = self.ui.start(&self.regions).await?;
        self.published.open(
            &self.directory,
            &self.regions,
            s3.port(&self.regions[0].config),
            self.emulation.has_public_credentials(),
        );
        self.claim.set_started();
        match self.config.is_single {
            true => self.print_single(s3, &consoles),
            false => self.print_several(s3, &consoles),
        }
        Ok(())
    }

    fn print_single(&self, s3: &S3Servers, consoles: &str) {
        let dev_region = &self.regions[0];
        let (took, node) = (RealEnv.boot_now() - self.began, dev_region.first_member());
        print_status(&format!(
            "Region {} is up: {} node(s), ready in {:.1} s\n  gRPC    {}\n  AWS     {}{}{}\n  health  \
         http://{}/readyz\n\n{consoles}In another terminal:\n  eval \"$(keyward dev env --data {})\"\n  \
         keyward profile save dev-{0}       then --profile selects this Region\n  \
         keyward key create --alias alias/demo\n  aws kms list-aliases\n\nCtrl-C stops it; the \
         data is kept.",
            dev_region.config.region,
            dev_region.endpoints().len(),
            took.as_secs_f64(),
            dev_region.endpoints().join(" "),
            dev_region.aws_endpoint(node),
            s3.url(&dev_region.config).map(|url| format!("\n  S3      {url}")).unwrap_or_default(),
            dev_region.kmip_endpoint().map(|it| format!("\n  KMIP    {it}")).unwrap_or_default(),
            dev_region.observe_endpoint(node),
            dev_region.directory.display(),
        ));
    }

    fn print_several(&self, s3: &S3Servers, consoles: &str) {
        let took = (RealEnv.boot_now() - self.began).as_secs_f64();
        let data = self.directory.display();
        let first = &self.config.regions[0];
        let mut text = format!(
            "{} {REGIONS_READY}: {} node(s) each, ready in {took:.1} s\n",
            self.config.regions.len(),
            self.config.nodes
        );
        for dev_region in &self.regions {
            text.push_str(&format!(
                "  {:16} {}{}{}\n",
                dev_region.config.region,
                dev_region.endpoints().join(" "),
                s3.url(&dev_region.config).map(|url| format!("  S3 {url}")).unwrap_or_default(),
                dev_region.kmip_endpoint().map(|it| format!("  KMIP {it}")).unwrap_or_default()
            ));
        }
        text.push_str(&format!(
            "\n{consoles}In another terminal:\n  eval \"$(keyward dev env --data {data} --region \
             {first})\"\n  keyward profile save dev-{first}       then --profile selects this Region\n  keyward key create --multi-region\n  keyward key replicate KEY_ID {}\n  \
             keyward dev fault --help       cut links, kill nodes, fill disks\n\nCtrl-C stops them \
             and keeps their data.",
            self.config.regions.last().map_or("", String::as_str)
        ));
        print_status(&text);
    }
}
