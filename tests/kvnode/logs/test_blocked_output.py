"""The reader of a member's stderr has stopped."""

import json
import os
import subprocess
import sys

from kvclient.sync import Client
from kvnode.logs.streams import LIMIT_BYTES
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S

LINES = 3 * LIMIT_BYTES // 1000
CHATTY = f"""
import sys
from kvnode.logs import streams
streams.LAST_LINES_S = float(sys.argv[1])
with streams.queued_output():
    for number in range({LINES}):
        sys.stderr.write(f"{{number:999}}\\n")
    print("last words", file=sys.stderr)
    print(streams.dropped_lines())
"""


def chatty(waits_s):
    command = [sys.executable, "-c", CHATTY, str(waits_s)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def test_old_lines_are_dropped_and_counted_but_the_last_words_arrive():
    with chatty(DEADLINE_S) as process:
        dropped = int(process.stdout.readline())
        lines = process.stderr.read().splitlines()
    numbers = [int(line) for line in lines if line.strip().isdecimal()]
    warnings = sum(line.startswith("dropped log lines") for line in lines)
    assert numbers == sorted(numbers)
    assert "last words" in lines
    assert warnings
    assert LINES / 2 < dropped <= LINES - len(numbers) + 100  # dropped warnings count too


def test_a_process_ends_although_nobody_reads():
    with chatty(0.01) as process:
        assert process.wait(DEADLINE_S) == 0


def test_a_member_serves_and_loses_no_audit_record(tmp_path, start):
    reader, writer = os.pipe()

    class Piped(MemberProcess):
        def _spawn(self, argv, log):
            return subprocess.Popen(argv, stdout=log, stderr=writer)

    flags = {"audit-log": "-", "warning-unary-request-duration": "1us", "unsafe-no-fsync": "true"}
    member = start(Piped("m", tmp_path, flags=flags))
    os.close(writer)
    keys = [f"{number:010000}" for number in range(50)]  # their records overfill the pipe
    with Client(member.client_url) as client:
        for key in keys:
            client.put(key, "")
    assert member.passes("/livez")
    assert "\nkvnode_log_lines_dropped_total 0" in member.http_get("/metrics")[1]
    with os.fdopen(reader) as pipe:
        records = map(json.loads, pipe)  # no line splits another
        audited = (record["request"]["key"] for record in records if "key" in record.get("request", ()))
        assert [next(audited) for _ in keys] == keys
