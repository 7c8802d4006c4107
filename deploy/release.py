#!/usr/bin/env python3
"""Builds a release for one architecture: a tarball, a Debian package, and their checksums.

It needs a git checkout and dpkg-dev. DEBFULLNAME and DEBEMAIL name the package's maintainer.
To build for aarch64 on x86-64, it also needs Rust's target aarch64-unknown-linux-gnu, and Debian's packages
gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user.
"""

import argparse
import gzip
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DEBIAN = ROOT / "deploy/debian"
DOCUMENTS = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "LICENSE", "docs", "deploy", "tuning",
             ":!deploy/debian", ":!deploy/release.py", ":!tuning/src", ":!*/Cargo.toml", ":!*/LICENSE"]
COMPLETIONS = {
    "bash": "bash-completion/completions/thalweg",
    "fish": "fish/vendor_completions.d/thalweg.fish",
    "zsh": "zsh/site-functions/_thalweg",
}
#: Debian's name for each architecture.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
#: The architectures by their number in an ELF header.
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
HOST = os.uname().machine
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.I)


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def architecture_of(binary: Path) -> str:
    with binary.open("rb") as file:
        header = file.read(20)
    machine = int.from_bytes(header[18:], "little")
    if not header.startswith(b"\x7fELF") or machine not in ELF_MACHINES:
        sys.exit(f"{binary} is not a program for Linux on {' or '.join(ARCHITECTURES)}")
    return ELF_MACHINES[machine]


def run_binary(binary: Path, *arguments: str | Path) -> str:
    """Runs it under emulation if it is for another architecture."""
    arch = architecture_of(binary)
    emulator = [] if arch == HOST else [f"qemu-{arch}", "-L", f"/usr/{arch}-linux-gnu"]
    return run(*emulator, binary, *arguments)


def select(arch: str, features: str) -> list[str]:
    """Cargo's arguments. For a cross build it also sets the linker."""
    selection = ["--locked", "--package=thalweg-cli", f"--features={features}"]
    if arch == HOST:
        return selection
    os.environ.setdefault(f"CARGO_TARGET_{arch.upper()}_UNKNOWN_LINUX_GNU_LINKER", f"{arch}-linux-gnu-gcc")
    return [*selection, f"--target={arch}-unknown-linux-gnu"]


def write(path: Path, content: str | bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    data = content.encode() if isinstance(content, str) else content
    path.write_bytes(gzip.compress(data, mtime=0) if path.suffix == ".gz" else data)


def copy(source: Path, path: Path) -> None:
    write(path, source.read_bytes())
    path.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)


def commit() -> str:
    is_modified = run("git", "status", "--porcelain", "--untracked-files=no")
    return run("git", "rev-parse", "--short=12", "HEAD").strip() + ("+" if is_modified else "")


def build(selection: list[str]) -> Path:
    # `--version` and the benchmarks' reports show it.
    os.environ["THALWEG_COMMIT"] = commit()
    lines = run("cargo", "build", "--profile=dist", "--message-format=json-render-diagnostics", *selection)
    [binary] = [it["executable"] for it in map(json.loads, lines.splitlines()) if it.get("executable")]
    return Path(binary)


