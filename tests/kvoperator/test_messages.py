"""A long message never ends in a part of a command."""

import pytest
import yaml
from kvoperator.model.conditions import MAX_MESSAGE_LENGTH, ConditionType, Reason, condition
from kvoperator.model.messages import shortened
from kvtest.documents import ROOT

COMMANDS = ("kubectl kv adopt demo -n apps", "kubectl delete pvc data-demo-0 data-demo-10 -n apps")
MESSAGE = f"data is left. To continue: {COMMANDS[0]}. To begin without data: {COMMANDS[1]}"


def test_a_command_is_whole_or_left_out_at_any_limit() -> None:
    for limit in range(20, len(MESSAGE)):
        text = shortened(MESSAGE, limit)
        assert len(text) <= limit
        assert text.endswith("(cut off)")
        assert text.count("kub") == sum(f"{command}. " in text for command in COMMANDS)
    assert shortened(MESSAGE, len(MESSAGE)) == MESSAGE


def test_a_condition_keeps_its_commands_after_a_long_cause() -> None:
    message = "a long cause; " * 300 + MESSAGE
    assert condition(ConditionType.READY, False, Reason.REFUSED, message, generation=1).message == message


@pytest.mark.parametrize("kind", ["kvclusters", "kvsnapshots", "kvusers"])
def test_the_crds_accept_the_longest_message(kind: str) -> None:
    text = (ROOT / f"crds/{kind}.kvcluster.dev.yaml").read_text()
    for version in yaml.load(text, yaml.CSafeLoader)["spec"]["versions"]:
        status = version["schema"]["openAPIV3Schema"]["properties"]["status"]["properties"]
        message = status["conditions"]["items"]["properties"]["message"]
        assert message.get("maxLength", MAX_MESSAGE_LENGTH) >= MAX_MESSAGE_LENGTH
