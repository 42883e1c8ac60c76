//! Large, deep and wide histories. `HUB_SCALE` multiplies their sizes, and `--no-capture` shows the
//! timings.

use std::time::Instant;

use hub_core::*;

use crate::support::*;

fn scaled(size: usize) -> usize {
    size * std::env::var("HUB_SCALE").map_or(1, |scale| scale.parse().unwrap())
}

#[allow(clippy::print_stdout, reason = "the timings are read by hand")]
fn load(ops: Vec<Op>) -> (Tree, Projection) {
    let count = ops.len();
    let start = Instant::now();
    let mut history = History::new();
    history.reserve(count);
    for op in ops {
        history.insert(op).unwrap();
    }
    let inserted = start.elapsed();
    let tree = history.tree(&history.frontier()).unwrap();
    let folded = start.elapsed();
    let projection = tree.projection();
    println!(
        "{count} ops: inserted at {inserted:.0?}, folded at {folded:.0?}, projected at {:.0?}",
        start.elapsed()
    );
    (tree, projection)
}

/// Appends a run of ops by a new replica, and returns its last op.
fn run(ops: &mut Vec<Op>, deps: &[OpId], payloads: impl IntoIterator<Item = Payload>) -> OpId {
    let author = ops.len() as u128 + 1;
    let mut deps = frontier(deps);
    for payload in payloads {
        let id = id(deps.max_counter() + 1, author);
        ops.push(Op { id, deps, payload });
        deps = id.into();
    }
    deps[0]
}

/// Appends `files` files in directories of 100, then `rounds` rounds of four concurrent runs.
fn collaborate(ops: &mut Vec<Op>, files: usize, rounds: usize, abandoned: usize) {
    let mut head = run(ops, &[], [mkdir(ROOT, "top")]);
    let top = head;
    let mut directory = head;
    let mut nodes = Vec::new();
    // Branches that are never merged occupy the vector clocks.
    for _ in 0..abandoned {
        run(ops, &[top], [touch(TRASH, "n")]);
    }
    for number in 0..files {
        if number % 100 == 0 {
            head = run(ops, &[head], [mkdir(top, &format!("directory-{number}"))]);
            directory = head;
        }
        let file = run(
            ops,
            &[head],
            [touch(directory, &format!("file-{number}.txt"))],
        );
        head = run(ops, &[file], [edit(file, "")]);
        nodes.push(file);
    }
    let mut heads = vec![head];
    let random = &mut Random(1);
    for _ in 0..rounds {
        let changes = [(); 4].map(|()| {
            [(); 16].map(|()| Payload::SetContent {
                node: random.pick(&nodes),
                blob: BlobId::EMPTY,
                replaces: Vec::new(),
            })
        });
        heads = changes.map(|changes| run(ops, &heads, changes)).to_vec();
    }
}

#[test]
fn many_files() {
    let mut ops = Vec::new();
    let files = scaled(10_000);
    collaborate(&mut ops, files, 0, 0);
    assert_eq!(load(ops).1.len(), 1 + files + files / 100);
}

#[test]
#[ignore = "slow: ./test core"]
fn many_concurrent_runs() {
    let conflicts = [0, 40].map(|abandoned| {
        let mut ops = Vec::new();
        collaborate(&mut ops, scaled(2_000), scaled(250), abandoned);
        load(ops).0.conflicts().len()
    });
    assert_eq!(conflicts[0], conflicts[1]);
}

#[test]
fn an_edit_revives_a_deep_tree() {
    let mut ops = Vec::new();
    let depth = scaled(10_000);
    let mut nodes = vec![run(&mut ops, &[], [mkdir(ROOT, "d")])];
    for at in 1..depth {
        nodes.push(run(&mut ops, &[nodes[at - 1]], [mkdir(nodes[at - 1], "d")]));
    }
    let file = run(
        &mut ops,
        &[nodes[depth - 1]],
        [touch(nodes[depth - 1], "f")],
    );
    run(&mut ops, &[file], nodes.iter().rev().map(|&node| rm(node)));
    run(&mut ops, &[file], [edit(file, "1")]);
    let (tree, projection) = load(ops);
    assert_eq!(
        (tree.conflicts().len(), tree.path(file).unwrap().len()),
        (depth, 2 * depth + 1)
    );
    assert_eq!(
        projection
            .iter()
            .map(|(_, entry)| entry.node)
            .collect::<Vec<_>>(),
        nodes[..2048]
    );

    let mut draft = Draft::new(&tree, replica(u128::MAX), 0);
    for _ in 0..depth {
        draft.create(nodes[depth - 1], "n", Kind::File).unwrap();
    }
    assert_eq!(draft.ops().len(), 2 * depth);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_very_wide_history() {
    let mut ops = Vec::new();
    let width = scaled(5_000);
    let file = run(&mut ops, &[], [touch(ROOT, "f")]);
    let changes = || [mkdir(ROOT, "f"), mv(file, ROOT, "f"), edit(file, "1")];
    let tips: Vec<_> = (0..width)
        .map(|_| run(&mut ops, &[file], changes()))
        .collect();
    let (tree, projection) = load(ops.clone());
    assert_eq!(
        (tree.conflicts().len(), projection.len()),
        (2 * width - 1, 2)
    );

    let merge = run(&mut ops, &tips, changes());
    for tip in tips {
        run(&mut ops, &[merge, tip], [edit(file, "2")]);
    }
    let (tree, _) = load(ops);
    let is_new = |conflict: &&Conflict| matches!(conflict.kind, ConflictKind::Content { loser_blob, .. } if loser_blob == blob("2"));
    assert_eq!(tree.conflicts().iter().filter(is_new).count(), width - 1);
}
