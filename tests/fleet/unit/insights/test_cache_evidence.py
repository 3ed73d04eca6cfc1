import pytest

from agent.fleet.coordinator.anomaly.cache_evidence import Sample, judge


def traffic(headers, response, url=lambda n: "/a", shape=lambda n: 0, storable=lambda n: True, vary=()):
    def sample(n):
        hashes = {name.encode(): hash(str(value)) for name, value in headers(n).items() if value is not None}
        return Sample(n / 100, hash(url(n)), shape(n), hashes, hash(str(response(n))), storable(n), vary, 0.01)

    return [sample(n) for n in range(200)]


def users(n, **more):
    return {"x-user": n, **{name.replace("_", "-"): value for name, value in more.items()}}


SAFE = {
    "one response": (traffic(users, lambda n: "same"), ()),
    "by tenant": (traffic(lambda n: users(n, x_tenant=n % 3), lambda n: n % 3), (b"x-tenant",)),
    "only one tenant seen": (traffic(lambda n: users(n, x_tenant=1), lambda n: "same"), (b"x-tenant",)),
    "two plans are alike": (traffic(lambda n: users(n, x_plan=n % 3), lambda n: n % 3 > 0), (b"x-plan",)),
    "by language": (traffic(lambda n: users(n, accept_language=n % 3), lambda n: n % 3 > 0), (b"accept-language",)),
    "by language and type": (
        traffic(lambda n: users(n, accept_language=n % 3, accept=n % 2), lambda n: n % 6),
        (b"accept", b"accept-language"),
    ),
    "declared in Vary": (traffic(lambda n: users(n, accept_language=n % 3), lambda n: n % 3, vary=(b"accept-language",)), ()),
    "cookies are ignored": (traffic(lambda n: {"cookie": n if n % 5 else None}, lambda n: "same"), ()),
    "a shared API key": (traffic(lambda n: users(n, x_api_key=n % 2), lambda n: "same"), (b"x-api-key",)),
    "private once logged in": (
        traffic(lambda n: users(n, cookie=None if n % 9 else n), lambda n: 0 if n % 9 else n + 1, storable=lambda n: n % 9 > 0),
        (b"cookie",),
    ),
}
UNSAFE = {
    "by user": traffic(lambda n: users(n % 4), lambda n: n % 4),
    "by address": traffic(lambda n: {":caller": n % 4}, lambda n: n % 4),
    "one caller": traffic(lambda n: users(1), lambda n: "same"),
    "no way to tell callers apart": traffic(lambda n: {"accept": n % 2}, lambda n: "same"),
    "not storable": traffic(users, lambda n: "same", storable=lambda n: False),
    "one cart is not empty": traffic(users, lambda n: n == 77),
    "everyone was logged in": traffic(lambda n: {"cookie": n}, lambda n: "same"),
    "unshared orders beside a shared list": traffic(users, lambda n: 0, url=lambda n: 0 if n % 9 else n + 1, shape=lambda n: n % 9 > 0),
    "a page that only its owner reads": traffic(lambda n: users(n if n % 9 else -1), lambda n: 0, url=lambda n: n % 9 > 0),
}


@pytest.mark.parametrize("name", SAFE)
def test_advice_has_the_key_headers_that_the_evidence_requires(name):
    samples, key_headers = SAFE[name]
    assert judge(samples).evidence.key_headers == key_headers


@pytest.mark.parametrize("name", UNSAFE)
def test_no_advice_without_evidence_of_sharing(name):
    assert judge(UNSAFE[name]).evidence is None


@pytest.mark.parametrize(("header", "needs_public"), [("cookie", True), ("authorization", False), ("x_theme", True), ("x_real_ip", False)])
def test_advice_is_public_only_if_a_credential_was_ignored(header, needs_public):
    samples = traffic(lambda n: {header: n if n % 5 else None}, lambda n: "same")
    assert judge(samples).evidence.needs_public == needs_public
