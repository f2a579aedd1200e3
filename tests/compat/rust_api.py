"""Runs cargo-semver-checks on the libraries that differ between two source trees.

Usage: cargo build --message-format json | rust_api.py RELEASE CURRENT [CRATE...]

By itself, cargo-semver-checks compiles all dependencies twice for each crate. This script instead documents both
versions of a crate against the dependencies of the given build. Results for the release are cached beside its tree.
"""

import hashlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import reexports

RUSTDOC = "rustdoc -Zunstable-options --output-format=json --document-private-items --document-hidden-items".split()
# Without a release type, a new version number would permit breaking changes.
CHECK = ["cargo-semver-checks", "semver-checks", "--release-type", "minor"]


def metadata(tree, *flags):
    return json.loads(subprocess.check_output(["cargo", "metadata", "--format-version=1", *flags], cwd=tree))


def library(package):
    return next((target for target in package["targets"] if "lib" in target["kind"]), None)


def libraries(tree):
    return {package["name"]: package for package in metadata(tree, "--no-deps")["packages"] if library(package)}


def directory(package):
    return Path(package["manifest_path"]).parent


def differ(old, new, *paths):
    pairs = [(old / path, new / path) for path in paths if (old / path).exists() or (new / path).exists()]
    return any(subprocess.run(["diff", "-rq", *pair], capture_output=True).returncode for pair in pairs)


def build_script(package):
    """Returns the text of build.rs without `../`, which only reflects where the crate is."""
    file = directory(package) / "build.rs"
    return file.exists() and file.read_text().replace("../", "")


class Build:
    """The compiled libraries and build script outputs of the current tree."""

    def __init__(self, tree, messages):
        host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
        graph = metadata(tree, "--all-features", "--filter-platform", host)["resolve"]["nodes"]
        self.dependencies = {node["id"]: node["deps"] for node in graph}
        own = (node for node in graph if node["id"].startswith("path+"))
        self.used_in_workspace = {dependency["name"]: dependency for node in own for dependency in node["deps"]}
        self.files, self.out_dirs = {}, {}
        for message in messages:
            if message["reason"] == "build-script-executed":
                self.out_dirs[message["package_id"]] = message["out_dir"]
            elif message["reason"] == "compiler-artifact":
                files = [file for file in message["filenames"] if file.endswith((".rmeta", ".so"))]
                self.files.setdefault(message["package_id"], []).extend(map(Path, files))

    def externs(self, package, package_id):
        # Cargo gives each compiled library a directory of its own.
        yield from {f"-Ldependency={file.parent}" for files in self.files.values() for file in files}
        linked = self.files[package_id][0].read_bytes()
        # The release may need a library that only another crate still uses.
        names = {(wanted["rename"] or wanted["name"]).replace("-", "_") for wanted in package["dependencies"]}
        dependencies = {name: self.used_in_workspace[name] for name in names & self.used_in_workspace.keys()}
        dependencies.update((dependency["name"], dependency) for dependency in self.dependencies[package_id])
        for dependency in dependencies.values():
            if files := self.files.get(dependency["pkg"]):
                # Build scripts can have a second copy. A library's metadata has the file suffix of the one it uses.
                file = max(files, key=lambda file: file.stem.rpartition("-")[2].encode() in linked)
                yield f"--extern={dependency['name']}={file}"

    def document(self, package, package_id, out):
        """Returns the rustdoc JSON of `package` with the dependencies of `package_id`, or None if rustdoc fails."""
        target = library(package)
        file = out / f"{target['name']}.json"
        if file.exists():
            return file
        if not self.files.get(package_id):
            return None
        env = {f"CARGO_PKG_{key.upper()}": package[key] or "" for key in ("name", "version", "rust_version")}
        env.update(CARGO_MANIFEST_DIR=str(directory(package)), OUT_DIR=self.out_dirs.get(package_id, ""))
        command = [*RUSTDOC, target["src_path"], "--crate-type=lib", "--cap-lints=allow", "-o", out / "partial"]
        command += ["--crate-name", target["name"], "--edition", target["edition"], *self.externs(package, package_id)]
        command += [f'--cfg=feature="{feature}"' for feature in package["features"]]
        if subprocess.run(command, env={**os.environ, **env, "RUSTC_BOOTSTRAP": "1"}).returncode:
            return None
        return (out / "partial" / file.name).rename(file)


def document_alone(package, out):
    """Like `Build.document`, but compiles the package's own dependencies, whose features the build may lack."""
    print(f"compiling the release's dependencies of {package['name']}", flush=True)
    name = f"{library(package)['name']}.json"
    with tempfile.TemporaryDirectory(dir=out.parent) as target:
        command = ["cargo", "rustdoc", "--lib", "--all-features", "--target-dir", target, "--", *RUSTDOC[1:]]
        if subprocess.run(command, cwd=directory(package), env={**os.environ, "RUSTC_BOOTSTRAP": "1"}).returncode:
            return None
        out.mkdir(exist_ok=True)
        return Path(target, "doc", name).rename(out / name)


def inline_moved_items(build, file, new_crates, out):
    """Adds to `file` the items that it re-exports from `new_crates`, the libraries that the release does not have."""

    def document(name):
        package = new_crates.get(name)
        other = package and build.document(package, package["id"], out)
        return other and json.loads(other.read_text())

    crate = json.loads(file.read_text())
    reexports.inline(crate, document)
    file.write_text(json.dumps(crate))


def main(release, current, selected):
    build = Build(current, map(json.loads, sys.stdin))
    old_libraries, new_libraries = libraries(release), libraries(current)
    if unknown := set(selected) - set(old_libraries):
        return f"the release has no library named {', '.join(unknown)}"
    cache = release.parent / f"rustdoc-{hashlib.sha256(subprocess.check_output(['rustdoc', '-V'])).hexdigest()[:8]}"
    new_crates = {library(new)["name"]: new for name, new in new_libraries.items() if name not in old_libraries}
    # A new file is compiled only if a build script or one of these files changes to name it.
    protos = [file.relative_to(release) for file in (release / "proto").rglob("*") if file.is_file()]
    failed, checked = [], 0
    for name in selected or old_libraries:
        old, new = old_libraries[name], new_libraries.get(name)
        if not new:
            failed.append(f"{name} (removed)")
            continue
        directories = directory(old), directory(new)
        regenerated = build_script(old) != build_script(new)
        regenerated |= new["id"] in build.out_dirs and differ(release, current, *protos)
        if not regenerated and not differ(*directories, "src", "Cargo.toml"):
            continue
        print(f"comparing {name}", flush=True)
        with tempfile.TemporaryDirectory() as out:
            reusable = not regenerated and old["features"].keys() <= new["features"].keys()
            before = reusable and (build.document(old, new["id"], cache) or document_alone(old, cache))
            if after := before and build.document(new, new["id"], Path(out)):
                inline_moved_items(build, after, new_crates, Path(out))
                inputs = ["--baseline-rustdoc", before, "--current-rustdoc", after]
            else:
                print(f"cannot reuse the build for {name}; compiling its dependencies", flush=True)
                # An unpublished crate is skipped silently, unless it is named.
                inputs = ["--baseline-root", directories[0], "--manifest-path", new["manifest_path"], "--package", name]
            checked += 1
            if subprocess.run([*CHECK, *inputs]).returncode:
                failed.append(name)
    print(f"compared {checked} changed libraries")
    return f"incompatible or not comparable: {', '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:]))
