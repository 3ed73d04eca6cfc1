"""The configuration of a service that is sharded by its signed-in user, with a plugin that leaves a mark in each hook."""

import jwt

SECRET = "a-secret-of-at-least-32-characters"
BY_USER = {"set": "chat", "key": ["header:X-User"]}
USERS = [f"user-{number}" for number in range(12)]
MARKS = """
from agent.hooks import Plugin, RequestChanges, ResponseChanges, ResponseFilter

class Exclaim(ResponseFilter):
    def on_body(self, body):
        return body + b"!"

class Marks(Plugin):
    def start(self, context):
        self.context = context

    async def on_request(self, request):
        self.context.count("request")
        request.state["mark"] = "seen"
        if not request.has_body:
            return None
        return RequestChanges(body=await request.body(1000) + b"?", response_filter=Exclaim())

    def on_response(self, request, response):
        return ResponseChanges(add_headers={"X-Mark": f"{request.state['mark']} {request.service} {request.header('x-user')}"})

    def on_end(self, request, outcome):
        self.context.count(f"end_{outcome.service}")
"""


def plugins(folder):
    (folder / "marks.py").write_text(MARKS)
    token = {"algorithms": ["HS256"], "secret": SECRET, "claims_to_headers": {"sub": "X-User"}}
    rules = [{"match": {"methods": ["DELETE"]}, "identities": ["admin"]}]
    auth = {"services": ["application"], "jwt": token, "strip_credentials": True, "rules": rules}
    return [{"name": "marks", "path": str(folder / "marks.py")}, {"name": "auth", "config": auth}]


def signed_in(user):
    return {"Authorization": "Bearer " + jwt.encode({"sub": user, "exp": 2**33}, jwt.Key.load(SECRET, "HS256"))}
