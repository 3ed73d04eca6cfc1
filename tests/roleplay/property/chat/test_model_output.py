"""Generated responses for the parser of model output."""

from hypothesis import given, settings
from hypothesis import strategies as st

from agent.roleplay.chat.completions.model_output import ModelOutput
from tests.harness.completions import event


@settings(derandomize=True, deadline=None)
@given(st.lists(st.text()), st.binary(), st.sampled_from([b"\n", b"\r\n"]), st.integers(1, 300))
def test_any_split_gives_the_same_bytes_and_text(texts, noise, newline, size):
    events = [event(choices=[{"delta": {"content": text}}, {"index": 1, "delta": {"content": "other"}}]) for text in texts]
    stream = b"data: %b\n\n" % noise + b"".join([*events, b"data: [DONE]\n\n"]).replace(b"\n", newline)
    output = ModelOutput()
    relayed = [b"".join(output.read_events(stream[start : start + size])) for start in range(0, len(stream), size)]
    assert b"".join(relayed) == stream
    assert "".join(output.new_text) == "".join(texts) and output.is_complete


@settings(derandomize=True, deadline=None)
@given(st.lists(st.tuples(st.text() | st.just("[DONE]"), st.integers(0, 300))), st.sampled_from([b"\n", b"\r\n"]))
def test_deferred_events_keep_their_order(cut_texts, newline):
    output = ModelOutput()
    for text, cut in cut_texts:
        whole = event(choices=[{"delta": {"content": text}}]).replace(b"\n", newline)
        for piece in filter(None, (whole[:cut], whole[cut:])):
            if not output.defer(piece):
                output.read_events(piece)
    output.read_deferred()
    assert "".join(output.new_text) == "".join(text for text, _ in cut_texts)
    assert not output.is_done and not output.defer(b"data: [DONE]\n\n")
