"""Patroni: two PostgreSQL servers. A lease in the store decides which of them accepts writes."""

import contextlib
import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

from kvtest.apps.work import free_port, repeat, running, wait_until

HOST = "127.0.0.1"
INSERT = "INSERT INTO trial DEFAULT VALUES RETURNING number"
REPLICAS = "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'pg2'"


class Server:
    """One PostgreSQL server with its Patroni."""

    def __init__(self, name: str, endpoints: list[str]) -> None:
        self.port = free_port()
        self._data = Path(name).absolute()
        self._config = Path(f"{name}.json")  # JSON is YAML, too.
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))
        address, rest_address = f"{HOST}:{self.port}", f"{HOST}:{free_port()}"
        config = {
            "scope": "trial",
            "name": name,
            "restapi": {"listen": rest_address, "connect_address": rest_address},
            "etcd3": {"hosts": endpoints},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 5, "retry_timeout": 5},
                "initdb": [{"encoding": "UTF8"}, "no-sync"],
                "pg_hba": [f"host {databases} all {HOST}/32 trust" for databases in ("all", "replication")],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "pgpass": f"{self._data}.pgpass",
                "data_dir": str(self._data),
                "bin_dir": str(programs),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "rep"}},
                "parameters": {"unix_socket_directories": ""},
            },
        }
        self._config.write_text(json.dumps(config))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        # PostgreSQL refuses to run as root. `unshare` maps root to user 1, also for root's files.
        user = ["unshare", "--map-user=1", "--map-group=1"] if os.geteuid() == 0 else []
        command = [*user, str(Path(sys.executable).with_name("patroni")), str(self._config)]
        try:
            with running(command) as self._patroni:
                yield
        finally:
            self.kill()

    def kill(self) -> None:
        """Kill both processes. If Patroni isn't running any more, it has stopped PostgreSQL itself."""
        self._patroni.kill()
        file = self._data / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(file.read_text().split()[0]), signal.SIGKILL)
            file.unlink()


def run(endpoints: list[str]) -> None:
    import psycopg2

    first, second = Server("pg1", endpoints), Server("pg2", endpoints)

    def execute(statement: str) -> int:
        """Run the statement on the server that accepts writes. Return the number that it answers."""
        address = f"host={HOST},{HOST} port={first.port},{second.port} target_session_attrs=read-write"
        connection = psycopg2.connect(f"{address} connect_timeout=5 user=postgres dbname=postgres")
        with contextlib.closing(connection), connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return int(cursor.fetchone()[0])

    with first.running():
        wait_until(lambda: execute("CREATE TABLE trial (number serial); SELECT 1"), "a server takes writes")
        with second.running():
            wait_until(lambda: execute(REPLICAS), "the other server is its replica")
            done = repeat(lambda: execute(INSERT))
            kept = execute("SELECT count(*) FROM trial")
            if kept < done:
                sys.exit(f"only {kept} of {done} rows are left")
            first.kill()
            wait_until(lambda: execute(INSERT), "the replica takes over from a dead primary")
