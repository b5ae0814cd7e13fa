"""CoreDNS: it reads addresses from the store and caches none."""

import base64
import itertools
import json
import sys
from pathlib import Path
from urllib.request import urlopen

from kvtest.apps.work import free_port, repeat, running, wait_until

CONFIG = """
trial.local:{port} {{
  bind 127.0.0.1
  etcd {{
    path /skydns
    endpoint {endpoints}
  }}
}}
"""


def run(endpoints: list[str]) -> None:
    import dns.message
    import dns.query

    urls = [f"http://{endpoint}" for endpoint in endpoints]
    port = free_port()
    Path("Corefile").write_text(CONFIG.format(port=port, endpoints=" ".join(urls)))
    numbers = itertools.count(1)

    def change_and_ask() -> bool:
        number = next(numbers)
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        record = {"key": "/skydns/local/trial/host", "value": json.dumps({"host": address})}
        body = {name: base64.b64encode(text.encode()).decode() for name, text in record.items()}
        urlopen(f"{urls[0]}/v3/kv/put", json.dumps(body).encode(), timeout=30).close()
        query = dns.message.make_query("host.trial.local", "A")
        response = dns.query.udp(query, "127.0.0.1", timeout=30, port=port)
        answers = [item.address for answer in response.answer for item in answer]
        if answers != [address]:
            raise ValueError(f"the name has the addresses {answers}, not {address}")
        return True

    with running([str(Path(sys.executable).with_name("coredns"))]):
        wait_until(change_and_ask, "CoreDNS answers")
        repeat(change_and_ask)
