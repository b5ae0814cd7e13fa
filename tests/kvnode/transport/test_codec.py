"""Encoding and decoding of Raft messages."""

from itertools import count as count_from

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvnode.raft import messages as m
from kvnode.raft.types import (
    ConfChange,
    ConfChangeKind,
    ConfState,
    Entry,
    EntryKind,
    MemberId,
    SnapshotMetadata,
)
from kvnode.transport.codec import MessageError, decode_message, encode_message

u64 = st.integers(0, 2**64 - 1)
ids = u64.map(MemberId)
head = (ids, ids, u64)
data = st.binary(max_size=200)
groups = st.lists(ids, max_size=4).map(tuple)


@st.composite
def append_entries(draw: st.DrawFn) -> m.AppendEntries:
    prev_index = draw(st.integers(0, 2**63))
    parts = draw(st.lists(st.tuples(st.sampled_from(list(EntryKind)), data), max_size=5))
    # In a log, terms never decrease, and none is higher than that of the leader.
    count = len(parts) + 2
    prev_term, *terms, term = sorted(draw(st.lists(u64, min_size=count, max_size=count)))
    entries = tuple(
        Entry(entry_term, index, kind, body)
        for index, entry_term, (kind, body) in zip(count_from(prev_index + 1), terms, parts, strict=False)
    )
    return m.AppendEntries(
        draw(ids), draw(ids), term, prev_index, prev_term, draw(u64), entries, draw(st.booleans())
    )


messages = st.one_of(
    append_entries(),
    st.builds(m.AppendEntriesResponse, *head, u64, st.booleans(), u64, u64),
    st.builds(m.SyncNotice, *head, u64),
    st.builds(m.Heartbeat, *head, u64, data),
    st.builds(m.HeartbeatResponse, *head, data, st.booleans()),
    st.builds(m.RequestVote, *head, u64, u64, st.booleans(), st.booleans()),
    st.builds(m.RequestVoteResponse, *head, st.booleans(), st.booleans()),
    st.builds(
        m.InstallSnapshot,
        *head,
        st.builds(SnapshotMetadata, u64, u64, st.builds(ConfState, groups, groups)),
    ),
    st.builds(m.TimeoutNow, *head),
    st.builds(m.Propose, *head, st.lists(data.filter(bool), max_size=4).map(tuple)),
    st.builds(
        m.ProposeConfChange, *head, st.builds(ConfChange, st.sampled_from(list(ConfChangeKind)), ids, data)
    ),
    st.builds(m.ReadIndexRequest, *head, data),
    st.builds(m.ReadIndexResponse, *head, u64, data),
    st.builds(m.TransferLeader, *head, ids),
)


@given(messages)
def test_every_message_survives_encoding_and_decoding(message: m.Message) -> None:
    decoded = decode_message(encode_message(message))
    assert decoded == message
    assert type(decoded) is type(message)


def test_a_membership_ends_with_two_groups_that_must_be_empty() -> None:
    """Members of version 0.1.0 send and expect them."""
    metadata = SnapshotMetadata(10, 2, ConfState((MemberId(1),), (MemberId(2),)))
    encoded = encode_message(m.InstallSnapshot(MemberId(1), MemberId(2), 2, metadata))
    assert encoded.endswith(MemberId(2).to_bytes(8, "big") + bytes(8))
    with pytest.raises(MessageError, match="more than voters and learners"):
        decode_message(encoded[:-4] + b"\0\0\0\1" + bytes(8))


@pytest.mark.parametrize(("prev_term", "terms"), [(2, [1]), (2, [2, 4, 3]), (2, [6])])
def test_entries_with_impossible_terms_are_refused(prev_term: int, terms: list[int]) -> None:
    entries = tuple(Entry(term, index, EntryKind.NORMAL, b"") for index, term in enumerate(terms, 5))
    message = m.AppendEntries(MemberId(1), MemberId(2), 5, 4, prev_term, 4, entries)
    with pytest.raises(MessageError, match="follows"):
        decode_message(encode_message(message))


def test_a_truncated_entry_is_refused() -> None:
    message = m.AppendEntries(
        MemberId(1), MemberId(2), 3, 4, 3, 4, (Entry(3, 5, EntryKind.NORMAL, b"x" * 50),)
    )
    with pytest.raises(MessageError, match="runs past the end"):
        decode_message(encode_message(message)[:-1])
