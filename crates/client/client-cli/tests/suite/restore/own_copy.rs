//! Runs the commands of "Keep your own copy", and the support guide's answer to a deletion, with a
//! real host, rclone, the AWS CLI and MinIO.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use clock::UnixTime;
use minca_client::{Client, DataFolder, HostInfo};
use testkit::host_process::{Process, RunningHost, binary};
use testkit::minio_server::{Minio, OWNER};

use super::{Contents, Setup, contents, fill_space};
use crate::support::cli::run_with_flags;
use crate::support::clients::{NOTES, note};

const MACHINE: (&str, &str) = ("machine", "machine-secret");

/// An account on the machine `old`, which has followed the guide up to its first copy to the
/// bucket.
struct Guide {
    text: String,
    host: Option<RunningHost>,
    bucket: Minio,
    setup: Setup,
}

impl Guide {
    /// `spaces` has each space's number of notes and of files.
    async fn follow(spaces: &[(usize, u8)]) -> Guide {
        testkit::services::require("rclone");
        testkit::services::require("aws");
        let bucket = Minio::start();
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/own-copy.md");
        let text = fs::read_to_string(page)
            .unwrap()
            .replace("=ENDPOINT", &format!("={}", bucket.endpoint()))
            .replace("=REGION", "=us-east-1")
            .replace("OWNER_KEY", OWNER.0)
            .replace("OWNER_SECRET", OWNER.1)
            .replace("MACHINE_KEY", MACHINE.0)
            .replace("MACHINE_SECRET", MACHINE.1)
            .replace("BUCKET", "copy");
        let setup = Setup::new();
        let host = RunningHost::start(&setup.path("host"), &[]);
        let info = HostInfo::fetch(&format!("http://{}", host.address)).await;
        let old = setup.device("old/data");
        old.hosts().subscribe(&info.unwrap()).await.unwrap();
        for (notes, files) in spaces {
            fill_space(&old, *notes, *files);
        }
        drop(old);

        let guide = Guide {
            text,
            host: Some(host),
            bucket,
            setup,
        };
        for heading in ["1. Write down", "2. Add a mirror", "3. Create a bucket"] {
            guide.run("old", &guide.commands(heading).concat()).await;
        }
        let policy = guide.blocks("3. Create a bucket", "json").concat();
        guide.bucket.add_key(MACHINE, &policy);
        guide.run("old", &guide.commands("4. Copy").concat()).await;
        guide
    }

    fn blocks(&self, heading: &str, language: &str) -> Vec<String> {
        let (_, rest) = self.text.split_once(&format!("\n## {heading}")).unwrap();
        let section = rest.split("\n## ").next().unwrap();
        let fence = format!("```{language}\n");
        let blocks = section.split(&fence).skip(1);
        blocks
            .map(|block| block.split_once("```").unwrap().0.to_owned())
            .collect()
    }

    fn commands(&self, heading: &str) -> Vec<String> {
        self.blocks(heading, "sh")
    }

