//! Three machines on one network, made of network namespaces on this host.
//!
//! Each machine has a node that is configured by the files in `deploy/`. It is started with the
//! command line of the systemd unit, and reports that it is ready as systemd requires.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, Output};

use super::skip::skip;
use super::{KEYWARD, PATIENCE, Ports, connected, succeeded};

const UNIT: &str = include_str!("../../deploy/keyward.service");
const SAMPLE: &str = include_str!("../../deploy/keyward.toml");
pub const PORT: u16 = 7100;

fn run_on_host(arguments: &[&str]) -> Output {
    Command::new(arguments[0]).args(&arguments[1..]).output().expect("a command")
}

/// Returns the name of a network's bridge. The names of its namespaces and links begin with it.
fn network_name(network: u16) -> String {
    format!("kwtest{network}")
}

fn remove_network(name: &str) {
    for node in 1..=3 {
        drop(run_on_host(&["ip", "netns", "del", &format!("{name}-{node}")]));
        drop(run_on_host(&["ip", "link", "del", &format!("{name}o{node}")]));
    }
    drop(run_on_host(&["ip", "link", "del", name]));
}

/// Reserves a network that nothing else uses. The number of the ports is its third byte.
fn reserve_network() -> Ports {
    let mut taken = Vec::new();
    loop {
        let ports = Ports::reserve();
        // A test that was killed has left its network behind.
        remove_network(&network_name(ports.number()));
        let used = run_on_host(&["ip", "-o", "-4", "address"]).stdout;
        if !String::from_utf8_lossy(&used).contains(&format!(" 10.203.{}.", ports.number())) {
            return ports;
        }
        taken.push(ports);
    }
}

/// Three machines on one network. They are removed when this is dropped.
pub struct Machines {
    name: String,
    pub dir: tempfile::TempDir,
    /// Environment variables of nodes that are started from now on, in addition to the test's own.
    pub environment: Vec<(String, String)>,
    running: Vec<Option<Child>>,
    network: Ports,
}

impl Machines {
    /// Returns None, and skips the test, if network namespaces cannot be created.
    pub fn new() -> Option<Self> {
        if !Command::new("ip").arg("-V").output().is_ok_and(|output| output.status.success()) {
            skip("iproute2 is not installed");
            return None;
        }
        let network = reserve_network();
        let name = network_name(network.number());
        let dir = tempfile::tempdir().expect("a directory");
        let (environment, running) = (Vec::new(), vec![None, None, None]);
        let machines = Self { name, dir, environment, running, network };
        let bridge = machines.name.clone();
        let own = format!("{}/24", machines.address(254));
        let created =
            run_on_host(&["ip", "link", "add", &bridge, "type", "bridge"]).status.success()
                && run_on_host(&["ip", "addr", "add", &own, "dev", &bridge]).status.success()
                && run_on_host(&["ip", "link", "set", &bridge, "up"]).status.success()
                && (1..=3).all(|node| machines.connect(node));
        if created {
            return Some(machines);
        }
        skip("network namespaces cannot be made here: that needs root");
        None
    }

    /// Returns the address of a host on the network.
    pub fn address(&self, host: usize) -> String {
        format!("10.203.{}.{host}", self.network.number())
    }

    /// Adds an address to the host that the test runs on, and returns it.
    pub fn add_host_address(&self, host: usize) -> String {
        let address = self.address(host);
        let added =
            run_on_host(&["ip", "addr", "add", &format!("{address}/24"), "dev", &self.name]);
        assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
        address
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    fn connect(&self, node: usize) -> bool {
        let (namespace, bridge) = (self.namespace(node), &self.name);
        let (outer, inner) = (format!("{bridge}o{node}"), format!("{bridge}i{node}"));
        let address = format!("{}/24", self.address(node));
        let enter = |rest: &[&str]| {
            let head = ["ip", "netns", "exec", &namespace, "ip"];
            run_on_host(&[&head[..], rest].concat()).status.success()
        };
        run_on_host(&["ip", "netns", "add", &namespace]).status.success()
            && run_on_host(&["ip", "link", "add", &outer, "type", "veth", "peer", "name", &inner])
                .status
                .success()
            && run_on_host(&["ip", "link", "set", &inner, "netns", &namespace]).status.success()
            && run_on_host(&["ip", "link", "set", &outer, "master", bridge, "up"]).status.success()
            && enter(&["addr", "add", &address, "dev", &inner])
            && enter(&["link", "set", &inner, "up"])
            && enter(&["link", "set", "lo", "up"])
    }

    /// Sets the link of a machine to "up" or "down".
    pub fn set_link(&self, node: usize, state: &str) {
        let outer = format!("{}o{node}", self.name);
        assert!(run_on_host(&["ip", "link", "set", &outer, state]).status.success());
    }

    /// Returns the directory with a machine's configuration, keys and data.
    pub fn etc(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("machine-{node}"))
    }

    pub fn config(&self, node: usize) -> PathBuf {
        self.etc(node).join("keyward.toml")
    }

    /// Writes the sample configuration for a machine. Only paths and the address differ.
    pub fn configure(&self, node: usize) {
        self.configure_with_address(node, &self.address(node));
    }

    /// Like [`Machines::configure`], but peers and clients reach the node at another address.
    pub fn configure_with_address(&self, node: usize, host: &str) {
        let etc = self.etc(node);
        fs::create_dir_all(&etc).expect("a directory");
        let text = SAMPLE
            .replace("kms-1.example.com:7100", &format!("{host}:{PORT}"))
            .replace("/etc/keyward", &etc.display().to_string())
            .replace("/var/lib/keyward", &etc.join("data").display().to_string());
        assert!(text.contains(host), "the sample has no `advertise` address: {text}");
        fs::write(self.config(node), text).expect("written");
    }

