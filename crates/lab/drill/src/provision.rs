//! Provisions the deployment of a drill: starts Regions with `keyward dev up`, and creates key
//! stores, keys, principals and files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use keyward_client::{Client, Retry};
use keyward_dev::DevRegions;
use keyward_dev::http_get;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::application::Launch;
use super::definition::{Action, Drill, FileDefinition, KeyDefinition, duration_of};
use super::deployment::{COMMAND_TIMEOUT, Deployment, DrillPrincipal};
use super::key_store::{KeyStores, retry};
use super::region_access::{CredentialFiles, RegionAccess};
use super::upgrade::{Binaries, Upgrade};
use super::witness::{MARK_VARIABLE, OWN_MARK};

/// How long a new key or principal may take to reach all its Regions.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The `keyward dev up` process of a drill, and its Regions.
pub struct DevProcess {
    pub dir: PathBuf,
    regions: DevRegions,
    process: Child,
}

fn failure(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("cannot start Regions: {error}"))
}

impl DevProcess {
    /// Starts the Regions, and waits until they are ready.
    async fn start(
        drill: &Drill,
        dir: &Path,
        program: &Path,
        port_base: u16,
        key_stores: &KeyStores,
    ) -> Result<Self, Failure> {
        let topology =
            drill.topology.as_ref().ok_or_else(|| failure(&"the drill has no topology"))?;
        let mut command = Command::new(program);
        command
            .args(["dev", "up", "--regions", &drill.regions().join(",")])
            .args(["--nodes", &topology.nodes.get_ref().to_string()])
            .args(["--port-base", &port_base.to_string(), "--data"])
            .arg(dir)
            .args(key_stores.dev_options());
        if let Some(grace) = &topology.root_grace {
            let seconds = duration_of(grace).as_secs().max(1);
            command.args(["--root-grace", &seconds.to_string()]);
        }
        let dev = Self::spawn(command, dir, COMMAND_TIMEOUT).await?;
        if drill.regions().len() > 1 {
            let end = RealEnv.boot_now() + REPLICATION_TIMEOUT;
            for region in dev.regions.all(dir)? {
                // If a node still may not use multi-Region keys, the first call to it says why.
                drop(region.wait_admitted(end).await);
            }
        }
        Ok(dev)
    }

    /// Runs a `keyward dev up --regions` with this directory, and waits until it is ready.
    pub async fn spawn(
        mut command: Command,
        dir: &Path,
        patience: Duration,
    ) -> Result<Self, Failure> {
        // Inherited values of these variables are meant for another `dev up`.
        for name in ["REGION", "SEED", "CONTROL", "S3"] {
            command.env_remove(format!("KEYWARD_DEV_{name}"));
        }
        // A drill that is killed, as at the timeout of a CI job, must leave its ports free.
        command.env(keyward_node::PARENT_VARIABLE, std::process::id().to_string());
        let mut process = command
            .env(MARK_VARIABLE, OWN_MARK)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|e| failure(&e))?;
        let Some(stdout) = process.stdout.take() else {
            return Err(failure(&"keyward dev up has no output"));
        };
        let mut lines = BufReader::new(stdout).lines();
        let ready = async {
            while let Ok(Some(line)) = lines.next_line().await {
                if line.contains(keyward_dev::REGIONS_READY) {
                    return true;
                }
            }
            false
        };
        if RealEnv.timeout(patience, ready).await != Some(true) {
            // Only a supervisor that may clean up stops its nodes, and so frees their ports.
            terminate(&mut process).await;
            drop(process.kill().await);
            let stderr =
                process.wait_with_output().await.map(|output| output.stderr).unwrap_or_default();
            return Err(failure(&String::from_utf8_lossy(&stderr).trim()));
        }
        // The rest of the output is discarded, so that the process never blocks on a full pipe.
        RealEnv.spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        let regions = DevRegions::open(dir)?;
        Ok(Self { dir: dir.to_path_buf(), regions, process })
    }

    /// Returns the ARN of the principal that runs the steps.
    pub fn user(&self) -> String {
        format!("arn:aws:iam::{}:user/dev", self.regions.account)
    }

    /// Returns the path of a node's configuration. `node` is `REGION/NODE`.
    pub fn config(&self, node: &str) -> Option<String> {
        let (region, node) = node.split_once('/')?;
        let region = self.regions.region(&self.dir, region).ok()?;
        let node: u16 = node.parse().ok()?;
        Some(region.config_path(node).display().to_string())
    }

    /// Returns the URLs of a Region's nodes, and its variables for AWS's SDKs.
    pub fn aws_access(
        &self,
        region: &str,
    ) -> Result<(Vec<String>, BTreeMap<&'static str, String>), Failure> {
        let region = self.regions.region(&self.dir, region)?;
        let urls = (1..=self.regions.nodes).map(|node| region.aws_endpoint(node)).collect();
        Ok((urls, region.aws_environment()?.into_iter().collect()))
    }

    /// Returns the environment variables with which a program connects to each Region.
    pub fn regional_variables(&self) -> Vec<(String, String)> {
        let mut variables =
            vec![("KEYWARD_DRILL_REGIONS".to_owned(), self.regions.regions.join(","))];
        for region in self.regions.all(&self.dir).unwrap_or_default() {
            let grpc =
                region.environment().into_iter().filter(|(name, _)| !name.contains("OPERATOR"));
            let all = grpc.chain([("AWS_ENDPOINT_URL_KMS", region.aws_endpoint(1))]);
            variables.extend(all.map(|(name, value)| {
                (Launch::regional(name, region.config.region.as_str()), value)
            }));
        }
        variables
    }

    /// Returns a metric, summed over the nodes of a Region that respond.
    pub async fn metric(&self, region: &str, name: &str) -> Result<f64, String> {
        let region = self.regions.region(&self.dir, region).map_err(|e| e.to_string())?;
        let mut sum = None;
        for node in 1..=self.regions.nodes {
            let Ok(page) = http_get(&region.observe_endpoint(node), "/metrics").await else {
                continue;
            };
            let values = page.text.lines().filter(|line| {
                line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{']))
            });
            let values = values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            *sum.get_or_insert(0.0) += values.sum::<f64>();
        }
        sum.ok_or_else(|| "no node returned its metrics".to_owned())
    }

    /// Stops the Regions.
    pub async fn stop(mut self) {
        terminate(&mut self.process).await;
    }
}

