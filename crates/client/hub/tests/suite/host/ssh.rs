//! The manual's recipe for two computers, with the real OpenSSH. Each computer has its own network,
//! and a loop restarts its units as systemd would.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use testkit::services::require;
use testkit::{eventually, eventually_eq};

use super::fixture::{Device, holdfast};

const DESKTOP: &str = "192.0.2.1";
const LAPTOP: &str = "192.0.2.2";

/// Returns the recipe's blocks of code in `language`.
fn blocks(language: &str) -> Vec<&'static str> {
    let manual = include_str!("../../../../../../docs/hub.md");
    let (_, section) = manual
        .split_once("## Sync through your own server with SSH")
        .unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let parts = section.split("```");
    parts
        .filter_map(|part| part.strip_prefix(language))
        .collect()
}

/// Returns a script that runs `unit`.
fn supervise(unit: &str) -> String {
    let unit = unit.replace("\\\n", " ");
    let value = |key: &str| {
        unit.lines()
            .find_map(|line| line.strip_prefix(key))
            .unwrap()
    };
    assert_eq!(value("Restart="), "always");
    let host = holdfast().get_program().display().to_string();
    // ssh finds its configuration through the user database, and not through `HOME`.
    let command = value("ExecStart=")
        .replace("/usr/local/bin/holdfast", &host)
        .replace("/usr/bin/ssh", "/usr/bin/ssh -F %h/../ssh_config")
        .replace("%h", "$HOME");
    format!(
        "while :; do {command} || true; sleep {}; done",
        value("RestartSec=")
    )
}

/// A process that is killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Computer {
    device: Device,
    network: Running,
    /// The script that starts its services.
    services: String,
    /// The first process of their namespace, with which they all end.
    power: Option<Running>,
}

impl Computer {
    async fn new(home: &Path, services: String) -> Computer {
        let mut holder = Command::new("unshare");
        let holder = holder.args(["--net", "cat"]).stdin(Stdio::piped());
        let network = Running(holder.spawn().unwrap());
        let name = format!("/proc/{}/comm", network.0.id());
        eventually_eq!(std::fs::read_to_string(&name).unwrap(), "cat\n");
        Computer {
            device: Device::new(home.to_owned()),
            network,
            services,
            power: None,
        }
    }

    fn command(&self, wrapper: &[&str], script: &str) -> Command {
        let mut command = self.device.isolate(Command::new("nsenter"));
        let binaries = [holdfast(), self.device.command(&[])].map(|at| {
            Path::new(at.get_program())
                .parent()
                .unwrap()
                .display()
                .to_string()
        });
        command.env(
            "PATH",
            format!("{}:/usr/bin:/bin:/usr/sbin", binaries.join(":")),
        );
        command.arg(format!("--net=/proc/{}/ns/net", self.network.0.id()));
        command.args(wrapper).args(["bash", "-ec", script]);
        command.current_dir(&self.device.home).stdin(Stdio::null());
        command
    }

    fn succeeds(&self, script: &str) -> bool {
        self.command(&[], script).output().unwrap().status.success()
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        let output = self.command(&[], script).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn switch_on(&mut self) {
        self.shell("ip link set lo up; ip link set cable up");
        let wrapper = ["unshare", "--pid", "--mount-proc", "--kill-child"];
        let script = format!("exec >> services.log 2>&1; {}", self.services);
        self.power = Some(Running(self.command(&wrapper, &script).spawn().unwrap()));
    }

    /// Cuts the power, so that the other computer gets no notice.
    fn switch_off(&mut self) {
        self.shell("ip link set cable down");
        self.power = None;
    }

    fn notes(&self) -> String {
        self.shell("cd notes; ls | xargs")
    }
}

#[tokio::test]
#[ignore = "needs root and OpenSSH"]
async fn two_computers_sync_with_each_one_off_in_turn_as_root() {
    require("root");
    require("openssh");
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    let [host, tunnel] = <[&str; 2]>::try_from(blocks("ini\n")).unwrap();
    let sshd =
        "mount -t tmpfs run /run; mkdir /run/sshd; /usr/sbin/sshd -e -f $HOME/../sshd_config";
    let mut desktop = Computer::new(
        &root.join("desktop"),
        format!("{sshd}; {}", supervise(host)),
    )
    .await;
    let mut laptop = Computer::new(&root.join("laptop"), supervise(tunnel)).await;
    desktop.shell(&format!(
        r#"ip link add name cable type veth peer name cable netns {laptop}; ip address add {DESKTOP}/24 dev cable
        cd ..; for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
        echo "desktop $(cat host.pub)" > known_hosts
        printf '%s\n' "HostKey $PWD/host" "AuthorizedKeysFile $PWD/user.pub" 'StrictModes no' 'UsePAM yes' > sshd_config
        printf '%s\n' 'HostName {DESKTOP}' 'HostKeyAlias desktop' "IdentityFile $PWD/user" \
            "UserKnownHostsFile $PWD/known_hosts" > ssh_config"#,
        laptop = laptop.network.0.id()
    ));
    laptop.shell(&format!("ip address add {LAPTOP}/24 dev cable"));

    // The tunnel starts before there is anything to connect to.
    laptop.switch_on();
    desktop.switch_on();
    let is_serving =
        "exec 3<> /dev/tcp/127.0.0.1/4440; printf 'GET / HTTP/1.0\r\n\r\n' >&3; grep -q HTTP <&3";
    eventually!(desktop.succeeds(is_serving));
    eventually!(laptop.succeeds(is_serving));

    let [first, second] = <[&str; 2]>::try_from(blocks("sh\n")).unwrap();
    let account = r#"$(grep -o 'did:key:\w*' notes/.hub/config)"#;
    let first = first.replace("allow ACCOUNT", &format!("allow {account}"));
    desktop.shell(&format!(
        "systemctl() {{ :; }}; loginctl() {{ :; }}\n{first}"
    ));
    desktop.shell("touch notes/first; hub -C notes sync; hub member recovery-code | sed -n 's/^Recovery code: //p' > ../code");
    laptop.shell(&format!("systemctl() {{ :; }}; exec < ../code\n{second}"));
    assert_eq!(laptop.notes(), "first\n");

    for computer in [&desktop, &laptop] {
        let refusal =
            computer.shell("! hub init other --folder stranger --host http://127.0.0.1:4440 2>&1");
        assert!(refusal.contains("approval"), "{refusal}");
    }
    assert!(!laptop.succeeds(&format!("exec 3<> /dev/tcp/{DESKTOP}/4440")));

    laptop.switch_off();
    desktop.shell("touch notes/second; hub -C notes sync");
    laptop.switch_on();
    eventually!(laptop.succeeds("hub -C notes sync"));
    assert_eq!(laptop.notes(), "first second\n");

    desktop.switch_off();
    assert!(!laptop.succeeds("touch notes/third; hub -C notes sync --timeout 2s"));
    desktop.switch_on();
    eventually!(laptop.succeeds("hub -C notes sync --timeout 2s"));
    desktop.shell("hub -C notes sync");
    assert_eq!(desktop.notes(), "first second third\n");
}
