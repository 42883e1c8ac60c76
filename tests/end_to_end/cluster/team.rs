//! A private space whose devices write, share files, remove members and change keys.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use minca_client::advanced::hosts::Trial;
use minca_client::advanced::replica::cutoff;
use minca_client::files::SealedFile;
use minca_client::{Account, Space, SystemRandomness, access};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use testkit::cluster::{Cluster, Node, NodeId};
use tokio::sync::watch;

use super::device::Device;
use super::{TIMEOUT, until};
use crate::support::{
    body, content, new_account_with_space, now, texts, write_file_record, write_unchecked_note,
};

/// Two chunks.
const FILE_BYTES: usize = 270_000;

/// Spreads a cycle's writes over a round of faults.
const THINK_TIME: Duration = Duration::from_millis(400);

/// Creates an account with one private space and subscribes through `front`.
pub async fn subscribe(front: &Node) -> (Account, Space) {
    let (account, space) = new_account_with_space(Visibility::Private);
    let url = front.url();
    let trial = Trial::start(&url, &account, std::slice::from_ref(&space), TIMEOUT);
    Box::pin(trial).await.unwrap();
    (account, space)
}

/// Acknowledged versions, with the time of the acknowledgement.
#[derive(Default)]
struct History(Vec<(ContentId, SystemTime)>);

impl History {
    fn ids(&self) -> BTreeSet<ContentId> {
        self.0.iter().map(|(id, _)| *id).collect()
    }

    async fn commit(&mut self, device: &mut Device, versions: &[Version]) {
        device.sync(versions, &BTreeSet::new()).await;
        self.0.extend(
            versions
                .iter()
                .map(|version| (version.id(), SystemTime::now())),
        );
        tokio::time::sleep(THINK_TIME).await;
    }

    /// Has `device` catch up and then write a note.
    async fn write_note(&mut self, device: &mut Device) -> ContentId {
        device.sync(&[], &self.ids()).await;
        let text = body(&format!("note {}", self.0.len()));
        let version = device.replica.create("app.note", text, now()).unwrap();
        let id = version.id();
        self.commit(device, &[version]).await;
        id
    }
}

pub struct Team {
    account: Account,
    urls: Vec<NodeUrl>,
    /// The founder's two devices, which start on different front-ends.
    laptop: Device,
    phone: Device,
    removed: Vec<Device>,
    files: Vec<SealedFile>,
    history: History,
}

impl Team {
    pub async fn create(cluster: &Cluster, fronts: [NodeId; 2]) -> Box<Team> {
        let (account, space) = subscribe(&cluster[fronts[1]]).await;
        let urls = fronts.map(|front| cluster[front].url()).to_vec();
        Box::new(Team {
            laptop: Device::new(&account, &space, &urls, 0),
            phone: Device::new(&account, &space, &urls, 1),
            account,
            urls,
            removed: Vec::new(),
            files: Vec::new(),
            history: History::default(),
        })
    }

    /// Starts a cycle whenever a round of faults has begun, until the sender is dropped.
    pub async fn run(mut self: Box<Self>, mut rounds: watch::Receiver<()>) -> Box<Team> {
        while rounds.changed().await.is_ok() && rounds.has_changed().is_ok() {
            Box::pin(self.cycle()).await;
        }
        self
    }

    /// A guest joins, all devices write, the guest is removed, and the key changes.
    pub async fn cycle(&mut self) {
        let Team {
            laptop,
            phone,
            history,
            ..
        } = self;
        let account = Account::new(&mut SystemRandomness).unwrap();
        let did = account.did().to_string();
        let assignment = laptop.replica.write(access::assign(&did, "editor"), now());
        history.commit(laptop, &[assignment.unwrap()]).await;
        let mut guest = Device::new(&account, laptop.replica.space(), &self.urls, 1);
        history.write_note(&mut guest).await;
        history.write_note(phone).await;

        let (version, file) = write_file_record(
            &mut laptop.replica,
            "app.file",
            "file",
            &mut &content(FILE_BYTES)[..],
            now(),
        );
        history.commit(laptop, &[version]).await;
        laptop.offer(&file).await;
        self.files.push(file);

        laptop.sync(&[], &history.ids()).await;
        guest.sync(&[], &history.ids()).await;
        let cutoff = cutoff::for_account(&laptop.replica, &account.did());
        let removal = laptop.replica.write(access::remove(&did, cutoff), now());
        history.commit(laptop, &[removal.unwrap()]).await;
        // The key is still the old one, so only the host keeps this note from the guest.
        phone.sync(&[], &history.ids()).await;
        let note = write_unchecked_note(&mut phone.replica, "secret");
        let secret = note.id();
        history.commit(phone, &[note]).await;
        guest.assert_disconnected().await;
        assert!(
            !guest.versions().contains(&secret),
            "a removed member was served"
        );

        let key_change = laptop.replica.key_writer().change_key(now()).unwrap();
        history.commit(laptop, &key_change).await;
        guest.assert_rejected().await;
        self.removed.push(guest);
        phone.adopt_keys(laptop.replica.space());
        history.write_note(phone).await;
    }

    pub fn acknowledged(&self) -> &[(ContentId, SystemTime)] {
        &self.history.0
    }

    /// Each cycle adds one removal, one key change and one file.
    pub fn cycles(&self) -> usize {
        self.removed.len()
    }

    /// The number of times that the host closed a socket of the founder's devices.
    pub fn disconnects(&self) -> usize {
        self.laptop.disconnects().len() + self.phone.disconnects().len()
    }

    /// Asserts that both devices end up with the same versions, and completes pending uploads.
    pub async fn assert_converges(&mut self) {
        assert!(self.cycles() > 0);
        let all = self.history.ids();
        for device in [&mut self.laptop, &mut self.phone] {
            device.sync(&[], &all).await;
            assert_eq!(device.versions(), all);
            // Unlike a real device, an idle test device does not read its socket. If it left a file
            // request unanswered, the host asks that connection for no file for five minutes.
            device.disconnect();
        }
        for file in &self.files {
            until("the host stores a file", async || {
                self.laptop.offer(file).await
            })
            .await;
        }
    }

    pub async fn assert_removals_hold(&mut self) {
        for guest in &mut self.removed {
            guest.assert_rejected().await;
        }
    }

    /// Asserts that removed members are rejected, and that a new device gets every version and
    /// file. The other devices are idle, so the data can only come from the host.
    pub async fn assert_served(&mut self) {
        self.assert_removals_hold().await;
        let mut reader = Device::new(&self.account, self.laptop.replica.space(), &self.urls, 0);
        reader.sync(&[], &BTreeSet::new()).await;
        assert_eq!(reader.versions(), self.history.ids());
        assert_eq!(texts(&reader.replica), texts(&self.laptop.replica));
        let expected = Some(content(FILE_BYTES));
        for file in &self.files {
            until("the host serves a file", async || {
                reader.download(file).await == expected
            })
            .await;
        }
    }
}