def third_party_licences(selection: list[str]) -> str:
    """The binary contains its dependencies, whose licences require that their notices go with it."""
    tree = run("cargo", "tree", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(run("cargo", "metadata", "--format-version=1", "--locked", "--all-features"))
    crates, users = [], defaultdict(list)
    for crate in metadata["packages"]:
        if crate["source"] and (crate["name"], f"v{crate['version']}") in linked:
            crates.append(f"{crate['name']} {crate['version']}: {crate['license']}\n")
            for file in sorted(Path(crate["manifest_path"]).parent.rglob("*")):
                if NOTICE.match(file.name) and file.is_file():
                    users[file.read_text(errors="replace")].append(crate["name"])
    return "".join([*crates, *(f"\n==== {', '.join(names)}\n\n{text}" for text, names in users.items())])


def stage(binary: Path, prefix: Path, licences: str) -> None:
    """Writes the tarball's content, which is laid out for /usr/local."""
    thalweg = prefix / "bin/thalweg"
    documents, pages = prefix / "share/doc/thalweg", prefix / "share/man/man1"
    # It is not stripped, so that backtraces and profiles have line numbers.
    copy(binary, thalweg)
    for shell, path in COMPLETIONS.items():
        write(prefix / "share" / path, run_binary(thalweg, "completions", shell))
    pages.mkdir(parents=True)
    run_binary(thalweg, "man", "--out", pages)
    for page in list(pages.iterdir()):
        copy(page, pages / f"{page.name}.gz")
        page.unlink()
    for name in run("git", "ls-files", "--", *DOCUMENTS).splitlines():
        copy(ROOT / name, documents / name)
    write(documents / "third-party-licences.gz", licences)
    unit = (ROOT / "tuning/thalweg.service").read_text()
    write(prefix / "lib/systemd/system/thalweg.service", unit.replace("/usr/bin/", "/usr/local/bin/"))


def tarball(prefix: Path, out: Path) -> Path:
    archive = out / f"{prefix.name}.tar.gz"
    run("tar", "--create", "--gzip", "--file", archive, "--sort=name", "--owner=0", "--group=0",
        "--numeric-owner", f"--mtime=@{os.environ['SOURCE_DATE_EPOCH']}", prefix.name, cwd=prefix.parent)
    return archive


def debian_package(prefix: Path, version: str, arch: str, out: Path) -> Path:
    """Consumes `prefix`."""
    root, architecture = prefix.parent / "debian/thalweg", ARCHITECTURES[arch]
    control, share = root / "DEBIAN", root / "usr/share"
    control.mkdir(parents=True)
    prefix.rename(root / "usr")
    (share / "zsh/site-functions").rename(share / "zsh/vendor-completions")
    copy(ROOT / "tuning/thalweg.service", root / "usr/lib/systemd/system/thalweg.service")
    copy(ROOT / "deploy/thalweg.toml", root / "etc/thalweg.toml")
    copy(ROOT / "CHANGELOG.md", share / "doc/thalweg/changelog.gz")
    copy(DEBIAN / "copyright", share / "doc/thalweg/copyright")
    for name in "conffiles", "postinst", "prerm", "postrm":
        copy(DEBIAN / name, control / name)
    files = sorted(it.relative_to(root) for it in (root / "usr").rglob("*") if it.is_file())
    write(control / "md5sums", run("md5sum", *files, cwd=root))

    # dpkg-shlibdeps runs only in a source package.
    write(root.parent / "control", "Source: thalweg\n")
    cross = [] if arch == HOST else [f"-l/usr/{arch}-linux-gnu/lib"]
    libraries = run("env", f"DEB_HOST_ARCH={architecture}", "dpkg-shlibdeps", *cross, "-O",
                    root / "usr/bin/thalweg", cwd=prefix.parent)
    # The packages of a cross compiler's libraries have a suffix.
    libraries = re.sub(f":{architecture}|-{architecture}-cross", "", libraries)
    maintainer = os.environ.get("DEBFULLNAME", "Thalweg")
    if address := os.environ.get("DEBEMAIL"):
        maintainer += f" <{address}>"
    # Debian sorts a version with a tilde before the release.
    version = version.replace("-", "~")
    write(control / "control", (DEBIAN / "control").read_text().format(
        version=version, architecture=architecture, maintainer=maintainer,
        libraries=libraries.strip().removeprefix("shlibs:Depends="),
        kibibytes=sum((root / it).stat().st_size // 1024 + 1 for it in files),
    ))
    package = out / f"thalweg_{version}_{architecture}.deb"
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", root, package)
    return package


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--binary", type=Path, help="package this build of the checkout, instead of building")
    source.add_argument("--arch", choices=ARCHITECTURES, default=HOST, help="default: %(default)s")
    parser.add_argument("--features", default="", help="further Cargo features of the binary, such as etcd")
    parser.add_argument("--out", type=Path, default=ROOT / "target/artifacts", help="default: %(default)s")
    asked = parser.parse_args()
    if not shutil.which("dpkg-shlibdeps"):
        sys.exit("dpkg-shlibdeps is missing: install dpkg-dev")
    os.umask(0o022)
    os.environ.setdefault("SOURCE_DATE_EPOCH", run("git", "log", "-1", "--format=%ct").strip())
    out = asked.out.resolve()
    out.mkdir(parents=True, exist_ok=True)
    arch = architecture_of(asked.binary) if asked.binary else asked.arch
    selection = select(arch, asked.features)
    if arch != HOST and not shutil.which(f"qemu-{arch}"):
        sys.exit(f"qemu-{arch} is missing: install qemu-user")
    binary = asked.binary.resolve() if asked.binary else build(selection)
    if not (version := re.match(r"thalweg (\d\S+)", run_binary(binary, "--version"))):
        sys.exit(f"{binary} is not a thalweg binary")
    with tempfile.TemporaryDirectory(dir=out) as scratch:
        prefix = Path(scratch, f"thalweg-{version[1]}-{arch}-linux")
        stage(binary, prefix, third_party_licences(selection))
        files = [tarball(prefix, out), debian_package(prefix, version[1], arch, out)]
    # The checksums also cover this version's files for the other architecture.
    release = [*out.glob(f"thalweg-{version[1]}-*.tar.gz"), *out.glob(files[1].name.rsplit("_", 1)[0] + "_*")]
    sums = (f"{hashlib.sha256(it.read_bytes()).hexdigest()}  {it.name}\n" for it in sorted(release))
    write(out / "SHA256SUMS", "".join(sums))
    print(*files, out / "SHA256SUMS", sep="\n")


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")
