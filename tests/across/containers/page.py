"""Makes the requests of the game's page: for a user token, a message, and a live watch until the reply. The argument is the URL."""

import asyncio
import sys
from urllib.parse import urlencode

import aiohttp

PERSONA = "/v1/personas/innkeeper"
SENTENCE = "Is there a room for the night?"


async def post(http, path, token, **body):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with http.post(path, headers=headers, json=body) as response:
        assert response.ok, (path, response.status, await response.text())
        return await response.json()


async def watch_until_reply(live, token, conversation, question):
    cursor = ""
    while True:
        query = urlencode({"conversation": conversation, "after": cursor, "wait": "25s"})
        await live.send_json({"id": 1, "get": f"{PERSONA}/changes?{query}", "token": token})
        while not (frame := await live.receive_json()):
            pass  # a heartbeat
        assert frame["status"] == 200, frame
        cursor = frame["body"]["cursor"]
        for message in frame["body"]["messages"]:
            if message.get("reply_to") == question and message["content"]:
                return message["content"]


async def main(url):
    async with asyncio.timeout(120), aiohttp.ClientSession(url) as http:
        account = (await post(http, "/api/account", "", name="Cleo"))["token"]
        token = (await post(http, "/api/token", account))["token"]
        conversation = (await post(http, "/api/chats", account, character="innkeeper"))["conversation"]
        user = account.partition(".")[0]
        sent = await post(http, f"{PERSONA}/messages", token, conversation=conversation, content=SENTENCE, id=f"{user}/question")
        async with http.ws_connect("/v1/live") as live:
            reply, _ = await asyncio.gather(
                watch_until_reply(live, token, conversation, sent["id"]),
                post(http, "/api/replies", account, character="innkeeper", conversation=conversation, message=sent["id"]),
            )
        print(f"Innkeeper: {reply}")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
