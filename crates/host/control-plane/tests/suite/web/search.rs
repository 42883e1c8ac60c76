//! Finding an account from what its user sends.

use super::console::Session;
use super::forms::private;
use super::{AdminPort, HOST, Reply, did};
use crate::NOW;

async fn search(session: &Session<'_>, text: &str) -> Reply {
    let url = reqwest::Url::parse_with_params("http://unused.example", [("q", text)]).unwrap();
    let query = url.query().unwrap();
    session
        .get(&format!("/console/subscriptions?{query}"))
        .await
}

#[tokio::test]
async fn an_account_is_found_by_a_note_a_prefixed_id_or_a_pasted_message() {
    let port = AdminPort::start(private(), || NOW).await;
    port.subscribe(1, NOW).await;
    let id = port.subscribe(2, NOW).await;

    port.add_reminder_address(id, "o'neil+tag@a.example").await;
    let account = did(253).to_string();
    let session = port.log_in().await;
    let fields = [
        ("action", "admit"),
        ("account", &account),
        ("note", "Zoë from Accounting"),
    ];
    session.submit("/console/accounts", &fields).await;

    let failure = format!("Sync of Notes with wss://a.example/#{} failed.", did(HOST));
    let code = control_plane::wording::approval_code(&account);
    for text in [
        "ZOË from acc".to_owned(),
        "accounting zoe".to_owned(),
        "From: Pat <o'neil+tag@a.example>".to_owned(),
        format!("subscription:{id}"),
        format!("“{account}”."),
        format!("{failure} A host's support finds this account as {account}"),
        format!("My code was {code}, I think"),
        "Please write to o'neil+tag@a.example.".to_owned(),
    ] {
        let found = search(&session, &text).await;
        let links = found.after("href=\"/console/subscriptions/");
        assert_eq!(links, [id.to_string()], "{text}");
        assert!(!found.text.contains("own DID"), "{text}");
    }

    for text in [failure, did(HOST).to_string()] {
        let found = search(&session, &text).await;
        found.assert_page(200, &["own DID"]);
        assert!(!found.text.contains("First credit"));
    }
    assert_eq!(port.credit(did(HOST), "5", "one").await.status, 422);
}
