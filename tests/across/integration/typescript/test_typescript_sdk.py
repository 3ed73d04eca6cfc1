"""The TypeScript SDK, installed from its tarball, against real agents."""

import json
import os
import re
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from pilotfish import Sidecar
from tests.harness.access import STATE, token
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.net import host_certificate
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.renewing_server import RenewingServer
from tests.harness.process.browser import Browser
from tests.harness.programs import require_program
from tests.harness.state.sidecar import LossyRelay, StateThread
from tests.harness.wait import wait_until

IMPORTS = 'import assert from "node:assert/strict"; import * as sdk from "pilotfish-sdk"; const { Sidecar, Update } = sdk;'


@pytest.fixture(scope="module")
def site(application):
    """The origin of a static site that serves the installed package."""
    (application / "index.html").write_text('<link rel="icon" href="data:,">ready')
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=application)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def agent(site, tmp_path_factory):
    documents = {"data": str(tmp_path_factory.mktemp("documents")), "collections": {"scores": {"indexes": ["score"]}}}
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": [site]}
    with AgentProcess({**STATE, "objects": {}, "documents": documents, "rooms": {"browser": listener}}) as process:
        yield process


def start_node(application, *arguments, **variables):
    command, pipe = [require_program("node"), *arguments], subprocess.PIPE
    return subprocess.Popen(
        command, cwd=application, env=os.environ | variables, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
    )


def node(application, *arguments, **variables):
    """The output of a process that must succeed, and exit by itself."""
    with start_node(application, *arguments, **variables) as process:
        try:
            output = process.communicate(timeout=240)[0]
        finally:
            process.kill()
    assert process.returncode == 0, output
    return output


def script(code):
    return "--input-type=module", "--eval", IMPORTS + code


def test_scan_skips_deleted_documents(application):
    code = """
        const { UserClient } = await import("pilotfish-sdk/browser");
        const skips = [];
        globalThis.fetch = async (url) => {
            skips.push(String(url).includes("skip_deleted"));
            return Response.json({ documents: [{ id: "a", value: {} }], cursor: "c", more: false, session: "" });
        };
        const client = new UserClient({ url: "http://127.0.0.1:1", token: () => "a.b.c" });
        for await (const { id } of client.documents.scan("notes")) console.log(id, [...new Set(skips)].join());
        client.close();
    """
    assert node(application, *script(code)).strip() == "a true"


def test_a_missing_user_is_refused(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), pet = sidecar.persona("pet");
        await pet.setCharacter({ prompt: "Shared" });
        for (const user of [undefined, null]) {
            await assert.rejects(pet.setCharacter({ prompt: "Private", user }), sdk.InvalidRequest);
            await assert.rejects(pet.deleteCharacter({ user }), sdk.InvalidRequest);
            await assert.rejects(pet.relationships({ user }), sdk.InvalidRequest);
            await assert.rejects(pet.conversations({ user }).next(), sdk.InvalidRequest);
            await assert.rejects(pet.conversations({ user, prefix: "inn" }).next(), sdk.InvalidRequest);
        }
        assert.equal((await pet.character()).prompt, "Shared");
        await pet.deleteCharacter();
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_a_null_lifetime_is_refused(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 });
        await assert.rejects(sidecar.objects.namespace("pets").put("rex", "dog", { ttl_s: null }), /found null/);
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_a_late_character_is_refused(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), pet = sidecar.persona("pet");
        const character = { prompt: "Private", user: "eve", started_at: Date.now() / 1000 - 1 };
        await pet.setCharacter(character);
        await sidecar.documents.erase("eve");
        await assert.rejects(pet.setCharacter(character), { code: "user_erased" });
        assert.equal(await pet.character({ user: "eve" }), null);
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_a_stale_copy_that_another_handle_saves_is_refused(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), inn = () => sidecar.documents.document("inns", "boar");
        await inn().put({ sign: "Boar" });
        await inn().patch({ guest: "Elm Street" }, { subject: "uma" });
        const { value } = await inn().get();
        await sidecar.documents.erase("uma", { wait_s: 60 });
        await assert.rejects(inn().put({ ...value, open: true }), { code: "user_erased" });
        await inn().patch({ open: true });
        assert.deepEqual((await inn().get()).value, { sign: "Boar", open: true });
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_a_watch_counts_as_a_read_for_late_writes(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), inn = () => sidecar.documents.document("inns", "swan");
        const watched = async (document) => { for await (const { value } of document.watch()) return value; };
        await inn().put({ sign: "Swan" });
        await inn().patch({ guest: "Elm Street" }, { subject: "una" });
        const stale = await watched(inn());
        await sidecar.documents.erase("una", { wait_s: 60 });
        await assert.rejects(inn().put(stale), { code: "user_erased" });
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_scans_and_queries_yield_a_changed_document_once(application):
    code = """
        const { UserClient } = await import("pilotfish-sdk/browser");
        let pages;
        globalThis.fetch = async () => {
            const documents = pages.shift().map((id) => ({ id, value: {} }));
            return Response.json({ documents, cursor: "c", more: pages.length > 0, session: "" });
        };
        const client = new UserClient({ url: "http://127.0.0.1:1", token: () => "a.b.c" });
        for (const listing of [client.documents.scan("notes"), client.documents.query("notes", { order_by: "age", limit: 3 })]) {
            pages = [["a", "b"], ["a"], ["c"]];
            for await (const { id } of listing) console.log(id);
        }
        client.close();
    """
    assert node(application, *script(code)).split() == ["a", "b", "c"] * 2