    /// Runs a shell script with the home directory `machine`.
    fn shell(&self, machine: &str, script: &str) -> Output {
        Command::new("sh")
            .args(["-ec", script])
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.setup.path(machine))
            .env("RCLONE_CONFIG", self.setup.path("rclone.conf"))
            .output()
            .unwrap()
    }

    /// Runs a script whose commands of `holdfast member` come last. Every command must succeed.
    async fn run(&self, machine: &str, script: &str) {
        let script = script.replace('~', self.setup.path(machine).to_str().unwrap());
        let mut parts = script.split("holdfast member ");
        let shell = parts.next().unwrap();
        let output = self.shell(machine, shell);
        assert!(output.status.success(), "{shell}: {output:?}");
        for line in parts {
            let arguments: Vec<&str> = line.split_whitespace().collect();
            let (output, result) = if arguments[0] == "--folder" {
                let code = format!("--passphrase-file={}", self.setup.path("code").display());
                run_with_flags(&[code], &arguments).await
            } else {
                self.setup.run(&format!("{machine}/data"), &arguments).await
            };
            assert!(result.is_ok(), "{line}: {output}{result:?}");
        }
    }

    /// Returns the command that the guide's timer runs.
    fn copy_command(&self) -> String {
        self.commands("4. Copy").pop().unwrap()
    }

    async fn sync_and_copy(&self) {
        self.run("old", "holdfast member sync").await;
        self.run("old", &self.copy_command()).await;
    }

    fn old(&self) -> Client {
        self.setup.device("old/data")
    }

    /// Destroys the host and the machine `old`, and restores the bucket on another machine.
    async fn restore(&mut self) -> Contents {
        self.host.take().unwrap().kill();
        fs::remove_dir_all(self.setup.path("host")).unwrap();
        fs::remove_dir_all(self.setup.path("old")).unwrap();
        self.run("new", &self.commands("6. Restore").concat()).await;
        fs::remove_dir_all(self.setup.path("new/minca-copy")).unwrap();
        contents(&self.setup.device("new/data"))
    }

    /// Returns the scripts that copy the drive, copy the bucket, import, and recover.
    fn earlier_day_commands(&self) -> [String; 4] {
        self.commands("Restore an earlier day").try_into().unwrap()
    }

    async fn restore_earlier(&self, machine: &str, time: UnixTime) -> Contents {
        let [_, from_bucket, _, recover] = self.earlier_day_commands();
        let script = from_bucket + &recover;
        self.run(machine, &script.replace("TIME", &time.to_string()))
            .await;
        let earlier = self.setup.path(machine).join("earlier");
        let data = DataFolder::new(&earlier.join("data"), &earlier.join("state")).unwrap();
        let folder = data.open(&data.select(None).unwrap(), self.setup.account.clone());
        contents(&Client::new(folder.unwrap()))
    }

    /// Runs the AWS CLI with a key.
    fn aws(&self, (id, secret): (&str, &str), arguments: &str) -> Output {
        let endpoint = self.bucket.endpoint();
        self.shell(
            "old",
            &format!(
                "AWS_ENDPOINT_URL={endpoint} AWS_DEFAULT_REGION=us-east-1 AWS_ACCESS_KEY_ID={id} \
                 AWS_SECRET_ACCESS_KEY={secret} aws s3api {arguments} --bucket copy --output text"
            ),
        )
    }

    fn query(&self, arguments: &str) -> String {
        let output = self.aws(OWNER, arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }
}

#[tokio::test]
#[ignore = "needs MinIO, rclone and the AWS CLI"]
async fn the_bucket_survives_a_deletion_and_ransomware() {
    let guide = Guide::follow(&[(2, 1)]).await;
    let expected = contents(&guide.old());
    assert_eq!(expected.len(), 3);
    let before_the_damage = UnixTime::now();

    delete_everything(&guide.old());
    guide.sync_and_copy().await;
    assert!(guide.restore_earlier("a", UnixTime::now()).await.is_empty());
    for path in testkit::files_below(&guide.setup.path("old/minca-mirror")) {
        fs::write(path, "pay the ransom").unwrap();
    }
    guide.run("old", &guide.copy_command()).await;

    let version = guide.query("list-object-versions --query 'Versions[-1].[Key,VersionId]'");
    let (key, id) = version.split_once('\t').unwrap();
    for attack in [
        &format!("delete-object --key {key} --version-id {id}"),
        "put-bucket-versioning --versioning-configuration Status=Suspended",
        "delete-bucket-lifecycle",
        r#"put-bucket-lifecycle-configuration --lifecycle-configuration \
           '{"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}'"#,
        r#"put-bucket-policy --policy '{"Version": "2012-10-17", "Statement": []}'"#,
    ] {
        let error = String::from_utf8(guide.aws(MACHINE, attack).stderr).unwrap();
        assert!(error.contains("AccessDenied"), "{attack}: {error}");
    }
    assert!(guide.restore_earlier("b", before_the_damage).await == expected);
}

