//! Spaces that a host keeps for their own sake, by nothing but `holdfast member host keep-space`.

use holdfast::restore;
use member::folder::MemberFolder;

use crate::admin::Operator;
use crate::carried::{keep_secret, member, sweep, try_member};
use crate::kit::Kit;
use crate::restoring::lose_the_database;

fn node(kit: &Kit) -> String {
    format!("ws://{}/peer#{}", kit.host().listening(), kit.host().did())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_found_where_another_device_had_it_kept_and_after_all_was_lost_too() {
    let flags = ["--hosting-enabled", "true", "--hosting-free", "true"];
    let mut kit = Kit::start_with(&flags).await;
    let url = format!("http://{}", kit.host().listening());
    let temporary = tempfile::tempdir().unwrap();
    let [first, second, third, card] =
        ["first", "second", "third", "card"].map(|name| temporary.path().join(name));
    let card = card.to_str().unwrap();
    member(&first, &["init"]).await;
    member(&first, &["found", "Notes"]).await;
    member(&first, &["write", "app.note", "\"kept\""]).await;
    // The host takes the first key, and learns of this one by the history.
    member(&first, &["key", "change"]).await;
    member(&first, &["card", card]).await;
    for _ in 0..2 {
        let kept = member(&first, &["host", "keep-space", &url]).await;
        assert!(kept.contains("state    active"), "{kept}");
    }
    member(&first, &["sync"]).await;

    member(&second, &["join", card]).await;
    member(&second, &["sync", "--node", &node(&kit)]).await;
    assert!(member(&second, &["list"]).await.contains("kept"));

    kit.stop().await;
    lose_the_database(&kit);
    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!((restored.listed, restored.lost), (1, 1));
    assert_eq!((restored.lost_subscriptions, restored.unreadable), (1, 0));
    kit.restart().await;
    let swept = sweep(&kit).await;
    assert!(swept.ran);
    assert_eq!((swept.deleted_subscriptions, swept.released_spaces), (0, 0));
    kit.until_restored(1).await;
    member(&third, &["join", card]).await;
    member(&third, &["sync", "--node", &node(&kit)]).await;
    assert!(member(&third, &["list"]).await.contains("kept"));
    for folder in [&first, &second, &third] {
        keep_secret(&mut kit, folder);
    }
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_says_until_when_a_space_is_paid_and_what_it_may_take() {
    let mut kit = Kit::start_with(&["--hosting-enabled", "true"]).await;
    let url = format!("http://{}", kit.host().listening());
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().join("first");
    member(&folder, &["init"]).await;
    member(&folder, &["found", "Notes"]).await;
    let space = MemberFolder::open(&folder).unwrap().spaces().unwrap();
    let space = space[0].space.id().to_string();
    let keep = ["host", "keep-space", &url];
    let refused = try_member(&folder, &keep).await.unwrap_err().to_string();
    assert!(
        refused.contains(&format!("Pay for the subscription space:{space}")),
        "{refused}"
    );

    let operator = Operator::of(&kit);
    operator
        .asks(&["paid-until", &space, "2096-10-01"])
        .await
        .unwrap();
    let shown = operator.asks(&["subscription", &space]).await.unwrap();
    assert!(shown.contains("pass has not been submitted."), "{shown}");
    member(&folder, &keep).await;
    member(&folder, &["sync"]).await;
    operator.asks(&["quota", &space, "20GB"]).await.unwrap();
    let shown = operator.asks(&["subscription", &space]).await.unwrap();
    for expected in [
        &format!("space:{space}  active, paid until 2096-10-01  quota 18.63 GiB"),
        &format!("{space}  "),
        "  hosted",
    ] {
        assert!(shown.contains(expected), "{shown}");
    }
    let why = operator.asks(&["space", &space]).await.unwrap();
    let pays = format!("Paid for by its own subscription space:{space}.");
    assert!(why.contains("  hosted") && why.contains(&pays), "{why}");

    // An earlier day than before ends it.
    operator
        .asks(&["paid-until", &space, "2020-01-01"])
        .await
        .unwrap();
    assert_eq!(sweep(&kit).await.deleted_subscriptions, 1);
    let why = operator.asks(&["space", &space]).await.unwrap();
    assert!(
        why.contains("not hosted") && why.contains("No subscription references it."),
        "{why}"
    );
    try_member(&folder, &["sync"]).await.unwrap_err();
    keep_secret(&mut kit, &folder);
    kit.finish().await;
}