def test_missing_values_do_not_lift_conditions_or_filters(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        const motto = sidecar.documents.document("mottos", "ann");
        const receipt = await motto.put({ text: "first" });
        await assert.rejects(motto.put({ text: "stale" }, { if_match: receipt.etag }), sdk.InvalidRequest);
        await motto.delete();
        for await (const deletion of motto.watch()) {
            await assert.rejects(motto.put({ text: "stale" }, { if_match: deletion.etag }), sdk.InvalidRequest);
            break;
        }
        const scores = sidecar.documents.query("scores", { where: { owner: undefined }, order_by: "score" });
        await assert.rejects(scores.next(), /where.owner: found undefined/);
        assert.throws(() => new sdk.Update().require("gold", { exists: true, at_least: undefined }), /at_least: found undefined/);
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


def test_a_condition_from_a_read_that_found_nothing_replaces_no_value(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        const document = sidecar.documents.document("mottos", "bo");
        const objects = sidecar.objects.namespace("mottos");
        const writes = [
            ["if_match", (text, options) => document.put({ text }, options), async () => (await document.get()).value.text],
            ["if_version", (text, options) => objects.put("bo", text, options), async () => (await objects.get("bo")).value],
            ["if_version", (text, options) => sidecar.kv.put("bo", text, options), async () => (await sidecar.kv.get("bo")).text],
            ["if_revision", (text, options) => sidecar.kv.put("cy", text, options), async () => (await sidecar.kv.get("cy")).text],
        ];
        for (const [condition, write, read] of writes) {
            await write("first", { [condition]: undefined, if_absent: true });
            await assert.rejects(write("second", { [condition]: undefined, if_absent: true }), sdk.CompareFailed);
            await assert.rejects(write("second", { [condition]: undefined }), new RegExp(`${condition}: found no value`));
            assert.equal(await read(), "first");
        }
        await assert.rejects(document.delete({ if_match: undefined }), sdk.InvalidRequest);
        await assert.rejects(sidecar.kv.delete("bo", { if_revision: undefined }), sdk.InvalidRequest);
        await sidecar.kv.put("dee", "first", { if_revision: 0, if_version: undefined });
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])


@pytest.mark.parametrize("name", ["ai", "ai_generated", "state", "documents"])
def test_suite(application, agent, name):
    addresses = {"PILOTFISH_API": agent.addresses["api"][0], "BROWSER_LISTENER": agent.addresses["rooms"][0]}
    output = node(application, "--test-reporter=tap", f"{name}.js", **addresses)
    assert f"# pass {(application / f'{name}.ts').read_text().count(chr(10) + 'test(')}\n" in output and "Warning" not in output


