"""HTTP/2 and gRPC with no protocol configuration. A path's proxy is dialled directly, with the destination as the authority."""

import json
import queue
import subprocess

import pytest

from tests.harness.proxy.grpc_server import BLOCK, GrpcServer, call, channel, drain
from tests.harness.wait import wait_until
from tests.proxy.transparency.servers import HERE, require
from tests.proxy.transparency.topology import deploy_at

pytestmark = pytest.mark.xdist_group("transparency")


def first_hop(path):
    return path.proxy.removeprefix("http://") if path.proxy else path.address


@pytest.fixture(scope="module")
def server():
    with GrpcServer() as running:
        yield running


@pytest.fixture(scope="module")
def grpc_deployment(server, client_agent):
    with deploy_at(server.address, client_agent.url) as deployment:
        yield deployment


@pytest.fixture(scope="module")
def compare(grpc_deployment):
    """Runs a scenario with a channel on each path."""

    def on_path(scenario, path):
        with channel(first_hop(path), path.address) as stub:
            return scenario(stub)

    return lambda scenario: grpc_deployment.compare(lambda path: on_path(scenario, path))


@pytest.mark.parametrize("size", [0, 10, 2_000_000])
def test_unary_call_with_metadata(compare, size):
    metadata = [("echo-text", "a, b"), ("echo-text", "c"), ("echo-bin", b"\0\xff\r\n")]

    def scenario(stub):
        response, done = stub.unary_unary("/t.Test/Echo").with_call(b"m" * size, metadata=metadata)
        initial = [item for item in done.initial_metadata() if item.key.startswith("echo-")]
        return response == b"m" * size, initial, [item for item in done.trailing_metadata() if item.key != "x-pilotfish-identity"]

    assert compare(scenario) == (True, metadata, [*metadata, ("retry-after", "3")])


def test_server_streaming(compare):
    assert compare(lambda stub: drain(stub.unary_stream("/t.Test/Download")(b"30")) == ([BLOCK] * 30, "OK"))


@pytest.mark.parametrize("count", [0, 30])
def test_client_streaming(compare, count):
    assert compare(lambda stub: int(stub.stream_unary("/t.Test/Upload")(iter([BLOCK] * count)))) == count * len(BLOCK)


def test_bidirectional_streaming(compare):
    def scenario(stub):
        requests = queue.Queue()
        stream = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None))
        replies = [requests.put(word) or next(stream) for word in (b"a", b"b")]
        requests.put(None)
        return replies, drain(stream)

    assert compare(scenario) == ([b"A", b"B"], ([], "OK"))


@pytest.mark.parametrize("messages", [[], [b"first"]])
def test_error_status_and_details(compare, messages):
    def scenario(stub):
        stream = stub.unary_stream("/t.Test/Fail")(b"".join(messages))
        return *drain(stream), stream.details()

    assert compare(scenario) == (messages, "NOT_FOUND", "no café\n100%")


@pytest.mark.parametrize("metadata", [[], [("echo-first", "1")]], ids=["trailers-only", "trailers"])
def test_status_text_keeps_its_outer_spaces(compare, metadata):
    texts = ["not found: ", "  indented", " ", "", "tab\t"]

    def scenario(stub):
        calls = [stub.unary_unary("/t.Test/Abort").future(text.encode(), metadata=metadata) for text in texts]
        return [(call.code().name, call.details()) for call in calls]

    assert compare(scenario) == [("NOT_FOUND", text) for text in texts]


@pytest.mark.parametrize("metadata", [[], [("echo-first", "1")]], ids=["trailers-only", "trailers"])
def test_a_long_status_text_arrives_whole(grpc_deployment, metadata):
    def scenario(path):
        with channel(first_hop(path), path.address, options=[("grpc.max_metadata_size", 1_000_000)]) as stub:
            failed = stub.unary_unary("/t.Test/Abort").future(b"40000", metadata=metadata)
            return failed.code().name, len(failed.details())

    assert grpc_deployment.compare(scenario) == ("NOT_FOUND", 40_000)


def abort_with(path, text, metadata):
    with channel(first_hop(path), path.address, options=[("grpc.max_metadata_size", 4_000_000)]) as stub:
        failed = stub.unary_unary("/t.Test/Abort").future(text.encode(), metadata=metadata)
        return failed.code().name, failed.details()