async fn terminate(process: &mut Child) {
    if let Some(pid) = process.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()))
    {
        // An error means that the process has already ended.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    drop(RealEnv.timeout(COMMAND_TIMEOUT, process.wait()).await);
}

impl Deployment {
    /// Starts the Regions of a drill, and creates its keys, principals and files. `dir` is a new
    /// directory.
    pub async fn start(
        drill: &Drill,
        binaries: Option<&Binaries>,
        dir: &Path,
        port_base: u16,
    ) -> Result<Self, Failure> {
        let program = std::env::current_exe().map_err(|e| Failure::new(e.to_string()))?;
        // Steps run in `work`, beside `regions`. They can use the files of the Regions, for example
        // `../regions/us-east-1`.
        let data = dir.join("regions");
        // In an upgrade, the Regions have the old binary's Region version and configuration files.
        let creator = binaries.map_or(&program, |binaries| &binaries.old.path);
        let key_stores = KeyStores::start(drill, dir).await?;
        let dev = DevProcess::start(drill, &data, creator, port_base, &key_stores).await?;
        let regions = drill.regions().into_iter().map(|region| {
            let environment = dev.regions.region(&data, &region)?.environment();
            Ok(RegionAccess::new(&region, environment))
        });
        let regions = regions.collect::<Result<_, Failure>>()?;
        let mut deployment = Self {
            work_dir: dir.join("work"),
            program,
            regions,
            keys: BTreeMap::new(),
            keys_in_stores: BTreeSet::new(),
            key_stores,
            principals: BTreeMap::new(),
            aws_loads: BTreeMap::new(),
            aws_variables: BTreeMap::new(),
            dev: Some(dev),
            upgrade: None,
            undo: Default::default(),
        };
        for store in &drill.key_store {
            let client = deployment.client(store.region.get_ref(), None, &[])?;
            deployment.key_stores.create(store.name.get_ref(), &client).await?;
        }
        for (number, key) in drill.key.iter().enumerate() {
            let id = match &key.key_store {
                Some(store) => {
                    deployment.keys_in_stores.insert(key.name.get_ref().clone());
                    deployment.create_key_in_store(key, store.get_ref(), number).await?
                }
                None => deployment.create_key(key).await?,
            };
            deployment.keys.insert(key.name.get_ref().clone(), id);
        }
        for principal in &drill.principal {
            deployment.create_principal(principal.name.get_ref()).await?;
        }
        for file in &drill.file {
            create_file(&deployment.work_dir, file)?;
        }
        if let Some(binaries) = binaries {
            deployment.prepare_upgrade(drill, binaries, port_base).await?;
        }
        deployment.provision_aws_loads(drill).await?;
        Ok(deployment)
    }

    /// Restarts the Regions with this program as their supervisor, because it can change the binary
    /// of a node. The nodes still run the old binary.
    async fn prepare_upgrade(
        &mut self,
        drill: &Drill,
        binaries: &Binaries,
        port_base: u16,
    ) -> Result<(), Failure> {
        let Some(old) = self.dev.take() else { return Ok(()) };
        let data = old.dir.clone();
        old.stop().await;
        let upgrade = Upgrade::new(binaries, &data)?;
        let dev = DevProcess::start(drill, &data, &self.program, port_base, &self.key_stores);
        self.dev = Some(dev.await?);
        for region in drill.regions() {
            upgrade.record_start(&region).await.map_err(Failure::new)?;
        }
        self.upgrade = Some(upgrade);
        Ok(())
    }