fn delete_everything(client: &Client) {
    for (space, key) in contents(client).keys() {
        client.space(*space).unwrap().delete(key).unwrap();
    }
}

/// Returns what a new device of the account gets from the host.
async fn hosted_contents(setup: &Setup, device: &str, host: &RunningHost) -> Contents {
    let url = format!("http://{}", host.address);
    let (output, result) = setup.run(device, &["recover", &url]).await;
    assert!(result.is_ok(), "{output}{result:?}");
    let client = setup.device(device);
    for space in client.spaces().unwrap() {
        let space = client.space(space.id()).unwrap();
        for file in space.absent_files().unwrap() {
            space.download_file(file).await.unwrap();
        }
    }
    contents(&client)
}

#[tokio::test]
#[ignore = "needs MinIO, rclone and the AWS CLI"]
async fn a_deletion_is_undone_from_the_bucket_or_the_drive() {
    let guide = Guide::follow(&[(2, 1)]).await;
    let [from_drive, from_bucket, import, _] = guide.earlier_day_commands();
    let host = guide.host.as_ref().unwrap();
    let expected = contents(&guide.old());
    let before_the_damage = UnixTime::now().to_string();

    delete_everything(&guide.old());
    guide.sync_and_copy().await;
    let from_bucket = from_bucket.replace("TIME", &before_the_damage);
    guide.run("old", &(from_bucket + &import)).await;
    assert!(hosted_contents(&guide.setup, "laptop", host).await == expected);

    fs::remove_dir_all(guide.setup.path("old/earlier")).unwrap();
    delete_everything(&guide.setup.device("laptop"));
    guide.setup.run("laptop", &["sync"]).await.1.unwrap();
    guide.run("old", &(from_drive + &import)).await;
    assert!(hosted_contents(&guide.setup, "phone", host).await == expected);
}