@pytest.mark.parametrize("metadata", [[], [("echo-first", "1")]], ids=["trailers-only", "trailers"])
def test_a_status_text_beyond_the_engines_field_limit_arrives_whole(grpc_deployment, metadata):
    text = "é語" * 20_000
    assert grpc_deployment.compare(lambda path: abort_with(path, text, metadata) == ("NOT_FOUND", text))


def test_a_status_beyond_every_limit_keeps_its_code_and_the_start_of_its_text(grpc_deployment):
    def scenario(path):
        code, text = abort_with(path, "語" * 100_000, [])
        return code, text[:100], set(text) - {"."}

    assert grpc_deployment.compare(scenario) == ("NOT_FOUND", "語" * 100, {"語"})


def test_metadata_keeps_its_outer_spaces(compare):
    metadata = [("echo-token", "Bearer "), ("echo-indented", "  a"), ("echo-empty", ""), ("echo-blank", " ")]

    def scenario(stub):
        _, done = stub.unary_unary("/t.Test/Echo").with_call(b"", metadata=metadata)
        return [[item for item in items if item.key.startswith("echo-")] for items in (done.initial_metadata(), done.trailing_metadata())]

    assert compare(scenario) == [metadata, metadata]


def test_oversized_status_ends_only_its_own_call(grpc_deployment):
    for path in grpc_deployment.paths[1:]:
        with channel(first_hop(path), path.address) as stub:
            requests = queue.Queue()
            chat = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None))
            assert (requests.put(b"a") or next(chat)) == b"A"
            assert [call(stub, "Abort", size) for size in (b"40000", b"500000")] == ["RESOURCE_EXHAUSTED"] * 2
            assert (requests.put(b"b") or next(chat)) == b"B"
            requests.put(None)


def test_failing_method_does_not_affect_others(compare):
    assert compare(lambda stub: ({call(stub, "Missing") for _ in range(25)}, call(stub, "Name"))) == ({"UNIMPLEMENTED"}, b"server")


@pytest.mark.parametrize("timeout", [600, 400_000])
def test_deadline_reaches_the_server(compare, timeout):
    assert compare(lambda stub: 0.9 < float(call(stub, "Remaining", timeout=timeout)) / timeout < 1.1)


@pytest.mark.parametrize("message", [b"", b"first"])
def test_deadline_exceeded(compare, message):
    assert compare(lambda stub: drain(stub.unary_stream("/t.Test/Hang")(message, timeout=0.2))[1]) == "DEADLINE_EXCEEDED"


def test_cancellation_reaches_the_server(compare, server):
    def scenario(stub):
        stream = stub.unary_stream("/t.Test/Hang")(b"%d" % id(stub))
        key = next(stream)
        stream.cancel()
        wait_until(lambda: key in server.ended, "the server to see the cancellation")
        return call(stub, "Name")

    assert compare(scenario) == b"server"


def test_node_client(deployments):
    def scenario(path):
        return json.loads(subprocess.check_output(["node", HERE / "http2.mjs", "call", first_hop(path), path.address], timeout=90))

    outcomes = deployments("node-http2").compare(scenario)
    assert {outcome["status"] for outcome in outcomes["burst"]} == {200}
    assert outcomes["duplex"]["size"] == 1_500_000
    assert outcomes["trailers"]["trailers"] == {"checksum": "abc"}
    assert outcomes["hints"]["informational"] == 103
    assert outcomes["rejected"]["status"] == 413
    assert outcomes["truncated"] == {"reset": 2}


def curl(path, target, *options):
    require("curl")
    command = ["curl", "-sS", "--http2-prior-knowledge", "--connect-to", f"::{first_hop(path)}", "-w", " %{http_version} %{http_code}"]
    return subprocess.check_output([*command, *options, path.url + target], input=b"u" * 600_000, timeout=90)


@pytest.mark.parametrize(
    "arguments", [("/",), ("/large",), ("/", "--data-binary", "@-"), ("/put", "-T", "-"), ("/", "-XPOST")], ids=" ".join
)
def test_curl(deployments, arguments):
    assert deployments("node-http2").compare(lambda path: curl(path, *arguments)).endswith(b" 2 200")


def test_http2_client_reaches_an_http1_server(deployment):
    direct, *proxied = deployment.paths
    for options in (("--data-binary", "@-"), ("-T", "-")):
        expected = curl(direct, "/put", "--http1.1", *options).removesuffix(b" 1.1 200")
        assert {curl(path, "/put", *options) for path in proxied} == {expected + b" 2 200"}
