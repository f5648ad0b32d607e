"""The site file that `umbel agent join --data` writes, and what the command refuses before it calls anybody."""

from pathlib import Path

import pytest
import yaml
from commands import umbel

from umbel.errors import CliError
from umbel.wire import pki
from umbel_operator.api.joining import Bundle
from umbel_operator.cli.agent import first_site_file
from umbel_operator.cli.agent.agent_state import site_to_run

IMAGES = "images.example.org/study@*"
DATA = ("--data", "patients=rows")
BOTH = (*DATA, "--images", IMAGES)


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("UMBEL_SITE", raising=False)
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    Path("rows").mkdir()
    authorities = pki.Authority.generate().bundle.decode()
    Path("bundle").write_text(Bundle("no", "wss://127.0.0.1:1", "umbel.local", authorities, "token", "never").text())


@pytest.mark.parametrize("folder", ['a: "b" #c', "}\npolicy: {approval: Auto", "{silo} $HOME \\n", "Zürich 🏥\u2028="])
@pytest.mark.parametrize("name", ["2026", "null"])
def test_names_and_paths_stay_text(name: str, folder: str, tmp_path: Path) -> None:
    Path(folder).mkdir()
    text, _ = first_site_file.compose("no", [f"{name}={folder}"], [IMAGES, "*"], "docker")
    assert yaml.safe_load(text) == {
        "silo": "no",
        "policy": {
            "approval": "Manual",
            "images": [IMAGES, "*"],
            "scripts": ["*"],
            "shareExceptions": True,
            "maxClients": 1,
        },
        "datasets": {name: {"path": f"{tmp_path}/{folder}"}},
        "process": {"container": {"program": "docker"}},
    }


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (DATA, "--images is required"),
        (("--container", "docker"), "--data is required"),
        (("--cron",), "--cron requires --start"),
        (("--start",), "site file not found; specify --data and --images"),
        (("--data", "rows", "--images", IMAGES), "for example patients=/srv/rows"),
        (("--data", "patients=none", "--images", IMAGES), "--data patients=none: No such file or directory"),
        (("--data", "a b=rows", "--images", IMAGES), "--data: the key"),
        ((*BOTH, *DATA), "duplicate dataset name patients"),
        ((*DATA, "--images", "images.example.org/study"), "does not match any job image"),
        ((*DATA, "--images", "/study@*"), "does not match any job image"),
        ((*DATA, "--images", "https://images.example.org/study@*"), "does not match any job image"),
        ((*DATA, "--images", "a b*"), "--images a b*: "),
        ((*DATA, "--images", "images.example.org/study:*"), "does not match any job image"),
        ((*BOTH, "--container", "lxc"), "--container: "),
        ((*BOTH, "--container", "/none/podman"), "To use another engine, set it in --container"),
    ],
)
def test_a_wrong_option_gets_one_message_and_leaves_nothing(options: tuple[str, ...], says: str) -> None:
    error = umbel("agent", "join", "bundle", *options, fails=True)
    assert says in error
    assert error.count("\n") == 1
    assert sorted(path.name for path in Path().iterdir()) == ["bundle", "rows"]


def test_run_finds_the_site_file_of_join(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The steps that need an engine and a hub are left out."""
    for step in ("_check_silo", "_probe", "_join_unless_joined"):
        monkeypatch.setattr(f"umbel_operator.cli.agent.agent_join.{step}", lambda *_: None)
    (tmp_path / "umbel/no").mkdir(parents=True)  # as joining does
    umbel("agent", "join", "bundle", *BOTH, "--site=chosen.yaml")
    assert site_to_run(None, None) == (tmp_path / "chosen.yaml", tmp_path / "umbel/no")


def test_a_site_file_is_never_overwritten() -> None:
    text, _ = first_site_file.compose("no", ["patients=rows"], [IMAGES], "podman")
    site = Path("site.yaml")
    site.write_text(edited := text.replace("maxClients: 1", "maxClients: 2"))
    error = umbel("agent", "join", "bundle", *BOTH, "--site", site, fails=True)
    assert "differs from these options in policy.maxClients; edit the file" in error
    with pytest.raises(CliError, match="File exists"):
        first_site_file.create(site, text)
    assert site.read_text() == edited


@pytest.mark.parametrize(
    ("text", "says"), [("{silo: other}", "is for silo other"), ("{silo: 'no'}", "is for a silo on Kubernetes")]
)
def test_a_site_file_that_does_not_fit_is_refused(text: str, says: str) -> None:
    Path("site.yaml").write_text(text)
    assert says in umbel("agent", "join", "bundle", "--site=site.yaml", "--start", fails=True)
