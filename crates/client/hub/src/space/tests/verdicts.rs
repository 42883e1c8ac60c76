//! Which access changes make a store judge its batches again.

use super::*;

#[test]
fn only_a_reduction_judges_the_standing_batches_again() {
    let [mut founder, mut editor] = Peer::group();
    editor.record(&[("first", b"1")]);
    editor.record(&[("second", b"2")]);
    editor.save();

    let newcomer = account(3).did().to_string();
    let assignment = founder.write(access::assign(&newcomer, "editor"));
    editor.receive(&assignment);
    editor.reopen();
    assert_eq!(editor.store.unsaved_work, 0);
    assert_eq!(editor.names(), ["first", "second"]);

    let removal = founder.write(access::remove(&editor.account(), Object::new()));
    editor.receive(&removal);
    editor.reopen();
    assert!(editor.names().is_empty());
}