#[tokio::test]
#[ignore = "needs MinIO, rclone and the AWS CLI"]
async fn support_undoes_a_deletion_from_the_hosts_versioned_bucket() {
    testkit::services::require("rclone");
    let bucket = Minio::start();
    let setup = Setup::new();
    let endpoint = bucket.endpoint();
    let host_folder = setup.path("host").display().to_string();
    let programs = binary().with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let remote = format!(
        "[backup]\ntype = s3\nprovider = Other\nendpoint = {endpoint}\n\
         access_key_id = {}\nsecret_access_key = {}\n",
        OWNER.0, OWNER.1
    );
    fs::write(setup.path("rclone.conf"), remote).unwrap();
    let as_operator = |program: &str| {
        let mut command = Command::new(program);
        command.current_dir(setup.path("")).env_clear().envs([
            ("PATH", path.as_str()),
            ("RCLONE_CONFIG", "rclone.conf"),
            ("HOLDFAST_DATA", &host_folder),
            ("HOLDFAST_BUCKET_URL", "s3://hosted/holdfast"),
            ("HOLDFAST_BUCKET_ENDPOINT", &endpoint),
            ("HOLDFAST_BUCKET_REGION", "us-east-1"),
            ("HOLDFAST_BUCKET_ALLOW_HTTP", "true"),
            ("HOLDFAST_BUCKET_KEY_ID", OWNER.0),
            ("HOLDFAST_BUCKET_SECRET", OWNER.1),
            ("HOLDFAST_BUCKET_FLUSH_INTERVAL", "1s"),
            ("HOLDFAST_BUCKET_COMPACTION_DELAY", "1s"),
        ]);
        command
    };
    let shell = |script: &str| as_operator("sh").args(["-ec", script]).output().unwrap();
    let run = |script: &str| {
        let output = shell(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    run("rclone mkdir backup:hosted; rclone backend versioning backup:hosted Enabled");
    let mut serve = as_operator("holdfast");
    serve.arg("serve");
    let host = Process::spawn(serve, &setup.path("host"), &[]).until_serving();
    let client = setup.device("user");
    let info = HostInfo::fetch(&format!("http://{}", host.address)).await;
    client.hosts().subscribe(&info.unwrap()).await.unwrap();
    let id = fill_space(&client, 2, 1).id().to_string();
    client.sync().await.unwrap();
    let expected = contents(&client);
    run("holdfast bucket pause; holdfast bucket resume");
    let before_the_mistake = UnixTime::now().to_string();

    delete_everything(&client);
    client.sync().await.unwrap();
    drop(client);
    let files = format!("rclone lsf -R --files-only backup:hosted/holdfast/files/{id}");
    testkit::eventually!(run(&files).is_empty());

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operations/support.md");
    let text = fs::read_to_string(page).unwrap();
    let (_, section) = text.split_once("## \"I deleted something").unwrap();
    let script = |index: usize, space: &str| {
        let block = section.split("```sh\n").nth(index).unwrap();
        let (script, _) = block.split_once("```").unwrap();
        script
            .replace("BUCKET/PREFIX", "hosted/holdfast")
            .replace("TIME", &before_the_mistake)
            .replace("SPACE", space)
            .replace(" ID ", &format!(" {} ", setup.account.did()))
    };
    run(&script(1, &id));
    let stranger = fill_space(&Client::in_memory().unwrap(), 0, 0).id();
    run("rm account.tar");
    assert!(!shell(&script(1, &stranger.to_string())).status.success());
    run(&script(2, &id));
    assert_eq!(run("ls earlier; rm -r earlier"), format!("{id}\nfiles\n"));

    let for_the_user = script(3, &id);
    let mut commands = for_the_user.split("holdfast member ");
    run(commands.next().unwrap());
    for line in commands {
        let line = line.replace("earlier", setup.path("earlier").to_str().unwrap());
        let arguments: Vec<&str> = line.split_whitespace().collect();
        let (output, result) = setup.run("user", &arguments).await;
        assert!(result.is_ok(), "{line}: {output}{result:?}");
    }
    assert!(hosted_contents(&setup, "laptop", &host).await == expected);
}

#[tokio::test]
#[ignore = "needs MinIO, rclone and the AWS CLI"]
async fn the_bucket_keeps_only_the_mirror_for_good_and_survives_an_interrupted_upload() {
    let mut guide = Guide::follow(&[(2, 1)]).await;
    let id = guide.old().spaces().unwrap()[0].id();
    for number in 0..3 {
        let space = guide.old().space(id).unwrap();
        let key = space.records(NOTES).unwrap().remove(0).key;
        space.edit(&key, note(&format!("edit {number}"))).unwrap();
        drop(space);
        guide.sync_and_copy().await;
    }
    let files = testkit::files_below(&guide.setup.path("old/minca-mirror"));
    let count = "list-objects-v2 --query 'length(Contents)'";
    assert_eq!(guide.query(count), files.len().to_string());
    let days = "Rules[0].[NoncurrentVersionExpiration.NoncurrentDays,Expiration.Days]";
    let expiry = guide.query(&format!(
        "get-bucket-lifecycle-configuration --query '{days}'"
    ));
    assert_eq!(expiry, "90\tNone");

    let expected = contents(&guide.old());
    guide.run("old", "holdfast member key change").await;
    guide.run("old", "holdfast member sync").await;
    let interrupted = format!("{} --exclude '/{id}/**'", guide.copy_command().trim());
    guide.run("old", &interrupted).await;
    assert!(guide.restore().await == expected);
}

#[tokio::test]
#[ignore = "slow, and needs MinIO, rclone and the AWS CLI"]
async fn ten_thousand_records_and_a_hundred_files_survive_the_loss_of_everything_else() {
    let mut guide = Guide::follow(&[(5000, 50), (3000, 30), (2000, 20)]).await;
    let expected = contents(&guide.old());
    assert_eq!(expected.len(), 10_100);
    assert!(guide.restore().await == expected);
}
