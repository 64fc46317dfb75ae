"""The folders of the tests, private members, and import cycles."""

from __future__ import annotations

import ast
import gc
import re
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp
import pytest

ROOT = Path(__file__).parents[1]
PRODUCT = ROOT / "cluster" / "coterie"
JEPSEN = ROOT / "jepsen-style" / "jepsen"


# Folders of tests that belong to no package of the product.
OTHER_TESTS = (
    "clients",
    "data",
    "deploy",
    "docs",
    "foreign",
    "integration",
    "jepsen",
    "simulation",
    "swarm",
    "transcripts",
)

# The underscore of these does not mean private.
STANDARD = frozenset({"_asdict", "_exit", "_fields", "_make", "_replace"})


def sources(*folders: Path) -> dict[Path, ast.Module]:
    """Return the hand-written modules in these folders, by their path in the repository."""
    paths = [path for folder in folders for path in sorted(folder.rglob("*.py"))]
    return {path.relative_to(ROOT): tree for path in paths if (tree := parse(path))}


@cache
def parse(path: Path) -> ast.Module | None:
    """Return the syntax tree of a module; None if it is generated."""
    text = path.read_text(encoding="utf-8")
    tree = None if "do not edit" in text.partition("\n")[0] else ast.parse(text)
    # The trees stay, and would make each garbage collection slower.
    gc.freeze()
    return tree


def test_the_folders_of_the_tests_mirror_the_product() -> None:
    """Each folder of tests has the name of a package, and each top-level package has such a folder."""
    folders = {path.parent.relative_to("tests") for path in sources(ROOT / "tests")}
    mirrored = {one for one in folders if one.parts and one.parts[0] not in OTHER_TESTS}
    assert sorted(str(one) for one in mirrored if not (PRODUCT / one).is_dir()) == []
    packages = {path.parent.name for path in PRODUCT.glob("*/__init__.py")}
    assert packages - {one.parts[0] for one in mirrored} == set()


def private_uses(modules: Mapping[Path, ast.Module]) -> Iterator[str]:
    """Yield each use of a private attribute that only other folders define, and each import of a private
    name. Those of libraries do not count; `test_layering.py` limits the use of PySyncObj's.
    """
    defined: dict[Path, set[str]] = {}
    for path, tree in modules.items():
        names = defined.setdefault(path.parent, set())
        for node in ast.walk(tree):
            match node:
                case (
                    ast.FunctionDef(name=name)
                    | ast.AsyncFunctionDef(name=name)
                    | ast.ClassDef(name=name)
                ):
                    names.add(name)
                case ast.Name(id=name, ctx=ast.Store()):
                    names.add(name)
                case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                    names.add(name)
    ours = set().union(*defined.values())
    for path, tree in modules.items():
        for node in ast.walk(tree):
            match node:
                case ast.Attribute(
                    value=ast.Name(id="self" | "cls") | ast.Call(func=ast.Name(id="super"))
                ):
                    pass
                case ast.Attribute(value=ast.Name(id=module)) if module in sys.stdlib_module_names:
                    pass
                case ast.Attribute(attr=name) if is_private(name):
                    if name in ours and name not in defined[path.parent]:
                        yield f"{path}:{node.lineno} uses {name}"
                case ast.ImportFrom(names=aliases):
                    for name in filter(is_private, ours & {alias.name for alias in aliases}):
                        yield f"{path}:{node.lineno} imports {name}"


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__") and name not in STANDARD


def test_no_package_uses_private_members_of_another() -> None:
    """Only planted bugs may: they stand for changes inside of a class."""
    modules = {
        path: tree
        for path, tree in sources(PRODUCT, JEPSEN, ROOT / "benchmarks").items()
        if path.parent.name != "zoo"
    }
    assert list(private_uses(modules)) == []


@pytest.mark.parametrize(
    ("use", "count"),
    [
        ("self.session._secret", 1),
        ("session._secret = 1", 1),
        ("session._method()", 1),
        ("from one.owner import _helper", 1),
        ("self._secret, super()._method(), row._replace(), session.__class__", 0),
    ],
)
def test_a_private_use_is_found(use: str, count: int) -> None:
    owner = ast.parse("_helper = 1\nclass Session:\n def _method(self):\n  self._secret = 0")
    modules = {Path("one/owner.py"): owner, Path("two/user.py"): ast.parse(use)}
    assert len(list(private_uses(modules))) == count


def test_there_are_no_import_cycles() -> None:
    """Imports inside of functions and those for type checking count too."""
    graph = grimp.build_graph("coterie", "jepsen", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        pytest.fail(" is imported by ".join(error.args[1]))


def test_the_typescript_client_has_no_import_cycles() -> None:
    """Imports of types count too."""
    folder = (ROOT / "clients" / "typescript" / "src").resolve()
    imports: dict[Path, list[Path]] = {}
    for path in folder.rglob("*.ts"):
        text = path.read_text(encoding="utf-8")
        names = re.findall(r'"(\.\.?/[^"]+)\.js"', text)
        imports[path] = [(path.parent / f"{name}.ts").resolve() for name in names]
        if '"#platform"' in text:
            imports[path] += folder.glob("platform/*.ts")
    assert folder / "client.ts" in imports[folder / "index.ts"]
    TopologicalSorter(imports).prepare()


def test_only_tests_import_tests() -> None:
    importers = [
        str(path)
        for path, tree in sources(PRODUCT, JEPSEN.parent, ROOT / "benchmarks").items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Import | ast.ImportFrom)
        and ast.unparse(node).split()[1].partition(".")[0] == "tests"
    ]
    assert importers == []
