"""How the keys of settings become the fields of a pydantic model."""

import json
import math
import random
import re
import threading
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import pytest
import yaml
from kvclient import Record
from kvclient._recipes.settings import LastGood
from kvclient._recipes.state import State
from kvclient.sync import Client
from kvtest.effort import effort
from pydantic import (
    VERSION,
    AfterValidator,
    AliasChoices,
    AliasPath,
    AnyUrl,
    BaseModel,
    BeforeValidator,
    ByteSize,
    ConfigDict,
    Field,
    FilePath,
    IPvAnyAddress,
    Json,
    JsonValue,
    MongoDsn,
    PostgresDsn,
    PrivateAttr,
    RootModel,
    SecretStr,
    create_model,
    field_validator,
    model_validator,
)
from pydantic.alias_generators import to_camel
from pydantic_settings import BaseSettings
from typing_extensions import TypedDict


def state_of(keys):
    values = {name: value.encode() if isinstance(value, str) else value for name, value in keys.items()}
    return State({name: Record(f"s/{name}", value, 1, 1, 1, 0) for name, value in values.items()}, 1)


def read(model, keys):
    return LastGood("s/", model).take(state_of(keys))


def field(kind, default, keys):
    """The value of a model's only field, ``x``."""
    return read(create_model("One", x=(kind, default)), keys).x


class Level(Enum):
    LOW = 1
    HIGH = 2


class Documents:
    """Makes a random type, and a function that makes documents for it."""

    NAMES = ("0", "1", "2", "10", "a", "host", "größe", "a b", "a.b")
    TEXTS = ("", "a", "no", "010", "1.10", "[]", "{}", "null", "true", "two\nlines\n", " ä ", '{"a": 1}')

    def __init__(self, rng):
        self.rng = rng

    def scalar(self):
        rng = self.rng
        return rng.choice(
            [
                (str, lambda: rng.choice(self.TEXTS)),
                (int, lambda: rng.choice([0, -1, rng.getrandbits(70)])),
                (float, lambda: rng.choice([0.5, -3, 1e-7, rng.random()])),
                (bool, lambda: rng.random() < 0.5),
                (Literal["a", 1, 2], lambda: rng.choice(["a", 1, 2])),
                (Level, lambda: rng.choice([1, 2])),
            ]
        )

    def any(self, depth):
        rng = self.rng
        form = rng.choice(["scalar", "list", "set", "pair", "dict", "optional", "model", "union"])
        if not depth or form == "scalar":
            return self.scalar()
        if form == "model":
            return self.model(depth - 1)
        kind, make = self.scalar() if form == "set" else self.any(depth - 1)

        def items():
            return [make() for _ in range(rng.choice([0, 1, 2, 12 if depth == 1 else 3]))]

        if form == "list":
            return rng.choice([list[kind], tuple[kind, ...], Sequence[kind], deque[kind]]), items
        if form == "set":
            return rng.choice([set, frozenset])[kind], items
        if form == "pair":
            other, make_other = self.any(depth - 1)
            return tuple[kind, other], lambda: [make(), make_other()]
        if form == "dict":
            return dict[str, kind], lambda: {name: make() for name in self.NAMES[: rng.randrange(10)]}
        if form == "union":
            return list[kind] | int, lambda: rng.choice([items(), 7])
        return kind | None, make

    def model(self, depth):
        rng = self.rng
        fields, makers = {}, {}
        for number, key in enumerate(rng.sample(self.NAMES, rng.randint(1, 4))):
            kind, make = self.any(depth)
            is_required = rng.random() < 0.6
            fields[f"field_{number}"] = kind, Field(... if is_required else None, alias=key)
            makers[key] = make, is_required

        def document():
            found = {key: make() for key, (make, must) in makers.items() if must or rng.random() < 0.7}
            return found | ({"stray": [1, {"a": 2}]} if rng.random() < 0.2 else {})

        return create_model("Model", **fields), document