def test_rooms_have_content_versions_and_removal(application, agent):
    address = agent.addresses["api"][0]
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), { rooms } = sidecar, room = "gil/龍 den";
        assert.deepEqual(await rooms.content(room), { story: "One. Two." });
        const saved = await rooms.saveVersion(room, "act 2/b");
        await assert.rejects(rooms.saveVersion(room, "act 2/b"), sdk.Conflict);
        assert.deepEqual((await rooms.versions(room)).slice(1), [saved]);
        await rooms.restore(room, "act 1");
        assert.deepEqual(await rooms.content(room), { story: "One." });
        assert.deepEqual(await rooms.content(room, { version: "act 2/b" }), { story: "One. Two." });
        await rooms.deleteVersion(room, "act 2/b");
        await assert.rejects(rooms.restore(room, "act 2/b"), sdk.NotFound);
        console.log(await rooms.token("hall", "write", { user: "gil" }));
        await rooms.remove("hall", "gil");
        await sidecar.close();
    """
    with Sidecar(address, timeout_s=60) as sidecar, sidecar.rooms.join("gil/龍 den") as room:
        room.append_text("story", "One.")
        room.flush()
        sidecar.rooms.save_version("gil/龍 den", "act 1")
        room.append_text("story", " Two.")
    revoked = node(application, *script(code), PILOTFISH_API=address).strip()
    with connect(f"ws://{agent.addresses['rooms'][0]}/v1/rooms/hall?token={revoked}", proxy=None) as client:
        with pytest.raises(ConnectionClosed) as closed:
            client.recv(timeout=60)
        assert closed.value.rcvd.code == 4403


@pytest.mark.parametrize(
    ("refusals_ms", "outcome"),
    [([1100, 1100], "changed"), ([1100, 0], "changed"), ([0] * 1000, "AccessDenied")],
    ids=["two expire while it waits", "the next is stale", "all are refused"],
)
def test_a_waiting_watch_outlasts_any_number_of_tokens(application, refusals_ms, outcome):
    """The socket refuses each request after the given time, on a clock that only it advances."""
    code = f"""
        const {{ UserClient }} = await import("pilotfish-sdk/browser");
        const refusals = {refusals_ms};
        let clock = 0;
        performance.now = () => clock;
        const page = (...documents) => ({{ documents, cursor: "c", more: false, session: "" }});
        globalThis.fetch = async () => Response.json(page());
        globalThis.WebSocket = class extends EventTarget {{
            constructor() {{
                super();
                setTimeout(() => this.dispatchEvent(new Event("open")));
            }}
            close() {{}}
            send(text) {{
                const refusal = {{ status: 401, body: {{ error: "token_expired", detail: "" }} }};
                const change = {{ status: 200, body: page({{ id: "changed", value: {{}}, conflicts: [] }}) }};
                const frame = {{ id: JSON.parse(text).id, ...(refusals.length ? refusal : change) }};
                clock += refusals.shift() ?? 0;
                this.dispatchEvent(new MessageEvent("message", {{ data: JSON.stringify(frame) }}));
            }}
        }};
        const client = new UserClient({{ url: "http://127.0.0.1:1", token: () => "a.b.c" }});
        console.log(await client.documents.watch("notes").next().then(({{ value }}) => value.id, (error) => error.name));
        client.close();
    """
    assert node(application, *script(code)).strip() == outcome


@pytest.mark.parametrize(
    ("renew", "outcome"),
    [
        ("sidecar.userToken(user, grants)", [{"a": 1}, None, True, {"a": 2}]),
        ("first", [{"a": 1}, None, True, "token_revoked"]),
        ("Promise.reject(new Error('signed out'))", [{"a": 1}, None, True, "waiting"]),
    ],
    ids=["a new token", "the same token", "no token"],
)
def test_a_page_that_erases_its_user_sees_the_deletion_and_the_status(application, agent, renew, outcome):
    code = f"""
        const {{ UserClient }} = await import("pilotfish-sdk/browser");
        globalThis.WebSocket ??= (await import("ws")).default;
        const sidecar = new Sidecar({{ timeout_s: 60 }}), user = crypto.randomUUID(), note = sidecar.documents.document("notes", user);
        const grants = {{ collections: {{ notes: "read" }}, erase: true }}, first = await sidecar.userToken(user, grants);
        let calls = 0, onRenewal;
        const renewal = new Promise((resolve) => (onRenewal = resolve));
        const token = () => (calls++ ? (onRenewal(), {renew}) : first);
        const page = new UserClient({{ url: "http://{agent.addresses["rooms"][0]}", token, timeout_s: 60 }});
        await note.put({{ a: 1 }});
        const watch = page.documents.document("notes", user).watch();
        const next = () => watch.next().then(({{ value }}) => value?.value, (error) => error.code);
        const seen = [await next()];
        await sidecar.documents.erase(user);
        seen.push(await next());
        const last = next();
        await renewal;
        seen.push((await page.documents.erasure(user)).complete);
        await sidecar.documents.readmit(user);
        await note.put({{ a: 2 }});
        seen.push(await {'Promise.race([last, "waiting"])' if "waiting" in outcome else "last"});
        console.log(JSON.stringify(seen));
        page.close();
        await sidecar.close();
    """
    assert json.loads(node(application, *script(code), PILOTFISH_API=agent.addresses["api"][0])) == outcome


def test_a_write_whose_response_is_lost_applies_once(application, agent):
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 }), lines = (await import("node:readline")).createInterface(process.stdin);
        await sidecar.kv.put("opens the session", "");
        console.log("ready");
        for await (const line of lines) console.log(JSON.stringify(await eval(`(async () => ${line})()`)));
    """
    counter = 'sidecar.documents.document("counters", "once")'
    writes = {
        '(await sidecar.kv.put("once", "", { if_absent: true })).version': 1,
        f'(await {counter}.update(new Update().increment("n")), await {counter}.get()).value': {"n": 1},
        '(await sidecar.scene("once").post("ann", 1)).sequence': 1,
        '(await sidecar.persona("once").addMessage("c", "ann", ""), await sidecar.persona("once").history("c")).length': 1,
        '(await sidecar.objects.namespace("n").put("once", 1, { if_absent: true })).stored': ["l1"],
        'await sidecar.lock("once", { wait_s: 60 }).run(() => "held")': "held",
    }
    with LossyRelay(agent.addresses["api"][0]) as relay, start_node(application, *script(code), PILOTFISH_API=relay.address) as process:
        assert process.stdout.readline() == "ready\n"
        for expression, expected in writes.items():
            relay.lose_answers = 2
            print(expression, file=process.stdin, flush=True)
            output = process.stdout.readline()
            assert output == json.dumps(expected, separators=(",", ":")) + "\n", output + process.communicate()[0]
            assert relay.lose_answers == 0


