//! Name suffixes (hub §1.5), and differences between projections.

use hub_core::*;

use crate::support::*;

#[test]
fn a_suffix_yields_to_chosen_names() {
    let mut peer = Peer::new(0xab_0000_00cd);
    peer.write(mkdir(ROOT, "n"));
    let loser = peer.write(touch(ROOT, "n"));
    let long = "n~2-0000000000000000000000ab000000cd";
    for name in [
        "n~2-000000cd",
        long,
        &format!("{long}.1"),
        &format!("{long}.2"),
    ] {
        assert_eq!(peer.tree().path(loser).unwrap(), name);
        let chosen = peer.write(touch(ROOT, name));
        assert_eq!(peer.tree().projection().get(name).unwrap().node, chosen);
    }
}

#[test]
fn losers_with_one_short_id_get_distinct_paths() {
    let mut peers = [1, 2, (1 << 32) + 2].map(Peer::new);
    for peer in &mut peers {
        let file = peer.write(touch(ROOT, "n"));
        peer.write(edit(file, &peer.id.to_string()));
    }
    sync_all(&mut peers);
    assert_eq!(
        peers[0].paths(),
        ["n", "n~1-00000000000000000000000100000002", "n~1-00000002"]
    );
}

#[test]
fn a_suffix_keeps_the_extension_of_a_file() {
    for (name, suffixed) in [
        ("v1.2 notes.txt", "v1.2 notes~2-00000001.txt"),
        ("all.tar.gz", "all~2-00000001.tar.gz"),
        (".profile", ".profile~2-00000001"),
    ] {
        let mut peer = Peer::new(1);
        peer.write(mkdir(ROOT, name));
        let loser = peer.write(touch(ROOT, name));
        assert_eq!(peer.tree().path(loser).unwrap(), suffixed);
    }
}

#[test]
fn names_collide_only_if_their_bytes_are_equal() {
    let mut peer = Peer::new(1);
    let names = ["N", "e\u{301}", "n", "\u{e9}"];
    for name in names {
        peer.write(touch(ROOT, name));
    }
    assert_eq!(peer.paths(), names);
    assert_eq!(peer.conflicts(), []);
}

#[test]
fn a_diff_follows_nodes() {
    let ([mut peer, ..], [a, b, x]) = start();
    let y = peer.write(touch(a, "y"));
    let old = peer.tree().projection();

    let changes = [
        mv(a, ROOT, "c"),
        mv(x, ROOT, "x"),
        edit(x, "1"),
        rm(b),
        touch(ROOT, "b"),
    ];
    let [_, moved, edited, _, added] = changes.map(|change| peer.write(change));
    let new = peer.tree().projection();

    let entry = |path| *new.get(path).unwrap();
    assert_eq!((entry("b").node, entry("c/y").node), (added, y));
    assert_eq!(
        old.diff(&new),
        [
            Change {
                kind: ChangeKind::Removed,
                path: "b",
                entry: *old.get("b").unwrap()
            },
            Change {
                kind: ChangeKind::Added,
                path: "b",
                entry: entry("b")
            },
            Change {
                kind: ChangeKind::Moved { from: "a" },
                path: "c",
                entry: entry("c")
            },
            Change {
                kind: ChangeKind::Moved { from: "a/x" },
                path: "x",
                entry: entry("x")
            },
            Change {
                kind: ChangeKind::Modified,
                path: "x",
                entry: entry("x")
            },
        ]
    );
    assert_eq!(
        ids(peer.history.ops().iter().filter(|op| op.node() == x)),
        [x, moved, edited].into()
    );
}