@pytest.mark.parametrize(("suffix", "dump"), [("json", json.dumps), ("yaml", yaml.safe_dump)])
def test_settings_equal_the_model_of_an_imported_document(
    single, kvctl, space, tmp_path, seed_offset, suffix, dump
):
    print("seed", seed := f"{suffix}-{seed_offset + 1}")
    models = [Documents(random.Random(f"{seed}-{number}")).model(3) for number in range(effort(150))]
    documents = {f"n{number}": make() or {"stray": 1} for number, (_, make) in enumerate(models)}
    (file := tmp_path / f"file.{suffix}").write_text(dump(documents))
    done = kvctl("import", str(file), "--under", space, "--nulls=text", "--yes")
    assert done.code == 0, done.error_text
    refused = 0
    with Client(single.endpoints) as kv:
        for (model, _), (name, document) in zip(models, documents.items(), strict=True):
            try:
                with kv.settings(f"{space}{name}/", model) as settings:
                    assert settings.current == model.model_validate(document), document
            except ValueError as error:
                assert re.search("may be None or text|name has a slash", str(error)), document  # noqa: PT017
                refused += 1
    assert refused < len(models) / 4


class Item(BaseModel):
    limit: int = 1


class Open(BaseModel, extra="allow"):
    pass


def loose_document(rng):
    """Return a type that takes several kinds of values, and a value for it."""
    texts = ("blue", "10.0.0.1", "5s", "a/b", "", "false", "5", "null", "no", "[]", "{}", "1e3", "2026-01-02")

    def scalar():
        return rng.choice([None, True, False, 0, -7, 1.5, 1e-9, 1e30, *texts, *texts[:5]])

    def mapping(make):
        return {name: make() for name in rng.sample(["a", "b", "c", "0", "/login", "d/e"], rng.randint(0, 2))}

    def anything():
        return rng.choice([scalar, scalar, scalar, lambda: [scalar()], lambda: mapping(scalar), list])()

    return rng.choice(
        [
            *((kind, anything()) for kind in (Any, JsonValue)),
            *((kind, mapping(anything)) for kind in (dict, dict[str, Any], dict[str, JsonValue], Open)),
            (list[Any], [anything()]),
            (dict[str, int], mapping(lambda: 10)),
            (dict[str, Item], mapping(lambda: rng.choice([{}, {"limit": 5}]))),
            *((kind | None, rng.choice([None, *texts])) for kind in (str, SecretStr)),
            (int | str, rng.choice([5, *texts])),
            (str | bool, rng.choice([False, *texts])),
            (float | str | None, rng.choice([None, 0.5, *texts])),
            (list[str] | str, rng.choice([[], ["a"], *texts])),
            (list[str] | dict[str, str], rng.choice([[], ["a"], mapping(lambda: "blue")])),
        ]
    )


@pytest.mark.parametrize(("suffix", "dump"), [("json", json.dumps), ("yaml", yaml.safe_dump)])
@pytest.mark.sample(2)
def test_a_value_arrives_as_its_file_meant_it_or_is_refused_with_its_key(
    single, kvctl, space, tmp_path, seed_offset, suffix, dump
):
    print("seed", seed := f"{suffix}-{seed_offset}")
    rng, accepted, count = random.Random(seed), 0, effort(600)
    with Client(single.endpoints) as kv:
        for number in range(count):
            kind, value = loose_document(rng)
            model, prefix = create_model("One", x=(kind, "default")), f"{space}{number}/"
            (file := tmp_path / f"file.{suffix}").write_text(dump({"x": value}))
            done = kvctl("import", str(file), "--under", prefix, "--nulls=text", "--yes")
            if done.code:
                assert "'/login' would lose its slash" in done.error_text
                continue
            try:
                with kv.settings(prefix, model) as settings:
                    assert settings.current == model.model_validate({"x": value}), (kind, value)
                accepted += 1
            except ValueError as error:
                assert f"{prefix}x" in str(error), (kind, value)  # noqa: PT017
    assert accepted > count / 5


def test_a_field_of_json_or_with_a_validator_reads_any_text():
    assert field(dict[str, Json[Any]], {}, {"x/a": "false", "x/b": '"false"'}) == {"a": False, "b": "false"}
    assert field(Annotated[Any, BeforeValidator(json.loads)], None, {"x": "5"}) == 5
    assert field(int | float | bool, 0, {"x": "1.5"}) == 1.5


