"""Packages the crates that can be published, without compiling them."""

import json
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def package(folder):
    """Writes each library's archive to `folder` and unpacks it there. Returns the unpacked folders by name."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    workspace = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    versions = {crate["name"]: crate["version"] for crate in workspace if crate["publish"] != []}

    # Without --offline, Cargo would ask the registry about every dependency on each run.
    subprocess.run(["cargo", "fetch", "--locked"], cwd=ROOT, check=True)
    # Cargo warns about each test that a package leaves out, so its output is shown only after a failure.
    command = ["cargo", "package", "--locked", "--offline", "--no-verify", "--allow-dirty", "--target-dir", folder]
    command += [f"--package={name}" for name in versions]
    result = subprocess.run(command, cwd=ROOT, stderr=subprocess.PIPE, text=True)
    if result.returncode != 0:
        sys.exit(result.stderr)

    for name, version in versions.items():
        with tarfile.open(folder / f"package/{name}-{version}.crate") as archive:
            archive.extractall(folder / "crates")
    return {name: folder / f"crates/{name}-{version}" for name, version in versions.items()}
