//! The code of "Members and roles".

use anyhow::Result;
use minca_client::{
    Action, Client, ConstitutionDraft, DEFAULT_LINK_LIFETIME, Did, Grant, ReduceOptions, Role,
    SpaceHandle, Visibility,
};

fn members_screen(space: &SpaceHandle, selected: &Did) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for member in space.members().list()? {
        let name = member.name.unwrap_or_else(|| member.account.to_string());
        let mut line = format!("{name} {:?}", member.roles);
        if member.is_founder {
            line += " (founder)";
        } else if member.account == *selected && space.may(Action::Remove(&member.account))? {
            line += " [Remove]";
        }
        lines.push(line);
    }
    for invite in space.members().open_invites()? {
        lines.push(format!("Open invite: {}", invite.role));
    }
    Ok(lines)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_member_joins_changes_roles_and_is_removed() -> Result<()> {
    let alice = Client::in_memory()?;
    let bob = Client::in_memory()?;
    let album = alice.found("Album", Visibility::Private)?;
    album.members().set_profile("Alice")?;
    let members = album.members();
    let link = members
        .invite_link(Some("editor"), DEFAULT_LINK_LIFETIME)
        .await?;

    // On Bob's device:
    let joined = bob.join(&link.text).await?;
    joined.members().set_profile("Bob")?;
    joined.until_synced().await?;

    let account = bob.account().did();
    album.until_synced().await?;
    let own_records = Grant::new("/record").only_if("byCreator", true);
    members.define_role(&Role::new("author", [own_records]))?;
    members.assign(&account, "author")?;
    members
        .unassign(&account, "editor", ReduceOptions::default())
        .await?;
    members.invite(Some("editor"))?;
    let mut screen = members_screen(&album, &account)?;
    screen.sort();
    assert_eq!(
        screen,
        [
            "Alice [] (founder)",
            r#"Bob ["author"] [Remove]"#,
            "Open invite: editor"
        ]
    );
    assert_eq!(
        members.open_invites()?[0].opened_by,
        [alice.account().did()]
    );

    members.remove(&account, ReduceOptions::default()).await?;
    assert_eq!(members.list()?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn a_second_founder_joins_with_a_view_only_link() -> Result<()> {
    let alice = Client::in_memory()?;
    let bob = Client::in_memory()?;
    let bobs_did = bob.account().did().to_string();
    let constitution = ConstitutionDraft::new("Album", Visibility::Private)
        .founder(alice.account().did())
        .founder(Did::parse(&bobs_did)?)
        .role(Role::new("editor", [Grant::new("/record")]));
    let album = alice.found_with(&constitution)?;
    let link = album
        .members()
        .invite_link(None, DEFAULT_LINK_LIFETIME)
        .await?;

    // On Bob's device:
    let joined = bob.join(&link.text).await?;
    assert!(joined.may(Action::Invite("editor"))?);
    assert!(!joined.may(Action::Remove(&alice.account().did()))?);
    Ok(())
}
