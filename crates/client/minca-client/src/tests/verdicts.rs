//! Which access changes make a device judge all records again.

use crate::{Client, ReduceOptions, Visibility};

#[tokio::test]
async fn only_a_reduction_invalidates_the_verdicts() {
    let client = Client::in_memory().unwrap();
    // A public space has no key, whose change would invalidate them too.
    let space = client.found("Notes", Visibility::Public).unwrap();
    let inputs = || {
        let inputs = space.inspect(|replica| replica.gatekeeper().withdrawal_inputs());
        inputs.unwrap()
    };
    let before = inputs();

    let invite = space.members().invite(Some("editor")).unwrap();
    client.sync().await.unwrap();
    let guest = Client::in_memory().unwrap();
    guest.join(&invite.text).await.unwrap();
    client.sync().await.unwrap();
    assert_eq!(space.members().list().unwrap().len(), 2);
    assert_eq!(inputs(), before);

    let account = guest.account().did();
    let members = space.members();
    let removed = members.remove(&account, ReduceOptions::default()).await;
    removed.unwrap();
    assert_ne!(inputs(), before);
}
