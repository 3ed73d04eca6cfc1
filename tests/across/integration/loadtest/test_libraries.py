"""In the comparisons with libraries, both contenders do the same work."""

from opentelemetry.proto.trace.v1.trace_pb2 import Span
from pycrdt import Doc, Text

from loadtest.libraries import otlp, typing_session, yjs


def test_both_encoders_produce_the_same_span():
    assert Span.FromString(otlp.ours()()) == Span.FromString(otlp.library()())


def test_both_rooms_hold_the_same_text(monkeypatch):
    monkeypatch.setattr(typing_session, "EDITS", 500)
    updates = typing_session.updates()
    texts = []
    for room in (yjs.OurRoom(), yjs.LibraryRoom()):
        room.apply(updates)
        document = Doc({"text": Text()})
        document.apply_update(room.snapshot())
        texts.append(str(document["text"]))
    assert texts[0] == texts[1] != ""
