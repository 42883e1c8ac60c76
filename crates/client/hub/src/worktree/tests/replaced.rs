//! A write to a file that a checkout has replaced or removed is not lost.

use super::*;

fn kept_files(tree: &Fixture) -> usize {
    let files = crate::fs::files_below(&tree.path(".hub/replaced"));
    files.iter().filter(|file| !file.ends_with("list")).count()
}

#[test]
fn a_program_that_opens_a_file_during_a_checkout_loses_no_write() {
    for is_crash in [false, true] {
        for point in 0.. {
            let mut tree = Fixture::new("a=1 d/gone=2 log=3");
            let [a, directory, log] = ["a", "d", "log"].map(|path| tree.node(path));
            let version = tree.remote(|draft, blobs| {
                draft.set_content(a, blobs.add("new")).unwrap();
                draft.set_content(log, blobs.add("new")).unwrap();
                draft.delete(directory).unwrap();
            });

            // The files are opened at one point, and the crash follows a little later.
            let paths = ["log", "d/gone"].map(|path| tree.path(path));
            let mut files = Vec::new();
            let mut points = 0..;
            let mut between_steps = || {
                let current = points.next();
                if current == Some(point) {
                    files.extend(
                        paths
                            .iter()
                            .flat_map(|path| File::options().append(true).open(path)),
                    );
                }
                if is_crash && current == Some(point + 2) {
                    return Err(Error::CheckoutInterrupted);
                }
                Ok(())
            };
            tree.update(&version, LocalChanges::Keep, &mut between_steps)
                .ok();
            tree.receive(&version);
            if files.is_empty() {
                assert!(point > 4);
                break;
            }

            let count = files.len();
            for mut file in files {
                file.write_all(b"+late").unwrap();
            }
            tree.worktree.recover_late_writes(&tree.index()).unwrap();
            tree.record();
            let contents = tree.recorded().into_values().flatten();
            let late = contents.filter(|content| content.ends_with("+late"));
            assert_eq!(late.count(), count, "{is_crash} {point}");
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unchanged_file_is_kept_only_if_there_is_room() {
    let mut tree = Fixture::new("large=1 small=2");
    let large = File::options()
        .write(true)
        .open(tree.path("large"))
        .unwrap();
    large.set_len(65 << 20).unwrap();
    drop(large);
    tree.record();

    tree.switch("large=new small=new").unwrap();
    assert_eq!(kept_files(&tree), 1);
    assert_eq!(tree.disk(), files("large=new small=new"));
}
