//! The code of "Test your app".

use anyhow::Result;
use minca_client::{Client, DEFAULT_LINK_LIFETIME, Visibility};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Task {
    done: bool,
}

#[tokio::test]
async fn a_guests_task_reaches_the_founder() -> Result<()> {
    let alice = Client::in_memory()?;
    let bob = Client::in_memory()?;
    let hers = alice.found("To do", Visibility::Private)?;
    let link = hers
        .members()
        .invite_link(Some("editor"), DEFAULT_LINK_LIFETIME)
        .await?;
    let his = bob.join(&link.text).await?;

    his.collection::<Task>("app.todo")
        .create(&Task { done: true })?;
    his.until_synced().await?;
    hers.until_synced().await?;

    let page = hers.collection::<Task>("app.todo").query().fetch()?;
    assert!(page.items[0].value.done);
    Ok(())
}

#[tokio::test]
async fn a_second_device_finds_the_accounts_spaces() -> Result<()> {
    let laptop = Client::in_memory()?;
    laptop.found("To do", Visibility::Private)?;
    laptop.sync().await?;

    let phone = Client::in_memory_for(laptop.account().clone())?;
    phone.sync().await?;
    assert_eq!(phone.spaces()?[0].name(), "To do");
    Ok(())
}
