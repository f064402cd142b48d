"""The libraries' page, in folders outside the checkout."""

import os
import re
import shutil
import subprocess
import sys
import textwrap

import pytest
from app import HERE, INSTALLED, PYTHON
from mesh import PROGRAMS

ROOT = HERE.parents[1]
PAGE = (ROOT / "overlay-daemon/docs/libraries.md").read_text()
PYTHON_PAGE = (ROOT / "overlay-daemon/sdk/python/README.md").read_text()
RUST_PAGE = (ROOT / "overlay-daemon/client/README.md").read_text()
FILES = {"python": "main.py", "js": "main.mjs", "go": "main.go"}
# No command may look for our module anywhere else. The suite's build has downloaded and verified its dependencies.
OFFLINE_GO = {"GOPROXY": "off", "GOSUMDB": "off"}
NEW_GO_PROJECT = """go mod init example.org/app
echo 'package main; import _ "overlay.rustyonions.io/overlay"' > main.go"""


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.DOTALL | re.MULTILINE)


def section(heading, page=PAGE):
    return page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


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
        shell(folder, f"{NEW_GO_PROJECT}\n{install_commands('go')}", CLONE=ROOT)
    return {"PYTHONPATH": INSTALLED / "python"}


def install_commands(language):
    return dict(zip([*FILES, "rust"], blocks(section("Install"), "sh")[0].split("\n\n"), strict=True))[language]


# What the examples leave to their reader. Each frame prints the price before and after the first example's write.
FRAMES = {
    "python": """
database = {"tea": 3}
read_price, write_price, changed_keys = database.get, database.__setitem__, ["tea"]
EXAMPLES
print(price, prices.get("tea"))
client.close()
""",
    "js": """
const database = new Map([["tea", 3]]);
const [readPrice, writePrice] = [(key) => database.get(key), (key, price) => database.set(key, price)];
EXAMPLES
console.log(`${price} ${await prices.get("tea")}`);
await client.close();
""",
    "go": """
package main
import ("context"; "encoding/json"; "fmt"; "log"; "time"; "overlay.rustyonions.io/overlay")
var _, _, _ = json.Valid, log.Fatal, time.Now
var database = map[string]int{"tea": 3}
func readPrice(_ context.Context, key string) (int, error) { return database[key], nil }
func writePrice(key string, price int) { database[key] = price }
func main() {
ctx := context.Background()
EXAMPLES
if err != nil { panic(err) }
later, _ := prices.Get(ctx, "tea")
fmt.Println(price, later)
}
""",
}


def program(language, *headings):
    examples = [block for heading in headings for block in blocks(section(heading), language)]
    return FRAMES[language].replace("EXAMPLES", "".join(examples))


@pytest.mark.parametrize("language", FILES)
def test_the_built_package_runs_the_first_example(tmp_path, language):
    environment = use_built_package(tmp_path, language)
    assert run_example(tmp_path, language, program(language, "Cache"), **environment) == "3 4\n"


@pytest.mark.parametrize("language", FILES)
def test_the_examples_for_values_and_messages_work(tmp_path, language):
    environment = use_built_package(tmp_path, language)
    source = program(language, "Cache", "Values", "Messages", "Current")
    printed = run_example(tmp_path, language, source, **environment)
    assert printed == ("20\n" if language == "python" else "") + "orders.new 7\n3 4\n"


def test_the_example_for_prometheus_exports_the_counts_and_the_reason(tmp_path):
    (example,) = blocks(section("Statistics"), "python")
    (tmp_path / "main.py").write_text(f"""
from prometheus_client import generate_latest
from rustyonions_overlay import Client
client = Client.in_memory()
prices = client.cache("prices", len)
{example}
for _ in range(3): prices.get("tea")
print(generate_latest().decode())
client.set_current(False)
print(generate_latest().decode())
""")
    lines = shell(tmp_path, f"{PYTHON} main.py", **use_built_package(tmp_path, "python")).splitlines()
    assert {"prices_cache_hits_total 2.0", "prices_cache_entries 1.0"} <= set(lines)
    states = [line for line in lines if line.startswith("prices_cache_state")]
    assert states == [f'prices_cache_state{{reason="{reason}"}} 1.0' for reason in ["current", "partition"]]


def test_the_example_for_tests_needs_no_sidecar(tmp_path):
    (example,) = blocks(section("Test your code"), "python")
    prelude = FRAMES["python"].partition("EXAMPLES")[0] + "from rustyonions_overlay import Client\n"
    (tmp_path / "main.py").write_text(prelude + example)
    shell(tmp_path, f"{PYTHON} main.py", OVERLAY_URL="", **use_built_package(tmp_path, "python"))