def test_a_class_whose_sources_leave_out_the_keys_is_refused():
    class OwnSources(BaseSettings):
        value: int = 1

        @classmethod
        def settings_customise_sources(cls, _, env_settings, **_others):
            return (env_settings,)

    with pytest.raises(ValueError, match="OwnSources would ignore all keys"):
        read(OwnSources, {})


def test_an_imported_null_is_none_or_refused_if_the_field_takes_text(single, kvctl, space, tmp_path):
    class Nulls(BaseModel):
        limit: int | None = 3
        ratio: float | bool | None = 0.5
        url: AnyUrl | None = AnyUrl("http://a")
        tls: Tls | None = Tls()
        level: Level | None = Level.LOW
        ports: list[int | None] | None = []

    text = "{limit: null, ratio: ~, url: null, tls: null, level: null, ports: [1, null]}"
    (file := tmp_path / "file.yaml").write_text(text)
    done = kvctl("import", str(file), "--under", space, "--nulls=text", "--yes")
    assert done.code == 0, done.error_text
    with Client(single.endpoints) as kv, kv.settings(space, Nulls) as settings:
        assert settings.current == Nulls.model_validate(yaml.safe_load(text))
    for kind in str | None, int | str | None, Literal["null"] | None, SecretStr | None:
        with pytest.raises(ValueError, match="s/x: this may be None or text"):
            field(kind, None, {"x": "null"})
    assert field(str | None, None, {"x": "~"}) == "~"
    assert field(str | Literal["off"], "on", {"x": "off"}) == "off"
    with pytest.raises(ValueError, match="s/x: Input should be a valid integer, unable to parse"):
        field(int, 3, {"x": "null"})


class Tls(BaseModel):
    cert: Path = Path("cert")
    key: SecretStr = SecretStr("")