@pytest.mark.slow
def test_a_page_reaches_its_users_data(agent, site):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar, Browser() as tab:
        user_token = sidecar.user_token("eve", collections={"notes": "write"}, conversations={"inn": "write"}, erase=True)
        tab.open(site)
        tab.shows("body", "ready")
        tab.evaluate(f"""(async () => {{
            const {{ UserClient }} = await import("/node_modules/pilotfish-sdk/dist/browser.js");
            window.eve = new UserClient({{ url: "http://{agent.addresses["rooms"][0]}", token: "{user_token}", timeout_s: 60 }});
            window.note = eve.documents.document("notes", "eve/1");
            await note.put({{ a: 1 }}, {{ if_absent: true }});
            await note.patch({{ b: 2 }}, {{ if_match: (await note.get()).etag }});
            await eve.persona("inn").addMessage("eve/1", "eve", "Hello");
            (async () => {{
                for await (const change of eve.persona("inn").watch("eve/1"))
                    document.body.append(...change.messages.map(one => one.content));
            }})();
        }})()""")
        assert sidecar.documents.document("notes", "eve/1").get().value == {"a": 1, "b": 2}
        sidecar.persona("inn").add_message("eve/1", "Innkeeper", "Welcome", user="eve")
        tab.shows("body", "HelloWelcome")
        assert tab.problems == []
        assert tab.evaluate("eve.documents.document('notes', 'ann').get().catch(error => error.name)") == "AccessDenied"
        assert tab.evaluate("eve.persona('inn').emotions().catch(error => error.name)") == "AccessDenied"
        assert tab.evaluate("note.put({ a: 'x'.repeat(200_000) }).catch(error => error.name)") == "TooLarge"
        assert tab.evaluate("eve.documents.erase('eve').then(() => note.get())") is None


