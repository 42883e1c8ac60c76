//! Tests of sync with many differing collections.

use super::*;
use crate::replica::access;

#[test]
fn system_collections_are_reconciled_first() {
    let mut pair = two_devices(Visibility::Public);
    let member = Account::from_seed([6; 16]).did().to_string();
    pair[0].create("app.note", text("first"), at(1)).unwrap();
    pair[0]
        .write(access::assign(&member, "editor"), at(2))
        .unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.deliver(&mut pair, 0);
    let reconcile_messages = |link: &TestLink| {
        let payloads = link.inbox[1].iter();
        payloads
            .map(|payload| String::from_utf8(payload.clone()).unwrap())
            .filter(|payload| payload.contains(r#""type":"reconcile""#))
            .collect::<Vec<String>>()
    };
    let sent = reconcile_messages(&link);
    assert_eq!(sent.len(), 1);
    assert!(sent[0].contains("sys.assign"), "{sent:?}");
    link.run(&mut pair);
    assert_level(&pair);
}

#[test]
fn collections_reconcile_concurrently_and_share_one_final_hello() {
    for writer in 0..2 {
        let mut pair = two_devices(Visibility::Public);
        for number in 0..50 {
            let collection = format!("app.note{number}");
            pair[writer]
                .create(&collection, text("one"), at(number))
                .unwrap();
        }
        let mut link = TestLink::connect(&mut pair);
        link.run(&mut pair);
        assert_level(&pair);
        assert_eq!(link.count("reconcile"), 50);
        assert!(link.count("hello") <= 4, "{}", link.count("hello"));
    }
}