    /// Returns the address at which peers and clients reach a node, from its configuration.
    pub fn advertised_address(&self, node: usize) -> String {
        let text = fs::read_to_string(self.config(node)).expect("a configuration");
        let line = text.lines().find_map(|line| line.strip_prefix("advertise = \""));
        line.and_then(|rest| rest.split('"').next()).expect("advertise").to_owned()
    }

    /// Runs a `keyward` command on a machine.
    pub fn run(&self, node: usize, arguments: &[&str]) -> Output {
        let endpoints = [1, 2, 3].map(|node| self.advertised_address(node));
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(node), KEYWARD]);
        let mut command = connected(command, arguments, &endpoints, &self.etc(1), "app");
        command.output().expect("keyward runs")
    }

    /// Runs a command on a machine and expects it to succeed. Returns its standard output.
    pub fn run_ok(&self, node: usize, arguments: &[&str]) -> String {
        succeeded(&self.run(node, arguments), &arguments.join(" "))
    }

    /// Starts a node with the command of the systemd unit, and waits until it reports that it is
    /// ready.
    pub fn start(&mut self, node: usize) {
        let line =
            UNIT.lines().find_map(|line| line.strip_prefix("ExecStart=")).expect("ExecStart");
        assert!(UNIT.contains("Type=notify") && UNIT.contains("LimitCORE=0"));
        let mut words = line.split_whitespace();
        assert_eq!(words.next(), Some("/usr/bin/keyward"));
        let arguments: Vec<String> = words
            .map(|word| word.replace("/etc/keyward", &self.etc(node).display().to_string()))
            .collect();
        let socket_path = self.etc(node).join("notify");
        drop(fs::remove_file(&socket_path));
        let socket = UnixDatagram::bind(&socket_path).expect("a socket");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let log = fs::File::create(self.etc(node).join("node.log")).expect("a log");
        let child = Command::new("ip")
            .args(["netns", "exec", &self.namespace(node), KEYWARD])
            .args(&arguments)
            .env("NOTIFY_SOCKET", &socket_path)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stderr(log)
            .spawn()
            .expect("a node");
        self.running[node - 1] = Some(child);
        let mut message = [0; 64];
        let length = socket.recv(&mut message).expect("the node reports that it is ready");
        assert_eq!(&message[..length], b"READY=1", "{}", self.log(node));
    }

    /// Initializes the Region on the first machine, and has the others join. Creates a principal
    /// that may manage and use keys: `app.pem` and `app.key` in the first machine's directory.
    pub fn initialize_region(&mut self) {
        let config = |machines: &Self, node| machines.config(node).display().to_string();
        let out = format!("--operator-out={}", self.etc(1).display());
        let key = format!("--recovery-key={}", self.dir.path().join("recovery.key").display());
        self.run_ok(
            1,
            &["cluster", "init", "--keys-may-be-lost", &out, &key, "--config", &config(self, 1)],
        );
        self.start(1);
        self.run_ok(1, &["root", "unlock", &self.advertised_address(1), &key]);
        for node in 2..=3 {
            let invitation = self.etc(node).join("invitation");
            fs::write(&invitation, self.run_ok(1, &["cluster", "invite"])).expect("written");
            let invitation = invitation.display().to_string();
            self.run_ok(node, &["cluster", "join", &invitation, "--config", &config(self, node)]);
            self.start(node);
        }
        let began = keyward_env::Env::boot_now(&keyward_env::RealEnv);
        while self.voters() < 3 {
            let took = keyward_env::Env::boot_now(&keyward_env::RealEnv) - began;
            assert!(took < PATIENCE, "there are not three voters within {PATIENCE:?}");
        }
        let out = self.etc(1).join("app").display().to_string();
        let arn = "arn:aws:iam::111122223333:user/app";
        let kinds = ["--kind", "administrator", "--kind", "user", "--out", &out];
        self.run_ok(1, &[&["principal", "create", arn][..], &kinds].concat());
    }

    fn voters(&self) -> usize {
        let output = self.run(1, &["--output", "json", "cluster", "status"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        status["Nodes"].as_array().into_iter().flatten().filter(|n| n["Role"] == "voter").count()
    }

    /// Returns the id of the leader, as the first machine reports it.
    pub fn leader(&self) -> Option<usize> {
        let output = self.run(1, &["--timeout", "2", "--output", "json", "cluster", "status"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        let leads = |node: &&serde_json::Value| node["Leader"].as_bool() == Some(true);
        let leader = status["Nodes"].as_array()?.iter().find(leads)?;
        leader["Node"].as_u64().and_then(|node| usize::try_from(node).ok())
    }

    /// Returns the process id of a node, if it was started.
    pub fn pid(&self, node: usize) -> Option<u32> {
        self.running[node - 1].as_ref().map(Child::id)
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.running[node - 1].take() {
            child.kill().expect("kill");
            child.wait().expect("the node exits");
        }
    }

    /// Returns whether the node's process has exited by itself.
    pub fn has_exited(&mut self, node: usize) -> bool {
        self.running[node - 1]
            .as_mut()
            .is_some_and(|c| c.try_wait().expect("a process state").is_some())
    }

    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.etc(node).join("node.log")).unwrap_or_default()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            (1..=3).for_each(|node| eprintln!("--- machine {node}\n{}", self.log(node)));
        }
        remove_network(&self.name);
    }
}