@pytest.mark.slow
def test_a_page_learns_of_a_lasting_outage_at_once_unless_it_sets_a_timeout(site, tmp_path):
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": [site]}
    with DocumentRegions(tmp_path, "eu", "us", rooms={"browser": listener}) as regions, Browser() as tab:
        user_token = regions.client("us").user_token("eve", collections={"notes": "write"})
        regions.cut()
        eu = regions.client("eu").documents
        eu.document("notes", "eve/1").put({"text": "new"})
        tab.open(site)
        tab.shows("body", "ready")
        tab.evaluate(f"""(async () => {{
            const {{ UserClient }} = await import("/node_modules/pilotfish-sdk/dist/browser.js");
            const eve = new UserClient({{ url: "http://{regions.agents["us"].addresses["rooms"][0]}", token: "{user_token}" }});
            window.note = eve.documents.newSession("{eu.session}").document("notes", "eve/1");
        }})()""")

        def is_refused_without_retries():
            detail = tab.evaluate("note.get().catch(error => error.detail)")
            return "unreachable for several seconds" in detail and "tried for" not in detail

        wait_until(is_refused_without_retries, "a refusal")
        assert "unreachable" not in tab.evaluate("note.get({ timeout_s: 1 }).catch(error => error.detail)")
        regions.heal()
        assert tab.evaluate("note.get({ timeout_s: 60 }).then(found => found.value)") == {"text": "new"}


@pytest.mark.slow
def test_the_guides_examples_run(application, agent):
    guide = (ROOT / "docs/guides/typescript.md").read_text()
    first, *others = re.findall(r"```ts\n(.*?)```", guide, re.DOTALL)
    (application / "guide.ts").write_text(first + "".join(f"{{\n{example}}}\n" for example in others) + "await sidecar.close();\n")
    node(application, application.parent / "node_modules/typescript/bin/tsc")
    assert "Ada" in node(application, "guide.js", PILOTFISH_API=agent.addresses["api"][0])


@pytest.mark.slow
def test_a_unix_socket_with_a_token_file(application, tmp_path):
    (tmp_path / "token").write_text("app\n")
    access = {"tokens": [token("app")], "grants": {"app": [{"resource": "state", "prefix": "app/", "allow": "write"}]}}
    code = """
        const sidecar = new Sidecar({ timeout_s: 60 });
        await sidecar.lock("app/turn").run(() => sidecar.kv.put("app/a", "1"));
        await assert.rejects(sidecar.kv.put("other", "1"), sdk.AccessDenied);
        await assert.rejects(sidecar.documents.document("a", "b").get(), sdk.NotConfigured);
        await assert.rejects(new Sidecar({ credentials: {} }).kv.get("app/a"), { name: "AccessDenied", status: 401 });
        console.log((await sidecar.kv.get("app/a")).text);
    """
    address = f"unix:{tmp_path}/api.sock"
    with AgentProcess({**STATE, "api": {"listen": address}, "access": access}):
        assert node(application, *script(code), PILOTFISH_API=address, PILOTFISH_ACCESS_TOKEN_FILE=str(tmp_path / "token")) == "1\n"