def test_the_example_for_asyncio_works(tmp_path):
    (example,) = blocks(section("asyncio", PYTHON_PAGE), "python")
    source = f"import asyncio\nasync def fetch_price(key): return 3\n{example}asyncio.run(main())"
    assert run_example(tmp_path, "python", source, **use_built_package(tmp_path, "python")) == "3\n"


def test_the_examples_for_rust_work(tmp_path):
    source = (HERE / "rust/page.rs").read_text()
    examples = blocks(PAGE + RUST_PAGE, "rust")
    assert [textwrap.indent(example, "    ") in source for example in examples] == [True, True]
    printed = shell(tmp_path, f"timeout 120 {PROGRAMS}/overlay-operator local --quiet -- {PROGRAMS}/library-page")
    assert printed == "None, current: true\n3 4\n"


# The manual copies from a commit, and the copy that .ci/run tests has none. So only the whole suite runs this.
@pytest.mark.slow
@pytest.mark.parametrize("workspace", ["", '[workspace]\nexclude = ["third_party"]'], ids=["package", "workspace"])
def test_a_project_in_rust_finds_all_our_crates_in_its_own_folder(tmp_path, workspace):
    begin = 'cargo init --quiet --vcs none --name app && echo "$WORKSPACE" >> Cargo.toml'
    # With our lock file, Cargo needs only crates that it has downloaded already.
    lock = 'cp "$CLONE/Cargo.lock" .'
    script = f"{begin}\n{lock}\n{install_commands('rust')}\ncargo tree --prefix none"
    tree = shell(tmp_path, script, CLONE=ROOT, WORKSPACE=workspace, CARGO_NET_OFFLINE="true")
    folders = set(re.findall(r"^overlay-.* \((/.*?)\)", tree, re.MULTILINE))
    assert len(folders) == 4
    assert all(folder.startswith(str(tmp_path)) for folder in folders)


def test_no_example_of_the_page_is_left_out():
    headings = ["Cache", "Statistics", "Values", "Messages", "Current", "Test your code"]
    for language in FILES:
        assert blocks(PAGE, language) == [block for each in headings for block in blocks(section(each), language)]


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


VENV = f"{sys.executable} -m venv venv && . venv/bin/activate"
# For each language: how a project begins, the files that list its dependencies, and the step that installs them.
PROJECTS = {
    "python": (VENV, ["requirements.txt"], f"{VENV} && pip install -r requirements.txt"),
    "js": ("echo {} > package.json", ["package.json", "package-lock.json"], "npm ci"),
    "go": (NEW_GO_PROJECT, ["go.mod", "go.sum"], "go mod download"),
}


@pytest.mark.parametrize("language", FILES)
@pytest.mark.slow
def test_a_project_builds_elsewhere_without_the_clone(tmp_path, clone, language):
    """As a Docker build does, it copies only `third_party` and the lists of dependencies, and has no cache of npm."""
    begin, manifests, install = PROJECTS[language]
    project = tmp_path / "project"
    project.mkdir()
    shell(project, f"{begin}\n{install_commands(language)}", CLONE=clone)

    image = tmp_path / "image"
    shutil.copytree(project / "third_party", image / "third_party")
    for manifest in manifests:
        shutil.copy(project / manifest, image)
    for folder in [clone, project]:
        shutil.rmtree(folder)
    shell(image, install, npm_config_cache=tmp_path / "npm")
    assert run_example(image, language, program(language, "Cache"), "venv/bin/python") == "3 4\n"


@pytest.mark.slow
def test_pip_installs_from_git(tmp_path, clone):
    shell(tmp_path, f'{VENV} && pip install "git+file://{clone}#subdirectory=overlay-daemon/sdk/python"')
    shutil.rmtree(clone)
    assert run_example(tmp_path, "python", program("python", "Cache"), "venv/bin/python") == "3 4\n"


@pytest.mark.slow
def test_the_package_for_node_has_complete_types(tmp_path, clone):
    project = tmp_path / "project"
    project.mkdir()
    shell(project, f"echo {{}} > package.json\n{install_commands('js')}", CLONE=clone)
    # The types must be complete without those of Node.js, and without the parts that are marked as internal.
    for file in ["typed.mts", "typed.cts"]:
        (project / file).write_text(
            'import { Client } from "@rustyonions/overlay";\n'
            'export const price: Promise<number> = new Client().cache("a", (key) => key.length).get("tea");\n'
        )
    compiler = clone / "overlay-daemon/sdk/node/node_modules/.bin/tsc"
    shell(project, f"{compiler} --strict --noEmit --module node16 typed.mts typed.cts")
