"""The parts of `kubectl kv` that need no Kubernetes."""

import os
import shlex
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import click
import pytest
from kvoperator.plugin.app import OWN_COMMANDS, plugin, run
from kvoperator.plugin.commands import with_context
from kvoperator.plugin.private_files import in_temp_dir, private_file
from kvtest.documents import ROOT
from kvtest.plugin import Plugin
from kvtools.ctl.app import kvctl
from kvtools.ctl.session import CommandFailedError


@pytest.fixture(autouse=True)
def _without_kubectl(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    if "capsys" in request.fixturenames:  # these tests run the plugin here
        monkeypatch.setenv("PATH", str(tmp_path))
        monkeypatch.setenv("GRPC_VERBOSITY", "NONE")


def all_commands(group: click.Group) -> Iterator[click.Command]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield command
        if isinstance(command, click.Group):
            yield from all_commands(command)


def test_every_command_of_kvctl_is_there_and_no_option_hides_another() -> None:
    commands = list(all_commands(plugin()))
    assert {one.name for one in all_commands(kvctl())} <= {one.name for one in commands}
    for command in commands:
        options = [name for one in command.params for name in (*one.opts, *one.secondary_opts)]
        assert "--namespace" in options
        assert len(options) == len(set(options)), command.name
    assert not any("--namespace" in one.opts for command in all_commands(kvctl()) for one in command.params)


def test_the_guide_names_every_command() -> None:
    guide = (ROOT / "docs/guides/kubectl-kv.md").read_text()
    assert [name for name in OWN_COMMANDS if f"`{name} " not in guide and f"kv {name} " not in guide] == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("status", "kubectl is not in PATH"),
        ("get a --kvcluster=", "--kvcluster is empty"),
        ("status one -c two", "two clusters are named"),
        ("replace demo", "MEMBER is the name of a pod"),
        ("get a --kvuser shop --user root:x", "either --kvuser or --user"),
        ("backup --to ftp://host", "--to must be pvc://"),
        ("backup --to az://account", "--to must be pvc://"),
        ("backup --to pvc://claim --store-region x", "pvc:// takes no options"),
        ("backup --credentials-secret x", "need --to"),
        ("restore new --time 14:02 --revision 3", "give only one"),
        ("restore new --time noon", "is not a time"),
        ("restore new --from s3://bucket", "need each other"),
        ("hibernat3", "Did you mean this?\n\thibernate"),
    ],
)
def test_a_mistake_is_named(line: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line.split()) != 0
    assert message in capsys.readouterr().err


def test_an_advised_command_goes_to_the_kubernetes_that_the_user_has_named() -> None:
    message = "kubectl is slow. To wake it: kubectl kv wake demo -n a. Or: kubectl delete pvc data -n a"

    @click.command()
    def failing() -> None:
        raise CommandFailedError(with_context(message))

    tree = plugin()
    tree.add_command(failing, "failing")
    for given, added in (
        ("failing -n a", ""),
        ("--context prod failing --kubeconfig 'a b'", " --context prod --kubeconfig 'a b'"),
    ):
        with pytest.raises(CommandFailedError) as failure:
            tree.main(shlex.split(given), standalone_mode=False)
        assert str(failure.value) == (
            f"kubectl is slow. To wake it: kubectl kv{added} wake demo -n a. "
            f"Or: kubectl{added} delete pvc data -n a"
        )


@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (["hib"], ["hibernate", ":4"]),
        (["member", "li"], ["list", ":4"]),
        (["get", "--kvc"], ["--kvcluster", ":4"]),
        (["backup", "--enc"], ["--encryption-secret", ":4"]),
        (["backup", "demo", "--enc"], ["--encryption-secret", ":4"]),
        (["status", "-o", "j"], ["json", ":4"]),
        (["report", "--file", ""], [":0"]),
        (["status", ""], [":4"]),
        (["nonsense", "x"], [":4"]),
    ],
)
def test_words_are_completed(
    words: list[str], offered: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["__complete", *words]) == 0
    printed = capsys.readouterr()
    assert ([line.partition("\t")[0] for line in printed.out.splitlines()], printed.err) == (offered, "")


def test_bash_completes_kvctl(tmp_path: Path) -> None:
    script = """
    source <(kvctl completion bash)
    COMP_WORDS=(kvctl member li) COMP_CWORD=2
    _kvctl_completion kvctl
    echo "${COMPREPLY[@]}"
    """
    assert Plugin(tmp_path, Path(os.devnull)).shell(script).text == "list\n"


@pytest.mark.parametrize("make", [private_file, in_temp_dir])
def test_only_the_owner_can_read_a_key_and_only_meanwhile(make) -> None:
    with ExitStack() as stack:
        path = Path(make(stack, b"key"))
        assert path.read_bytes() == b"key"
        assert any(stat.S_IMODE(one.stat().st_mode) & 0o077 == 0 for one in (path, path.parent))
    assert path.is_relative_to("/proc") or not path.parent.exists()


def test_a_killed_plugin_leaves_no_key() -> None:
    program = (
        "import contextlib, os; from kvoperator.plugin.private_files import in_temp_dir;"
        "stack = contextlib.ExitStack(); print(in_temp_dir(stack, b'key'), flush=True);"
        "os.kill(os.getpid(), 9)"
    )
    # The shell that removes the folder holds the pipe open until it has done so.
    path = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True).stdout.strip()
    assert path
    assert not Path(path).parent.exists()