@pytest.mark.slow
def test_a_client_certificate(application, tmp_path):
    identity = "spiffe://test/ns/game/sa/server"
    server, client = host_certificate.write(tmp_path, "server"), Authority().write(tmp_path, identity)
    tls = {**server._asdict(), "authorities": str(tmp_path / "authorities.pem"), "trust_domain": "test", "roles": {"/ns/game": "viewer"}}
    access = {"tls": {**tls, "api": "127.0.0.1:0"}, "grants": {identity: [{"resource": "state", "allow": "write"}]}}
    files = {"PILOTFISH_ACCESS_CA": server.certificate, "PILOTFISH_ACCESS_CERT": client.certificate, "PILOTFISH_ACCESS_KEY": client.key}
    code = """
        await assert.rejects(new Sidecar({ credentials: {}, timeout_s: 0.1 }).kv.put("a", "1"), sdk.AgentUnreachable);
        console.log((await new Sidecar({ timeout_s: 60 }).kv.put("a", "1")).version);
    """
    with AgentProcess({**STATE, "access": access}) as agent:
        assert node(application, *script(code), PILOTFISH_API=f"https://{agent.addresses['api_tls'][0]}", **files) == "1\n"


def test_renewed_tls_files_need_no_restart(application, tmp_path):
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        for await (const _ of process.stdin) console.log(await sidecar.documents.status());
    """
    with RenewingServer(tmp_path, mutual=True) as server:
        certificate, key = server.files
        files = {"PILOTFISH_ACCESS_CA": certificate, "PILOTFISH_ACCESS_CERT": certificate, "PILOTFISH_ACCESS_KEY": key}
        with start_node(application, *script(code), PILOTFISH_API=server.url, **files) as process:
            for change in (lambda: None, partial(os.truncate, key, 10), server.renew):
                change()
                print(file=process.stdin, flush=True)
                assert process.stdout.readline() == "{}\n"


def test_only_calls_without_a_time_limit_fail_at_once_in_a_lasting_outage(application):
    code = """
        const sidecar = new Sidecar(), isRefusal = (error) => error instanceof sdk.Unavailable && !/tried for/.test(error.detail);
        await Promise.all([assert.rejects(sidecar.kv.put("a", "1"), isRefusal), sidecar.kv.put("a", "2", { timeout_s: 60 })]);
        await assert.rejects(sidecar.kv.get("a"), isRefusal);
        console.log((await new Sidecar({ timeout_s: 60 }).kv.put("a", "3")).version);
    """
    with StateThread() as state:
        state.service.has_lost_leader = True
        assert node(application, *script(code), PILOTFISH_API=state.address) == "2\n"


@pytest.mark.slow
def test_sessions_cross_regions_and_sdks_and_watches_survive_a_restart(application, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        regions.cut()
        eu = regions.client("eu").documents
        eu.document("notes", "ann").put({"n": 1})
        code = f"""
            const sidecar = new Sidecar({{ timeout_s: 60 }}), documents = sidecar.documents.newSession("{eu.session}");
            const note = documents.document("notes", "ann");
            assert.equal(await sidecar.documents.document("notes", "ann").get(), null);
            await assert.rejects(note.get({{ timeout_s: 0.3 }}), sdk.Unavailable);
            console.log("waiting");
            for await (const {{ value }} of note.watch()) if ((console.log(value.n), value.n === 2)) break;
            await note.put({{ n: 3 }});
            console.log(documents.session);
        """
        with start_node(application, *script(code), PILOTFISH_API=regions.api("us")) as process:
            try:
                assert process.stdout.readline() == "waiting\n"
                regions.heal()
                assert process.stdout.readline() == "1\n"
                regions.agents["us"].stop()
                eu.document("notes", "ann").put({"n": 2})
                regions.start("us")
                session = process.stdout.read().splitlines()[-1]
            finally:
                process.kill()
        assert eu.new_session(session).document("notes", "ann").get().value == {"n": 3}
