"""Prepare, check and build a release. See "Releases" in CONTRIBUTING.md.

This script uploads nothing. It needs only the standard library, except for `dist`.
"""

from __future__ import annotations

import argparse
import json
import posixpath
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
NPM = "clients/typescript"
VERSION_FILE = "cluster/coterie/version.py"

PLACEHOLDER = "OWNER/REPOSITORY"
NOT_PUBLISHED = re.compile(r"is not published|is not on PyPI|No release is published")

# Code comes first, so that `handlers[name](job)` is not taken for a link.
CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`\n]*`|(?P<start>(?P<image>!\[[^\]]*)?\]\()(?!\w+:|#)(?P<target>[^)\s]+)\)",
    re.DOTALL,
)


def read(path: str) -> str:
    """Return the text of a file of the checkout."""
    return (ROOT / path).read_text(encoding="utf-8")


def value_in(path: str, pattern: str) -> str:
    """Return the group of the first line of a file that matches a pattern."""
    found = re.search(f"(?m)^{pattern}$", read(path))
    if found is None:
        sys.exit(f"{path} has no line that matches {pattern}")
    return found[1]


def version() -> str:
    """Return the version of the Python package."""
    return value_in(VERSION_FILE, '__version__ = "(.+)"')


def repository() -> str:
    """Return the repository on GitHub as `owner/name`."""
    return value_in("pyproject.toml", r'Repository = "https://github\.com/(.+)"')


def go_module() -> str:
    """Return the path of the Go module."""
    return value_in("clients/go/go.mod", "module (.+)")


def npm_manifest() -> dict[str, object]:
    """Return the `package.json` of the TypeScript client."""
    return json.loads(read(f"{NPM}/package.json"))


def tracked(*patterns: str) -> list[str]:
    """Return the files that Git tracks; with patterns, only those that match one."""
    command = ["git", "ls-files", "-z", "--", *patterns]
    listed = subprocess.check_output(command, cwd=ROOT, text=True)
    return [path for path in listed.split("\0") if (ROOT / path).is_file()]


def run(folder: Path, *command: str | Path) -> None:
    """Run a command in a folder; it must succeed."""
    subprocess.run(command, cwd=folder, check=True)


# --- preparing --------------------------------------------------------------------------------


def replace(pattern: str, replacement: str, *files: str) -> list[str]:
    """Replace a pattern in the tracked files that match `files`, and return those that changed."""
    changed = []
    for path in tracked(*files):
        before = read(path)
        after = re.sub(pattern, replacement, before, flags=re.MULTILINE)
        if after != before:
            (ROOT / path).write_text(after, encoding="utf-8")
            changed.append(path)
    return changed


def set_names(github: str, pypi: str | None, npm: str | None) -> None:
    """Set the repository, the path of the Go module, and the names of the packages."""
    if not re.fullmatch(r"[\w-]+/[\w.-]+", github):
        sys.exit(f'invalid repository "{github}"; expected owner/name, as in its address on GitHub')
    # A name with a scope is unique in the sources, so a later call can replace it again.
    if npm and not re.fullmatch(r"@[a-z0-9._-]+/[a-z0-9._-]+", npm):
        sys.exit(f'invalid npm name "{npm}"; expected one with a scope, such as @acme/coterie')
    replace("^Repository = .*", f'Repository = "https://github.com/{github}"', "pyproject.toml")
    if pypi:
        replace(r"^\[project\]\nname = .*", f'[project]\nname = "{pypi}"', "pyproject.toml")
    if npm:
        sources = ("*.md", "*.py", "*.ts", "*js", f"{NPM}/package*.json")
        replace(re.escape(str(npm_manifest()["name"])), npm, *sources)

    old, new = re.escape(go_module()), f"github.com/{github}/clients/go"
    replace(rf"^(module |replace |\t){old}(?= |$)", rf"\1{new}", "*go.mod")
    replace(rf'(-require |-replace "){old}(?=[@=])', rf"\1{new}", "*.md")
    importers = replace(rf'^(\t|import )"{old}(/api)?"$', rf'\1"{new}\2"', "*.go", "*.md")
    # The new path can change the order of the imports.
    if programs := [path for path in importers if path.endswith(".go")]:
        run(ROOT, "gofmt", "-w", *programs)


def set_version(new: str) -> None:
    """Set the version of both packages, and the tag of the image in manifests and pages."""
    if not re.fullmatch(r"\d+\.\d+\.\d+(\.dev\d+)?", new):
        sys.exit(f'invalid version "{new}"; expected one such as 1.2.0 or 1.3.0.dev0')
    replace(
        rf"\bcoterie:{re.escape(version())}\b",
        f"coterie:{new}",
        "deploy/*.yaml",
        "docs/*.yaml",
        "docs/*.md",
    )
    replace("^__version__ = .*", f'__version__ = "{new}"', VERSION_FILE)
    for_npm = new.replace(".dev", "-dev.")
    run(ROOT / NPM, "npm", "version", "--no-git-tag-version", "--allow-same-version", for_npm)


# --- checking ---------------------------------------------------------------------------------


def changes() -> str:
    """Return the section of this version in the changelog; empty if there is none."""
    section = rf"(?ms)^## {re.escape(version())} - \d{{4}}-\d\d-\d\d\n(.*?)(?=^## |\Z)"
    found = re.search(section, read("CHANGELOG.md"))
    return found[1].strip() if found else ""


