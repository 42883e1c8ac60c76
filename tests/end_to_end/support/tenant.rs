//! An account with one space on a host that runs in other processes.

use std::process::Command;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space};
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use testkit::eventually;

use super::binary::add_space;
use super::devices::{body, new_account_with_space, new_device, now, texts};
use super::settings::WAIT;

pub struct Tenant {
    account: Account,
    pub space: Space,
}

impl Tenant {
    /// Hosts a new space with a `carry add` command.
    pub fn add(carry_add: Command) -> Tenant {
        let (account, space) = new_account_with_space(Visibility::Private);
        add_space(carry_add, &space);
        Tenant { account, space }
    }

    pub fn device(&self) -> Replica {
        new_device(&self.account, &self.space)
    }

    pub async fn write(&self, url: &NodeUrl, text: &str) -> Replica {
        let mut device = self.device();
        device.create("app.note", body(text), now()).unwrap();
        // A handover may close the socket.
        eventually!(try_sync(url, &mut device).await);
        device
    }

    /// The texts that a new device receives, comma-separated.
    pub async fn read(&self, url: &NodeUrl) -> String {
        let mut device = self.device();
        eventually!(try_sync(url, &mut device).await);
        texts(&device).join(",")
    }
}

/// Connects, syncs and disconnects. Returns whether the device became level with the host.
pub async fn try_sync(url: &NodeUrl, device: &mut Replica) -> bool {
    let Ok(mut connection) = Connection::open(url, device, Options::default()).await else {
        return false;
    };
    let result = connection.sync_until_level(device, WAIT).await;
    connection.close(device).await;
    result.is_ok()
}
