"""The libraries' page, in folders outside the checkout."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from app import HERE, INSTALLED, PYTHON
from mesh import PROGRAMS

ROOT = HERE.parents[1]
PAGE = (ROOT / "overlay-daemon/docs/libraries.md").read_text()
FILES = {"python": "main.py", "js": "main.mjs", "go": "main.go"}
# No command may look for our module anywhere else.
OFFLINE_GO = {"GOPROXY": "off"}


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.DOTALL | re.MULTILINE)


def shell(folder, script, **environment):
    environment = os.environ | OFFLINE_GO | {name: str(value) for name, value in environment.items()}
    command = ["bash", "-e", "-c", script]
    result = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def run_example(folder, language, source, python=PYTHON, **environment):
    """Returns what the program prints under `overlay-operator local`."""
    (folder / FILES[language]).write_text(source)
    if language == "go":
        shell(folder, "go build -o main .")
    command = {"python": f"{python} main.py", "js": "node main.mjs", "go": "./main"}[language]
    return shell(folder, f"timeout 120 {PROGRAMS}/overlay-operator local --quiet -- {command}", **environment)


def use_built_package(folder, language):
    """Returns the environment that the program needs."""
    if language == "js":
        shutil.copytree(INSTALLED / "node_modules/@rustyonions", folder / "node_modules/@rustyonions")
    if language == "go":
        (folder / "overlay-daemon/sdk").mkdir(parents=True)
        shutil.copytree(ROOT / "overlay-daemon/sdk/go", folder / "overlay-daemon/sdk/go")
        shell(folder, f"go mod init example.org/app\n{install_commands('go')}", CLONE=folder)
    return {"PYTHONPATH": INSTALLED / "python"}


def install_commands(program):
    commands = [line.removeprefix("$ ") for line in blocks(PAGE, "console")[0].splitlines()]
    chosen = [command for command in commands if re.search(rf"(^| ){program} ", command)]
    assert chosen
    return "\n".join(chosen)


@pytest.mark.parametrize("language", FILES)
def test_the_built_package_runs_the_first_example(tmp_path, language):
    environment = use_built_package(tmp_path, language)
    assert run_example(tmp_path, language, blocks(PAGE, language)[0], **environment) == "orders.new 7\n"


PYTHON_FRAME = """
from rustyonions_overlay import Client
client = Client()
database = {{"tea": 3}}
read_price, write_price, changed_keys = database.get, database.__setitem__, ["tea"]
{}
print(price, prices.get("tea"))
"""
FRAMES = {
    "python": PYTHON_FRAME,
    "js": """
import {{ Client }} from "@rustyonions/overlay";
const client = new Client();
const database = new Map([["tea", 3]]);
const [readPrice, writePrice] = [(key) => database.get(key), (key, price) => database.set(key, price)];
{}
console.log(`${{price}} ${{await prices.get("tea")}}`);
await client.close();
""",
    "go": """
package main
import ("context"; "fmt"; "time"; "overlay.rustyonions.io/overlay")
var database = map[string]int{{"tea": 3}}
func readPrice(_ context.Context, key string) (int, error) {{ return database[key], nil }}
func writePrice(key string, price int) {{ database[key] = price }}
func main() {{
ctx := context.Background()
client, _ := overlay.NewClient()
{}
if err != nil {{ panic(err) }}
later, _ := prices.Get(ctx, "tea")
fmt.Println(price, later)
}}
""",
}


@pytest.mark.parametrize("language", FILES)
def test_the_other_examples_work(tmp_path, language):
    environment = use_built_package(tmp_path, language)
    source = FRAMES[language].format("".join(blocks(PAGE, language)[1:]))
    assert run_example(tmp_path, language, source, **environment) == ("20\n3 4\n" if language == "python" else "3 4\n")


@pytest.mark.parametrize("page", ["README.md", "overlay-daemon/docs/messages.md", "overlay-daemon/docs/values.md"])
def test_the_examples_of_other_pages_work(tmp_path, page):
    example = blocks((ROOT / page).read_text(), "python")[0]
    assert len(example.splitlines()) <= 10
    # The subscriber's loop would never end.
    source = "read_price = write_price = lambda *_: 3\n" + example + ("    break\n" if "\nfor " in example else "")
    run_example(tmp_path, "python", source, **use_built_package(tmp_path, "python"))


@pytest.fixture
def clone(tmp_path):
    """A repository with the libraries as they are now."""
    clone = tmp_path / "clone"
    clone.mkdir()
    shell(
        ROOT,
        'git ls-files -z --cached --others --exclude-standard overlay-daemon/sdk | xargs -0 cp --parents -t "$TO"',
        TO=clone,
    )
    shell(clone, "git init --quiet && git add . && git -c user.name=test -c user.email=test@example.org commit -qm all")
    return clone


@pytest.mark.parametrize("source", ["path", "git"])
def test_pip_installs_from_a_clone(tmp_path, clone, source):
    from_git = 'pip install "git+file://$CLONE#subdirectory=overlay-daemon/sdk/python"'
    install = install_commands("pip") if source == "path" else from_git
    shell(tmp_path, f"{sys.executable} -m venv venv && . venv/bin/activate\n{install}", CLONE=clone)
    shutil.rmtree(clone)
    assert run_example(tmp_path, "python", blocks(PAGE, "python")[0], "venv/bin/python") == "orders.new 7\n"


def test_npm_installs_from_a_clone_with_types(tmp_path, clone):
    project = tmp_path / "project"
    project.mkdir()
    shell(project, f"echo {{}} > package.json\n{install_commands('npm')}", CLONE=clone)
    # The types must be complete without those of Node.js, and without the parts that are marked as internal.
    (project / "typed.mts").write_text(
        'import { Client } from "@rustyonions/overlay";\n'
        'export const price: number = await new Client().cache("a", (key) => key.length).get("tea");\n'
    )
    shell(
        project, f"{clone}/overlay-daemon/sdk/node/node_modules/.bin/tsc --strict --noEmit --module nodenext typed.mts"
    )
    shutil.rmtree(clone)
    assert run_example(project, "js", blocks(PAGE, "js")[0]) == "orders.new 7\n"