def problems(tag: str, github: str | None) -> Iterator[str]:
    """Yield each reason why the checkout must not be published under a tag.

    Args:
        github: the repository that would publish it, if that is known.
    """
    if not re.fullmatch(r"\d+\.\d+\.\d+", version()):
        yield f"the version is not that of a release: {version()}; run set-version"
    if tag != f"v{version()}":
        yield f"the tag differs from the version: {tag}; expected v{version()}"
    if (of_npm := npm_manifest()["version"]) != version().replace(".dev", "-dev."):
        yield f"the npm package has another version: {of_npm}; run set-version"
    if not changes():
        yield f'CHANGELOG.md has no section for this version; expected "## {version()} - YYYY-MM-DD"'

    level = value_in("cluster/coterie/api/schema/levels.py", r"LEVEL = (\d+)")
    if value_in("tests/wire/record_levels.py", r"RELEASED = (\d+)") != level:
        yield f"the feature level is not final; set RELEASED = {level} in tests/wire/record_levels.py"

    if repository() == PLACEHOLDER:
        yield f"the repository is a placeholder: {PLACEHOLDER}; run set-names"
    elif github not in {None, repository()}:
        yield f"pyproject.toml names another repository: {repository()}; expected {github}"
    elif go_module() != f"github.com/{repository()}/clients/go":
        yield f"the path of the Go module is not in the repository: {go_module()}; run set-names"

    # The README of a version cannot be changed after its upload.
    for path in tracked("README.md", "clients/*/README.md", "docs/pages/*.md"):
        for number, line in enumerate(read(path).splitlines(), start=1):
            if found := NOT_PUBLISHED.search(line):
                yield f'{path}:{number} still says "{found[0]}"; rewrite the sentence'


def check(tag: str, github: str | None) -> None:
    """Fail, and print the reasons, if the checkout must not be published under a tag."""
    if found := list(problems(tag, github)):
        sys.exit("\n".join(found))


# --- building ---------------------------------------------------------------------------------


def with_absolute_links(text: str, folder: str = "") -> str:
    """Return Markdown from a folder of the checkout, with links and images that work on other sites."""
    revision = "HEAD" if ".dev" in version() else f"v{version()}"
    pages = f"https://github.com/{repository()}/blob/{revision}"
    images = f"https://raw.githubusercontent.com/{repository()}/{revision}"

    def absolute(found: re.Match[str]) -> str:
        if found["target"] is None:
            return found[0]
        path = posixpath.normpath(posixpath.join(folder, found["target"]))
        return f"{found['start']}{images if found['image'] else pages}/{path})"

    return CODE_OR_LINK.sub(absolute, text)


def notes() -> None:
    """Print the section of this version in the changelog, for the release on GitHub."""
    print(with_absolute_links(changes()))


def build_python(source: Path, output: Path) -> None:
    """Build the source package, and then the wheel from it, which shows that it is complete."""
    (source / "README.md").write_text(with_absolute_links(read("README.md")), encoding="utf-8")
    build = (sys.executable, "-m", "hatchling", "build", "--directory", output, "--target")
    run(source, *build, "sdist")
    [archive] = output.glob("*.tar.gz")
    run(source.parent, "tar", "-xzf", archive)
    run(source.parent / archive.name.removesuffix(".tar.gz"), *build, "wheel")


def build_npm(source: Path, output: Path) -> None:
    """Build the npm package, with the licence and the address of the repository."""
    package = source / NPM
    shutil.copy(source / "LICENSE", package)
    readme = with_absolute_links(read(f"{NPM}/README.md"), NPM)
    (package / "README.md").write_text(readme, encoding="utf-8")

    manifest = npm_manifest()
    # In the checkout, this field prevents `npm publish` of a package without these additions.
    del manifest["private"]
    # npm refuses a package from a workflow unless it names the repository of that workflow.
    url = f"git+https://github.com/{repository()}.git"
    manifest["repository"] = {"type": "git", "url": url, "directory": NPM}
    (package / "package.json").write_text(json.dumps(manifest, indent=2) + "\n", encoding="utf-8")

    run(package, "npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund")
    run(package, "npm", "pack", "--loglevel=warn", "--pack-destination", output)


def build_site(source: Path, output: Path) -> None:
    """Build the documentation, as an archive with `index.html` at its top."""
    run(source, sys.executable, "-m", "mkdocs", "build", "--strict", "-f", "docs/mkdocs.yml")
    with tarfile.open(output / f"coterie-docs-{version()}.tar.gz", "w:gz") as archive:
        archive.add(source / "site", ".")


def dist(folder: Path) -> None:
    """Build the packages and the site into the subfolders python, npm and site of a folder."""
    with tempfile.TemporaryDirectory() as scratch:
        # Copy only tracked files, so that no secret or old build in the checkout gets into a package.
        source = Path(scratch) / "source"
        for path in tracked():
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / path, source / path)
        for name, build in {"python": build_python, "npm": build_npm, "site": build_site}.items():
            output = folder.resolve() / name
            shutil.rmtree(output, ignore_errors=True)
            output.mkdir(parents=True)
            build(source, output)


def main() -> None:
    """Run the command that the arguments name."""
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)

    def command(function: Callable[..., None]) -> argparse.ArgumentParser:
        added = commands.add_parser(function.__name__.replace("_", "-"), help=function.__doc__)
        added.set_defaults(function=function)
        return added

    names = command(set_names)
    names.add_argument("github", metavar="OWNER/NAME", help="the repository on GitHub")
    names.add_argument("--pypi", metavar="NAME", help="a new name for the Python package")
    names.add_argument("--npm", metavar="NAME", help="a new name for the npm package, with a scope")
    command(set_version).add_argument("new", metavar="VERSION")
    checking = command(check)
    checking.add_argument("tag")
    checking.add_argument("--github", metavar="OWNER/NAME", help="the repository that publishes")
    command(notes)
    command(dist).add_argument("folder", type=Path)

    arguments = vars(parser.parse_args())
    arguments.pop("function")(**arguments)


if __name__ == "__main__":
    main()
