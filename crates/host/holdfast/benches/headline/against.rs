//! `./bench --against`: compares the host's costs with those of an earlier build.

use std::path::Path;
use std::process::{Command, Stdio};

use testkit::comparison::{Runs, Verdict};

use crate::costs::{Cost, PARTS, Part};
use crate::host;

const BUILD_SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../tests/upgrade/build-previous-release"
);

/// Runs the parts with these `names`, or all, and prints a table. `earlier` is a commit or the path
/// of a binary. Returns whether every cost has held.
pub(crate) async fn compare(earlier: &str, names: &[String], runs: usize) -> bool {
    let find = |name: &String| {
        let part = PARTS.iter().find(|(known, _)| known == name);
        part.unwrap_or_else(|| panic!("no part {name}: see --help"))
    };
    let parts: Vec<&Part> = match names {
        [] => PARTS.iter().collect(),
        _ => names.iter().map(find).collect(),
    };
    let binaries = [earlier_binary(earlier), host::binary()];

    let mut rows = Vec::new();
    for (name, part) in parts {
        let mut sides: [Vec<Cost>; 2] = Default::default();
        for run in 0..runs {
            // Neither build always goes first.
            for side in [run % 2, 1 - run % 2] {
                eprintln!("{name}, run {} of {runs}: {}", run + 1, binaries[side]);
                sides[side].extend(part(&binaries[side]).await);
            }
        }
        for cost in &sides[0][..sides[0].len() / runs] {
            let runs = sides.each_ref().map(|costs| {
                let same = costs.iter().filter(|other| other.name == cost.name);
                Runs::new(same.map(|other| other.value).collect())
            });
            rows.push((cost.name.clone(), runs));
        }
    }

    println!("{:52} {:>24} {:>24}  Ratio", "Cost", "Earlier", "This tree");
    let mut has_held = true;
    for (name, [earlier, current]) in rows {
        let failure = Verdict::of(earlier, current).failure();
        has_held &= failure.is_none();
        let remark = failure.map_or_else(String::new, |failure| format!("  {failure}"));
        let ratio = current.median / earlier.median;
        let [earlier, current] = [earlier, current].map(|runs| {
            format!(
                "{:.1} ({:.1}-{:.1})",
                runs.median, runs.lowest, runs.highest
            )
        });
        println!("{name:52} {earlier:>24} {current:>24}  {ratio:5.2}{remark}");
    }
    has_held
}

fn earlier_binary(earlier: &str) -> String {
    // Cargo starts a benchmark in its crate's folder.
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let path = root.join(earlier);
    if path.is_file() {
        return path.canonicalize().unwrap().display().to_string();
    }
    assert!(
        !cfg!(debug_assertions) || std::env::var_os("HOLDFAST").is_some(),
        "a commit gets a release build, so name a release build of this tree in HOLDFAST"
    );
    let mut build = Command::new(BUILD_SCRIPT);
    let built = build
        .arg(earlier)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(built.status.success(), "could not build {earlier}");
    String::from_utf8(built.stdout).unwrap().trim().to_owned()
}