    /// Creates a key in its Regions, and waits until it can be used there. Returns its id.
    async fn create_key(&self, key: &KeyDefinition) -> Result<String, Failure> {
        let regions: Vec<&str> =
            key.regions.get_ref().iter().map(|region| region.get_ref().as_str()).collect();
        let Some((primary, replicas)) = regions.split_first() else {
            return Err(Failure::new(format!("key {} has no Region", key.name.get_ref())));
        };
        let client = self.client(primary, None, &[])?;
        let request = v1::CreateKeyRequest {
            description: Some(key.name.get_ref().clone()),
            multi_region: (!replicas.is_empty()).then_some(true),
            ..v1::CreateKeyRequest::default()
        };
        let created = client
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await })
            .await?;
        let id = created.key_metadata.unwrap_or_default().key_id;
        for replica in replicas {
            let request = v1::ReplicateKeyRequest {
                key_id: id.clone(),
                replica_region: (*replica).to_owned(),
                ..v1::ReplicateKeyRequest::default()
            };
            client
                .key(Retry::IfUnsent, request, |mut c, r| async move { c.replicate_key(r).await })
                .await?;
        }
        for region in regions {
            self.wait_for_key(&self.client(region, None, &[])?, &id, region).await?;
        }
        Ok(id)
    }

    /// Creates a key in a store. Returns its id. `number` makes its external key unique.
    async fn create_key_in_store(
        &self,
        key: &KeyDefinition,
        store: &str,
        number: usize,
    ) -> Result<String, Failure> {
        let region = key.regions.get_ref().first().map_or("", |region| region.get_ref());
        let client = self.client(region, None, &[])?;
        let request = v1::CreateKeyRequest {
            description: Some(key.name.get_ref().clone()),
            origin: Some("EXTERNAL_KEY_STORE".to_owned()),
            custom_key_store_id: self.key_stores.id(store).map(str::to_owned),
            xks_key_id: Some(format!("drill-{number}")),
            ..v1::CreateKeyRequest::default()
        };
        let created = retry(async || {
            let call = client.key(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                c.create_key(r).await
            });
            Ok(call.await?)
        });
        Ok(created.await?.key_metadata.unwrap_or_default().key_id)
    }

    /// Creates a principal of kind `user`, and waits until every Region knows it.
    async fn create_principal(&mut self, name: &str) -> Result<(), Failure> {
        let first = self.regions.first().map(|region| region.name.clone()).unwrap_or_default();
        let account = self.dev.as_ref().map(|dev| dev.regions.account.clone()).unwrap_or_default();
        let arn = format!("arn:aws:iam::{account}:user/{name}");
        let command = Action::Run(format!("principal create {arn} --kind user --out {name}"));
        let result = self.run_action(&first, &command).await;
        if !result.succeeded {
            return Err(Failure::new(format!("cannot create principal {name}: {}", result.output)));
        }
        let file = |extension: &str| {
            self.work_dir.join(format!("{name}.{extension}")).display().to_string()
        };
        let credentials = CredentialFiles { certificate: file("pem"), private_key: file("key") };
        self.principals.insert(name.to_owned(), DrillPrincipal { arn, credentials });
        for region in &self.regions {
            if let Some(key_id) = self.keys.values().next() {
                let client = self.client(&region.name, Some(name), &[])?;
                self.wait_for_principal(&client, key_id, name, &region.name).await?;
            }
        }
        Ok(())
    }

    async fn wait_for_key(&self, client: &Client, id: &str, region: &str) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + REPLICATION_TIMEOUT;
        loop {
            let request = v1::DescribeKeyRequest { key_id: id.to_owned(), ..Default::default() };
            let response = client
                .key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await })
                .await;
            if response.is_ok() {
                return Ok(());
            }
            if RealEnv.boot_now() > end {
                return Err(Failure::new(format!("key {id} did not reach {region} in time")));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_principal(
        &self,
        client: &Client,
        key_id: &str,
        name: &str,
        region: &str,
    ) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + REPLICATION_TIMEOUT;
        loop {
            let request =
                v1::DescribeKeyRequest { key_id: key_id.to_owned(), ..Default::default() };
            let response = client
                .key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await })
                .await;
            let is_known = match response {
                Ok(_) => true,
                // A node returns these errors only to principals that it has authenticated.
                Err(error) => {
                    matches!(
                        error.code.as_deref(),
                        Some("NotFoundException" | "AccessDeniedException")
                    )
                }
            };
            if is_known {
                return Ok(());
            }
            if RealEnv.boot_now() > end {
                return Err(Failure::new(format!(
                    "principal {name} did not reach {region} in time"
                )));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Creates a file of random bytes. The same size always gives the same content.
fn create_file(dir: &Path, file: &FileDefinition) -> Result<(), Failure> {
    use rand::{RngExt, SeedableRng};
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(*file.bytes.get_ref());
    let bytes: Vec<u8> = (0..*file.bytes.get_ref()).map(|_| rng.random()).collect();
    let path = dir.join(file.name.get_ref());
    std::fs::write(&path, bytes)
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
}
