"""Reads flags, named as in etcd, from a command line, an environment or a file."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvnode.cli.config_file import ConfigFileError, read_config_file
from kvnode.cli.corrections import correct
from kvnode.cli.flag_table import FLAGS, SWITCHED_GATES, find_flag, flag_of_variable
from kvnode.config.features import FEATURES
from kvnode.config.flag import Flag, Treatment
from kvnode.config.values import parse_bool

__all__ = [
    "FLAGS",
    "SWITCHED_GATES",
    "CommandLine",
    "FlagError",
    "flags_by_section",
    "help_text",
    "read_command_line",
]


class FlagError(Exception):
    """The command line or the environment is invalid; the message is a complete sentence."""


class CommandLine(NamedTuple):
    """The settings that a user has given."""

    #: Values by flag name, defaults included.
    values: Mapping[str, str]
    #: Where each given value comes from: ``--name``, ``ETCD_NAME``, or ``name in /path/of/file``.
    sources: Mapping[str, str]
    #: Given flags that have no effect here.
    ignored: Sequence[str]
    #: ETCD_* variables that name no flag.
    unknown_variables: Sequence[str]
    wants_help: bool
    wants_version: bool
    #: The configuration file, if there is one; flags and environment variables are ignored then.
    config_file: str = ""
    #: Keys of the file that name no flag.
    unknown_keys: Sequence[str] = ()
    #: Flags and variables that the configuration file overrides, or variables that a flag overrides.
    overridden: Sequence[str] = ()
    #: A sentence for each value that was replaced because it is out of bounds.
    corrected: Sequence[str] = ()
    root_password: str = ""
    #: Whether this is the image ``kvcluster-etcd``.
    replaces_etcd: bool = False
    #: Whether an image listens on all addresses only because its data may have users.
    relies_on_users: bool = False


def flags_by_section() -> dict[str, list[Flag]]:
    """Return the flags that have an effect, by their section's title in the help."""
    sections: dict[str, list[Flag]] = {}
    title = ""
    for flag in FLAGS.values():
        if flag.treatment is Treatment.USED:
            title = flag.section or title
            sections.setdefault(title, []).append(flag)
    return sections


def read_command_line(arguments: Sequence[str], environment: Mapping[str, str]) -> CommandLine:
    """Return all values.  A flag overrides its variable; if a flag is repeated, the last one counts.

    If there is a configuration file, only the values in that file count.

    Raises:
        FlagError: A flag is unknown or has no value, or the configuration file can't be used.
    """
    given = _read_arguments(arguments)
    if "help" in given or "version" in given:
        return CommandLine({}, {}, (), (), "help" in given, "version" in given)
    sources = {name: f"--{name}" for name in given}
    unknown_variables, overridden = [], []
    for variable, value in sorted(environment.items()):
        if not variable.startswith("ETCD_"):
            continue
        flag = flag_of_variable(variable)
        if flag is None:
            unknown_variables.append(variable)
        elif value and (flag.name not in given or (flag.name == "config-file" and not given[flag.name])):
            given[flag.name] = value
            sources[flag.name] = variable
        elif value and value != given[flag.name]:
            overridden.append(variable)
    path = given.get("config-file", "")
    unknown_keys: list[str] = []
    if path:
        overridden = sorted(overridden + [sources[name] for name in sources if name != "config-file"])
        try:
            in_file, unknown_keys = read_config_file(path)
        except ConfigFileError as error:
            raise FlagError(str(error)) from error
        _check_overridden_protection(given, sources, in_file, path)
        given = in_file
        sources = {name: f"{name} in {path}" for name in given}
    values = {name: flag.default for name, flag in FLAGS.items()} | given
    corrected = []
    for name, text in given.items():
        values[name], is_surprising = correct(FLAGS[name], text)
        if is_surprising:
            corrected.append(f"{sources[name]} is {text}; using {values[name]}")
    ignored = [sources[name] for name in sorted(given) if _is_ignored(FLAGS[name], values[name])]
    return CommandLine(
        values, sources, ignored, unknown_variables, False, False, path, unknown_keys, overridden, corrected
    )


def _check_overridden_protection(
    given: Mapping[str, str], sources: Mapping[str, str], in_file: Mapping[str, str], path: str
) -> None:
    """Raise FlagError if a flag asks for certificates, and the file that replaces it doesn't."""
    for side in "", "peer-":
        for name in f"{side}client-cert-auth", f"{side}trusted-ca-file":
            is_asked = given.get(name, "").lower() not in ("", "false", "f", "0")
            if is_asked and not in_file.get(f"{side}trusted-ca-file"):
                raise FlagError(
                    f"{sources[name]} would be ignored, because only {path} counts, so no certificate"
                    " would be checked; move the setting into that file"
                )


def _is_ignored(flag: Flag, text: str) -> bool:
    """Whether a value asks for something that kvnode doesn't do."""
    if flag.treatment is not Treatment.IGNORED:
        return False
    if flag.is_switch:
        with contextlib.suppress(ValueError):
            text = "true" if parse_bool(text) else "false"
    return text != flag.default


def help_text() -> str:
    """Return the text for ``--help``."""
    lines = [
        "Usage: kvnode [flags]",
        "",
        "Starts a member of a kvcluster.",
        "",
        "Every flag can also be set in the environment (--data-dir as ETCD_DATA_DIR) or in the file that",
        "--config-file names. Flags of etcd that have no effect in kvnode are ignored with a warning.",
        "Durations have a unit: 500ms, 10s, 1h30m.",
        "",
        "  --help, --version",
    ]
    for title, flags in flags_by_section().items():
        lines += ["", f"{title}:"]
        for flag in flags:
            lines += [f"  --{flag.name} '{flag.default}'", f"      {flag.text}"]
    gates = [f"{name} ({gate.stage}, {str(gate.is_on).lower()})" for name, gate in FEATURES.items()]
    lines += [
        "",
        "Feature gates, with their stage and default (AllAlpha and AllBeta set all gates of a stage):",
        *(f"  {gate}" for gate in gates),
    ]
    return "\n".join(lines) + "\n"


def _read_arguments(arguments: Sequence[str]) -> dict[str, str]:
    given: dict[str, str] = {}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        if argument == "--" and not rest:
            break
        if not argument.startswith("-") or argument in ("-", "--"):
            raise FlagError(f"unexpected argument {argument!r}: every setting is a flag (see --help)")
        stripped = argument[2:] if argument.startswith("--") else argument[1:]
        name, separator, value = stripped.partition("=")
        if name in ("help", "h", "version"):
            if value.lower() not in ("false", "f", "0"):
                given["version" if name == "version" else "help"] = "true"
            continue
        flag = find_flag(name)
        if flag is None:
            raise FlagError(f"unknown flag --{name}{_suggestion(name)}")
        if not separator:
            if not (flag.is_switch or rest):
                raise FlagError(f"--{name} needs a value")
            value = "true" if flag.is_switch else rest.pop(0)
        if flag.name == "feature-gates" and flag.name in given:
            value = f"{given[flag.name]},{value}"  # the only flag whose values add up
        given[flag.name] = value
    return given


def _suggestion(name: str) -> str:
    import difflib  # needed only if a flag is misspelt

    close = difflib.get_close_matches(name, FLAGS, n=1)
    return f"; did you mean --{close[0]}?" if close else ""