class Db(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")
    user: str = Field(alias="userName")
    port: int = 5432
    wait_ms: Annotated[int, AfterValidator(lambda seconds: seconds * 1000)] = 0
    zones: Json[list[str]] = []
    pool: int = Field(1, validation_alias=AliasChoices(AliasPath("pool", "size"), "poolSize"))
    stamp: float = Field(default_factory=random.random)
    tls: Tls = Tls()


PROD = Db(userName="shop", zones='["a"]', poolSize=9, tls=Tls(key="hunter2"))


@pytest.mark.parametrize("default", [PROD, Field(default_factory=lambda: PROD)], ids=["value", "factory"])
@pytest.mark.parametrize("kind", [Db, Db | None, Db | str], ids=["plain", "optional", "union"])
def test_an_edit_of_a_nested_model_changes_only_its_field(kind, default):
    assert field(kind, default, {"x/port": "1"}) == PROD.model_copy(update={"port": 1})
    tls = Tls(cert="new", key="hunter2")
    assert field(kind, default, {"x/tls/cert": "new"}) == PROD.model_copy(update={"tls": tls})
    assert field(kind, default, {"x/poolSize": "2"}) == PROD.model_copy(update={"pool": 2})


def test_dataclasses_typed_dicts_and_items_keep_their_other_fields_too():
    @dataclass
    class Plain:
        host: str
        port: int = 1

    class Typed(TypedDict):
        host: str
        port: int

    class Item(BaseModel):
        plain: Plain = Plain("prod")

    assert field(Plain, Plain("prod"), {"x/port": "2"}) == Plain("prod", 2)
    assert field(Json[Plain], Plain("prod"), {"x/port": "2"}) == Plain("prod", 2)
    assert field(Typed, {"host": "prod", "port": 1}, {"x/port": "2"}) == {"host": "prod", "port": 2}
    assert field(list[Item], [], {"x/0/plain/port": "2"}) == [Item(plain=Plain("prod", 2))]


def test_a_default_of_a_subclass_keeps_its_values():
    class Local(BaseModel):
        host: str = "local"
        port: int = 1

    class Prod(Local):
        host: str = "prod"

    class Regional(Local):
        region: str

    for default in Prod(), Prod(host="prod"), Regional(host="prod", region="eu"):
        assert field(Local, default, {"x/port": "2"}) == Local(host="prod", port=2)


def test_a_default_keeps_its_values_under_generated_aliases():
    class Camel(BaseModel, alias_generator=to_camel):
        max_size: int = 1

    @dataclass
    class Pool:
        max_size: int = 1
        min_size: int = 0

    class Encoded(BaseModel):
        pool: Json[Camel]
        port: int = 1

    model = create_model("One", __base__=Camel, pool=(Pool, Pool(max_size=7)))
    assert read(model, {"pool/minSize": "2"}).pool == Pool(7, 2)
    assert field(Encoded, Encoded(pool='{"maxSize": 7}'), {"x/port": "2"}).pool.max_size == 7


def test_an_edit_keeps_values_that_differ_from_their_own_copies():
    class Connected(BaseModel):
        host: str = "local"
        _connection: object = PrivateAttr(default_factory=object)

    class Odd(BaseModel):
        port: int = 1
        ratio: float = 0
        hooks: list[Any] = []
        db: Connected = Field(default_factory=Connected)

    found = field(Odd, Odd(ratio="nan", hooks=[object()], db=Connected(host="prod")), {"x/port": "2"})
    assert (found.port, math.isnan(found.ratio), len(found.hooks), found.db.host) == (2, True, 1, "prod")


def test_a_default_that_its_validator_refuses_needs_a_key():
    class Mail(BaseModel):
        to: Annotated[list[str], BeforeValidator(lambda text: text.split(","))] = []
        ports: list[int] = []

    default = Mail(to="a,b", ports=[1])
    with pytest.raises(ValueError, match=r"invalid: s/x/to: this key is needed[^;]*$"):
        field(Mail, default, {"x/ports/0": "25"})
    assert field(Mail, default, {"x/to": "c,d"}) == Mail(to="c,d", ports=[1])
    assert field(Mail, Mail(), {"x/ports/0": "25"}) == Mail(ports=[25])


class After(BaseModel):
    host: str = "local"
    port: int = 1
    url: str = ""

    @model_validator(mode="after")
    def derive(self):
        self.url = self.url or f"{self.host}:{self.port}"
        return self


class Before(BaseModel):
    host: str = "local"
    port: int = 1
    url: str = ""

    @model_validator(mode="before")
    @classmethod
    def derive(cls, values):
        return {"url": f"{values.get('host', 'local')}:{values.get('port', 1)}", **values}


class Factory(BaseModel):
    host: str = "local"
    port: int = 1
    url: str = Field(default_factory=lambda values: f"{values['host']}:{values['port']}")


@dataclass
class PostInit:
    host: str = "local"
    port: int = 1
    url: str = ""

    def __post_init__(self):
        self.url = self.url or f"{self.host}:{self.port}"


FACTORIES_GET_FIELDS = pytest.mark.skipif(
    tuple(map(int, VERSION.split(".")[:2])) < (2, 10), reason="pydantic gives a default_factory no argument"
)


@pytest.mark.parametrize("kind", [After, Before, pytest.param(Factory, marks=FACTORIES_GET_FIELDS), PostInit])
def test_a_field_that_the_model_computes_follows_an_edit(kind):
    edit = {"x/port": "2"}
    assert field(kind, Field(default_factory=kind), edit).url == "local:2"
    assert field(kind, kind(host="prod"), edit).url == "prod:2"
    assert field(kind, kind(url="chosen"), edit).url == "chosen"


def test_each_further_item_of_a_list_costs_one_validation_of_its_nested_model():
    made = []

    class Counted(After):
        def model_post_init(self, _):
            made.append(self)

    item = create_model("Item", db=(Counted, Counted(host="prod")))

    def validations(items):
        made.clear()
        found = field(list[item], [], {f"x/{number}/db/port": "2" for number in range(items)})
        assert [each.db.url for each in found] == ["prod:2"] * items
        return len(made)

    assert validations(51) - validations(1) == 50


def test_an_edit_keeps_values_that_could_not_be_copied_or_were_never_validated():
    class Odd(BaseModel, extra="allow"):
        port: int = 1
        name: str = Field(default_factory=str, min_length=1)
        locks: dict = Field(default_factory=lambda: {"a": threading.Lock()})

    default = Odd(sslmode="require")
    found = field(Odd, Field(default_factory=lambda: default), {"x/port": "2"})
    assert found == default.model_copy(update={"port": 2})
    assert found.sslmode == "require"


def test_a_check_across_fields_sees_the_values_of_the_default():
    class Span(BaseModel):
        low: int = 0
        high: int = 100

        @field_validator("high")
        @classmethod
        def check(cls, high, info):
            if high < info.data["low"]:
                raise ValueError("below low")
            return high

    with pytest.raises(ValueError, match="s/x/high: Value error, below low"):
        field(Span, Span(high=5), {"x/low": "7"})


def test_a_union_keeps_its_default_until_the_tag_changes():
    class Disk(BaseModel, extra="forbid"):
        kind: Literal["disk"] = "disk"
        path: str = ""
        size: int = 0

    class Bucket(BaseModel, extra="forbid"):
        kind: Literal["bucket"] = "bucket"
        size: int = 0

    for kind in Bucket | Disk, Annotated[Bucket | Disk, Field(discriminator="kind")]:
        assert field(kind, Disk(path="/data"), {"x/size": "1"}) == Disk(path="/data", size=1)
        assert field(kind, Disk(path="/data"), {"x/kind": "bucket"}) == Bucket()


NUMBERED = {"x/0": "a", "x/1": "b"}


@pytest.mark.parametrize(
    ("kind", "default", "expected"),
    [
        (list[str], ["c", "d", "e"], ["a", "b"]),
        (Json[list[str]], [], ["a", "b"]),
        (RootModel[list[str]], None, RootModel[list[str]](["a", "b"])),
        (dict[int, str], {5: "c"}, {0: "a", 1: "b"}),
        (Annotated[list[str], BeforeValidator(sorted)], [], ["a", "b"]),
    ],
)
def test_the_field_decides_whether_numbered_keys_are_a_list(kind, default, expected):
    assert field(kind, default, NUMBERED) == expected


def test_a_function_gets_folders_as_dicts():
    assert read(lambda values: values, NUMBERED) == {"x": {"0": "a", "1": "b"}}


def test_a_list_closes_the_gap_of_a_deleted_item_but_a_pair_names_it():
    assert field(list[str], [], {"x/1": "a", "x/10": "c", "x/2": "b"}) == ["a", "b", "c"]
    with pytest.raises(ValueError, match="s/x/7: Input should be a valid integer"):
        field(list[int], [], {"x/0": "1", "x/7": "many"})
    with pytest.raises(ValueError, match="s/x/0: this item is missing"):
        field(tuple[str, str], None, {"x/1": "a", "x/2": "b"})
    with pytest.raises(ValueError, match="s/x: Input should be a valid list"):
        field(list[str], [], {"x/0": "a", "x/name": "c"})


@pytest.mark.parametrize(
    "kind", [PostgresDsn, MongoDsn, IPv4Address, IPvAnyAddress, FilePath, ByteSize, UUID, Decimal, date]
)
def test_null_is_none_for_every_optional_type_that_refuses_the_text(kind):
    assert field(kind | None, 1, {"x": "null"}) is None
    assert field(list[kind | None] | int, 1, {"x/3": "~"}) == [None]
    with pytest.raises(ValueError, match="s/x: "):
        field(kind, 1, {"x": "null"})


@pytest.mark.parametrize("kind", [int, Decimal, date, UUID])
def test_null_is_none_even_where_no_error_would_name_its_key(kind):
    class Aliased(BaseModel, loc_by_alias=False):
        value: kind | None = Field(alias="x")

    assert read(Aliased, {"x": "null"}).value is None
    assert field(list[kind | None] | list[str], [], {"x/0": "null"}) == [None]


@pytest.mark.parametrize("mode", ["before", "after"])
def test_null_works_beside_a_validator_that_reads_other_fields(mode):
    class Limits(BaseModel):
        is_on: bool = True
        size: int | None = 1
        name: str | None = ""

        @field_validator("size", "name", mode=mode)
        @classmethod
        def only_if_on(cls, value, info):
            return value if info.data["is_on"] else None

    assert read(Limits, {"size": "null", "name": "~"}) == Limits(size=None, name="~")


def test_a_converted_default_is_never_put_back_unchecked():
    class Span(BaseModel):
        low: int = 0
        high: Annotated[int, AfterValidator(lambda seconds: seconds * 1000)] = 0

        @model_validator(mode="after")
        def check(self):
            assert self.low <= self.high
            return self

    default = Span(low=1, high=5)
    with pytest.raises(ValueError, match="s/x/high: this key is needed"):
        field(Span, default, {"x/low": "9000"})
    assert field(Span, default, {"x/high": "7"}) == Span(low=1, high=7)


def test_a_derived_choice_follows_an_edit_which_is_validated_once():
    calls = []

    class Log(BaseModel):
        stage: str = "dev"
        level: Literal["DEBUG", "ERROR"] = "DEBUG"

        @model_validator(mode="before")
        @classmethod
        def derive(cls, values):
            calls.append(values)
            return {"level": "ERROR" if values.get("stage") == "prod" else "DEBUG", **values}

    last_good = LastGood("s/", create_model("One", log=(Log, Log())))
    assert last_good.take(state_of({"log/stage": "test"})).log.level == "DEBUG"
    calls.clear()
    assert last_good.take(state_of({"log/stage": "prod"})).log.level == "ERROR"
    assert calls == [{"stage": "prod"}]


@pytest.mark.parametrize("schema", [{}, {"type": "model", "renamed": {}}, {"type": "new"}, None])
def test_plain_keys_work_if_pydantic_changes_its_schema(schema):
    model = create_model("One", size=(int, 1), tls=(Tls, Tls(cert="own")))
    model.__pydantic_core_schema__ = schema
    assert read(model, {"size": "2"}).size == 2
    with pytest.raises(ValueError, match="s/tls: with this version of pydantic"):
        read(model, {"tls/key": "new"})


def test_a_model_may_contain_itself():
    class Tree(BaseModel):
        children: list["Tree"] = []

    assert read(Tree, {"children/0/children/0": "{}"}) == Tree(children=[Tree(children=[Tree()])])


class App(BaseModel):
    debug: bool = False
    tls: Tls = Tls()


def test_keys_without_a_field_change_nothing_and_are_logged_once(caplog):
    strays = {"DEBUG": "1", "icon": b"\xff", "notes": "", "notes/a": "", "tls.cert": "", "tls/crt": b"\xff"}
    last_good = LastGood("s/", App)
    assert last_good.take(state_of(strays)) == App()
    assert last_good.take(state_of(strays | {"debug": "1"})) == App(debug=True)
    last_good.take(state_of(strays | {"debgu": "1"}))
    logged = [message.rpartition(": ")[2] for message in caplog.messages]
    assert logged == [", ".join(f"s/{name}" for name in strays), "s/debgu"]


def test_a_model_that_takes_or_forbids_any_key_ignores_none(caplog):
    class Renames(App):
        @model_validator(mode="before")
        @classmethod
        def rename(cls, values):
            return {"debug": values["verbose"]}

    class Allows(App, extra="allow"):
        pass

    class Forbids(App, extra="forbid"):
        pass

    assert (read(Renames, {"verbose": "1"}).debug, read(Allows, {"verbose": "a"}).verbose) == (True, "a")
    assert not caplog.messages
    with pytest.raises(ValueError, match="s/verbose: Extra inputs"):
        read(Forbids, {"verbose": "1"})
    for model in Renames, Allows, Forbids, lambda values: values:
        with pytest.raises(ValueError, match="s/verbose: the value is not UTF-8"):
            read(model, {"verbose": b"\xff"})


@pytest.mark.parametrize("model", [App, lambda values: {"true": True}[values["debug"]]])
@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ("true\n", "ends with a line break"),
        ("true\r\n", "ends with a line break"),
        ("tr\nue", "has a line break"),
        ("\ufefftrue", "begins with a byte order mark"),
        ("true".encode("utf-16"), "begins with a byte order mark"),
    ],
)
def test_a_refused_value_names_its_invisible_characters(model, value, hint):
    with pytest.raises(ValueError, match=f"the value of s/debug {hint}"):
        read(model, {"debug": value})
