"""The two rules of typed settings, on generated models, with pydantic itself as the reference.

The program gets only what the model's own validation has made. A key beats the environment, and the
environment beats the default in the code.
"""

import random
from typing import Annotated, Literal

import pytest
from kvclient import Record
from kvclient._recipes.settings import LastGood
from kvclient._recipes.state import State
from pydantic import AfterValidator, BaseModel, Field, ValidationError, create_model, model_validator
from pydantic_settings import BaseSettings

MODELS = 200
#: A type, its class's default, and values for the nested default, the environment and a key.
FIELDS = {
    "host": (str, "class", ("code", "variable", "key")),
    "low": (int, 0, (2, 30, 9000)),
    "high": (int, 50, (40, 20, 10_000)),
    "mode": (Literal["a", "b", "c", "d"], "a", ("b", "c", "d")),
    "wait_ms": (Annotated[int, AfterValidator(lambda seconds: seconds * 1000)], 0, (1, 2, 3)),
    "limit": (int | None, 1, (None, 5, 6)),
}


class Plain(BaseModel):
    pass


class Ordered(BaseModel):
    @model_validator(mode="after")
    def check(self):
        assert self.low <= self.high
        return self


class DerivesFirst(BaseModel):
    level: Literal["DEBUG", "ERROR"] = "DEBUG"

    @model_validator(mode="before")
    @classmethod
    def derive(cls, values):
        return {"level": "ERROR" if values.get("host") in ("key", "variable") else "DEBUG", **values}


class DerivesLast(BaseModel):
    url: str = ""

    @model_validator(mode="after")
    def derive(self):
        self.url = self.url or f"{self.host}:{self.low}"
        return self


class Environment(BaseSettings, env_prefix="SHOP_", env_nested_delimiter="__"):
    pass


def some(rng, source):
    return {name: values[source] for name, (_, _, values) in FIELDS.items() if rng.random() < 0.3}


def read(model, keys):
    records = {name: Record(name, str(value).encode(), 1, 1, 1, 0) for name, value in keys.items()}
    return LastGood("", model).take(State(records, 1))


@pytest.mark.parametrize("top", [BaseModel, Environment])
@pytest.mark.parametrize("base", [Plain, Ordered, DerivesFirst, DerivesLast])
def test_a_section_is_what_its_class_makes_of_keys_variables_and_default(top, base, monkeypatch, seed_offset):
    print("seed", seed := f"{top.__name__}-{base.__name__}-{seed_offset}")
    rng, accepted = random.Random(seed), 0
    for _ in range(MODELS):
        section = create_model("Db", __base__=base, **{name: each[:2] for name, each in FIELDS.items()})
        code, keys = some(rng, 0), some(rng, 2) or {"host": "key"}
        variables = some(rng, 1) if top is Environment else {}
        default = section(**code)
        declared = rng.choice([default, Field(default_factory=lambda default=default: default)])
        model = create_model("Top", __base__=top, db=(rng.choice([section, section | None]), declared))
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(f"SHOP_DB__{name.upper()}", str(value))
            try:
                found = read(model, {f"db/{name}": value for name, value in keys.items()}).db
            except ValueError as error:
                found = str(error)
        try:
            expected = section(**code | variables | keys)
        except ValidationError:
            assert isinstance(found, str), (code, variables, keys)
            continue
        if "wait_ms" in code.keys() - variables.keys() - keys.keys():  # The default has lost its input.
            assert "db/wait_ms: this key is needed" in found
        else:
            assert found == expected, (code, variables, keys)
            accepted += 1
    assert accepted > MODELS / 4


def test_files_of_variables_and_of_secrets_beat_the_default_too(tmp_path):
    class Db(BaseModel):
        host: str
        password: str
        user: str
        pool: int = 5

    (tmp_path / ".env").write_text("DB__HOST=db.prod\n")
    (tmp_path / "db").write_text('{"password": "mounted", "pool": 1}')

    class Shop(BaseSettings, env_file=tmp_path / ".env", secrets_dir=tmp_path, env_nested_delimiter="__"):
        db: Db = Db(host="localhost", password="dev", user="shop")

    assert read(Shop, {"db/pool": 20}).db == Db(host="db.prod", password="mounted", user="shop", pool=20)
