"""Peer authentication, without sockets."""

import os

import pytest

from agent.runtime.peers.handshake import Handshake, key_name
from agent.runtime.peers.wire import MAGIC, VERSION, Hello, PeerError, encode_hello

KEY, OTHER, THIRD = bytes(range(32)), bytes(range(1, 33)), bytes(range(2, 18))


def meet(first: Handshake, second: Handshake) -> None:
    """Exchange messages until both sides are idle."""
    to_second, to_first = first.start(), second.start()
    while to_second or to_first:
        answers = [answer for body in to_second for answer in second.take(body)]
        to_second = [answer for body in to_first for answer in first.take(body)]
        to_first = answers


def pair(
    ours: tuple[bytes, ...] = (KEY,), theirs: tuple[bytes, ...] = (KEY,), clusters: tuple[str, str] = ("blue", "blue")
) -> tuple[Handshake, Handshake]:
    return Handshake(clusters[0], "a", ours, initiator=True), Handshake(clusters[1], "b", theirs, initiator=False)


def test_mutual_authentication_and_encryption() -> None:
    first, second = pair()
    meet(first, second)
    assert first.done and second.done
    assert first.peer is not None and first.peer.name == "b" and second.peer is not None and second.peer.name == "a"
    assert first.sender and first.receiver and second.sender and second.receiver
    for word in (b"one", b"two"):
        sealed = first.sender.seal(word)
        assert word not in sealed
        assert second.receiver.open(sealed) == word
    assert first.receiver.open(second.sender.seal(b"back")) == b"back"


def test_replayed_reordered_or_reflected_record_is_rejected() -> None:
    first, second = pair()
    meet(first, second)
    assert first.sender and first.receiver and second.receiver
    once, then = first.sender.seal(b"once"), first.sender.seal(b"then")
    assert second.receiver.open(once) == b"once"
    with pytest.raises(PeerError, match="cannot decrypt"):
        second.receiver.open(once)
    with pytest.raises(PeerError):
        first.receiver.open(then)


def test_handshake_replay_is_rejected() -> None:
    first, second = pair()
    hello = first.start()[0]
    answer = second.take(hello)
    proof = [said for body in answer for said in first.take(body)]
    again = Handshake("blue", "b", (KEY,), initiator=False)
    again.take(hello)
    with pytest.raises(PeerError) as error:
        again.take(proof[0])
    assert error.value.reason == "not_decrypted"
    assert not again.done


@pytest.mark.parametrize(
    ("ours", "theirs", "used"),
    [
        ((KEY,), (KEY, OTHER), KEY),
        ((OTHER, KEY), (KEY, OTHER), KEY),
        ((KEY, OTHER), (OTHER,), OTHER),
        ((THIRD, OTHER), (OTHER, KEY), OTHER),
    ],
)
def test_during_a_rotation_a_key_that_both_have_is_used(ours: tuple[bytes, ...], theirs: tuple[bytes, ...], used: bytes) -> None:
    first, second = pair(ours, theirs)
    meet(first, second)
    assert first.done and second.done and first.key == second.key == used


@pytest.mark.parametrize(
    ("ours", "theirs", "clusters", "reason"),
    [
        ((KEY,), (OTHER,), ("blue", "blue"), "keys"),
        ((KEY,), (), ("blue", "blue"), "keys"),
        ((), (KEY,), ("blue", "blue"), "keys"),
        ((KEY,), (KEY,), ("blue", "green"), "label"),
    ],
)
def test_wrong_key_or_cluster_is_rejected(
    ours: tuple[bytes, ...], theirs: tuple[bytes, ...], clusters: tuple[str, str], reason: str
) -> None:
    first, second = pair(ours, theirs, clusters)
    with pytest.raises(PeerError) as error:
        meet(first, second)
    assert error.value.reason == reason
    assert not first.done and not second.done


def test_key_id_alone_does_not_authenticate() -> None:
    """An impostor that sends our key's id without having the key."""
    second = Handshake("blue", "b", (KEY,), initiator=False)
    liar = Handshake("blue", "a", (OTHER,), initiator=True)
    public = Handshake("blue", "a", (OTHER,), initiator=True)
    public.start()
    hello = Hello(MAGIC, VERSION, "blue", "a", os.urandom(32), os.urandom(32), (key_name(KEY),))
    second.take(encode_hello(hello))
    liar.start()
    with pytest.raises(PeerError):
        second.take(b"\0" * 16)
    assert not second.done


def test_plain_handshake_works_and_rejects_self() -> None:
    first, second = pair((), ())
    meet(first, second)
    assert first.done and second.done and first.sender is None
    with pytest.raises(PeerError, match="claims this agent's name"):
        Handshake("blue", "a", (), initiator=False).take(Handshake("blue", "a", (), initiator=True).start()[0])


def test_version_mismatch_is_reported() -> None:
    hello = Hello(MAGIC, VERSION + 1, "blue", "a", bytes(32))
    with pytest.raises(PeerError) as error:
        Handshake("blue", "b", (), initiator=False).take(encode_hello(hello))
    assert error.value.reason == "version"
