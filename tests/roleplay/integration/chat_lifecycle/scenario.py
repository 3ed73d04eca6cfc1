"""Random operations on chats. Each goes to the agents and to the model, which must then agree."""

import asyncio
import json
import time
from functools import partial
from itertools import count
from uuid import UUID

from tests.roleplay.integration.chat_lifecycle.deployment import TIMEOUT_S, WORD, eventually
from tests.roleplay.integration.chat_lifecycle.model import Character, Chat, Fact, Message, Version, view_of

USERS = ("7", "007", "0000000000000042", "3f2b8c1e-9d4a-4e6f-8a7b-5c0d1e2f3a4b", "zoe+chat@example.com", "ユーザー", "user_7")
PERSONAS = ("mira", "Фёдор")
STORIES = ("", "冬 2", "冬")
"""One name starts with another."""
TOPIC = "vessel"
SYNONYM = "boat"
"""Some texts have the topic. No text has its synonym, so only their vectors can find them."""
OPERATIONS = {}


def operation(weight):
    def register(method):
        OPERATIONS[method] = weight
        return method

    return register


def words_in(value):
    return set(WORD.findall(json.dumps(value)))


class Scenario:
    def __init__(self, deployment, random):
        self.deployment = deployment
        self.random = random
        self.numbers = count(100)
        self.words = []
        self.watchers = {}
        self.chats = []
        for user in USERS:
            for name in (f"{user}/{self.new_id()}", self.new_id()):
                self.chats.append(Chat(random.choice(PERSONAS), name, user))
        first = random.choice([chat for chat in self.chats if chat.is_private])
        self.story_chats = [first]
        """One user's chats with one persona, one in each story."""
        for story in STORIES[1:]:
            self.story_chats.append(Chat(first.persona, f"{first.user}/story:{story}/{self.new_id()}", first.user, story))
        self.chats += self.story_chats[1:]
        self.facts = []
        self.characters = {}
        """By persona and user, who is None for a shared one."""

    def new_id(self):
        number = next(self.numbers)
        uuid = UUID(int=self.random.getrandbits(128))
        return self.random.choice([f"{number}", f"{number:016}", f"{uuid}", f"a+{number}@example.com", f"قصة {number}", f"2024/{number}"])

    def new_text(self):
        self.words.append(f"zq{next(self.numbers):05}")
        return f"{self.words[-1]} {TOPIC}" if self.random.random() < 0.4 else self.words[-1]

    def new_version(self):
        return Version(self.new_id(), self.new_text())

    def chats_of(self, user):
        return [chat for chat in self.chats if chat.user == user]

    def backend(self, chat):
        return self.deployment.client().persona(chat.persona)

    def page(self, chat):
        return self.deployment.client(chat.user).persona(chat.persona)

    def owner(self, chat):
        return self.page(chat) if chat.is_private else self.backend(chat)

    async def sign_in(self, user):
        groups = [f"{chat.persona}/{chat.name}" for chat in self.chats_of(user) if not chat.is_private]
        await self.deployment.sign_in(user, groups, manage_memory=True)

    async def any_message(self, chat, author=None):
        """A shown message, which is added if there is none."""
        if not any(author in (None, message.author) for message in chat.shown):
            await (self.answer if author == chat.persona else self.ask)(chat)
        return self.random.choice([message for message in chat.shown if author in (None, message.author)])

    async def message_with_versions(self, chat):
        if all(len(message.versions) == 1 for message in chat.shown):
            await self.branch(chat)
        return self.random.choice([message for message in chat.shown if len(message.versions) > 1])

    async def run(self, rounds):
        """Each round has every operation in a random order, and ends with a run of the collector and a restart."""
        for user in USERS:
            await self.sign_in(user)
        for chat in self.chats:
            watch = self.deployment.watch
            self.watchers[chat] = [watch(chat, user=chat.user, tokens=True), watch(chat, user=None, tokens=False)]
            await self.ask(chat)
            await self.check_watchers(chat)
        for _ in range(rounds):
            await self.run_operations()
            await self.expire_and_collect()
            await self.restart()
        for chat in self.chats:
            await self.clear_and_write_again(chat)
            if chat.is_private:  # it now holds no message of its user
                await self.export(chat)
            await self.check(chat)
            await self.check_watchers(chat)
        await self.check_vector_count()
        assert self.deployment.server_errors == []

    async def run_operations(self):
        """A round keeps to a few chats, so that their branches nest."""
        chats = [*self.random.sample(self.chats, 2), self.random.choice(self.story_chats[1:])]
        operations = [method for method, weight in OPERATIONS.items() for _ in range(weight)]
        self.random.shuffle(operations)
        for method in operations:
            chat = self.random.choice(chats)
            print(method.__name__, chat.persona, chat.name)  # pytest shows the steps of a failed run
            await method(self, chat)
            await self.check(chat)
            if self.random.random() < 0.3:  # otherwise watchers may get several changes at once
                await self.check_watchers(chat)

    # -- checks

    async def check(self, chat):
        """Searches bring the chat into its owner's memory, which serves a short page. The other pages come from storage."""
        page = self.page(chat)
        history = await page.history(chat.name, 1000)
        assert list(map(view_of, history)) == chat.view()
        assert list(map(view_of, await page.history(chat.name, 100))) == chat.view()[-100:]
        await self.backend(chat).context(chat.user, TOPIC)
        stored = await page.history(chat.name, 1000, all_branches=True)
        assert sorted(map(view_of, stored)) == sorted(message.view() for message in chat.stored())
        if history:
            index = self.random.randrange(len(history))
            self.check_page(await page.history(chat.name, 2, before=history[index].position), history[:index][-2:])
            self.check_page(await page.history(chat.name, 2, after=history[index].id), history[index + 1 :][:2])

    def check_page(self, found, expected):
        assert found == expected

    async def check_watchers(self, chat):
        for watcher in self.watchers[chat]:
            await eventually(watcher.view, (chat.view(), chat.metadata))

    @operation(6)
    async def list_recent(self, chat):
        recent = [one async for one in self.deployment.client(chat.user).recent_conversations(chat.user)]
        found = [(one.id, one.metadata, one.message_count, [view_of(one.last_message)] if one.last_message else []) for one in recent]
        expected = [(one.name, one.metadata, len(one.stored()), one.view()[-1:]) for one in self.chats_of(chat.user) if one.exists]
        assert sorted(found) == sorted(expected)
        times = [one.last_message.time for one in recent if one.last_message]
        assert times == sorted(times, reverse=True)

    @operation(4)
    async def search(self, chat):
        """The latest words include deleted and hidden ones, and those of other users."""
        words = self.words[-20:]
        matches = await self.deployment.client(chat.user).search_messages(chat.user, " ".join(words), 100)
        shown = [message for one in self.chats_of(chat.user) for message in one.shown]
        expected = [message.id for message in shown if set(words) & set(message.selected.text.split())]
        assert sorted(match.message.id for match in matches) == sorted(expected)

    @operation(2)
    async def search_by_meaning(self, chat):
        """A vector must follow its message through edits, branches and deletions."""

        async def search():
            matches = await self.deployment.client(chat.user).search_messages(chat.user, SYNONYM, 100)
            return sorted(match.message.id for match in matches)

        shown = [message for one in self.chats_of(chat.user) for message in one.shown]
        await eventually(search, sorted(message.id for message in shown if TOPIC in message.selected.text))

    async def check_vector_count(self):
        """Once every chat has been cleared and has one new message, no earlier vector may remain."""
        regions = self.deployment.regions
        for name in regions.gateways.values():
            await eventually(partial(asyncio.to_thread, regions.count_vectors, name), len(self.chats) + len(self.facts))

    @operation(2)
    async def export(self, chat):
        export = await self.deployment.client(chat.user).documents.export(chat.user, wait_s=TIMEOUT_S)
        expected = [(one.metadata, [message.view() for message in one.stored()]) for one in self.chats_of(chat.user)]
        expected += [fact for fact in self.facts if fact.user == chat.user]
        expected += [character for (_, user), character in self.characters.items() if user == chat.user]
        assert export.complete
        assert words_in(export.documents) == words_in(expected)

    # -- messages

    @operation(8)
    async def ask(self, chat):
        text = self.new_text()
        chosen_id = self.new_id() if chat.is_private else None
        message_id = await self.page(chat).add_message(chat.name, chat.user, text, id=chosen_id)
        chat.append(chat.user, Version(message_id, text))

    @operation(5)
    async def answer(self, chat):
        version = self.new_version()
        cause = chat.shown[-1].id if chat.shown else None
        user = None if chat.is_private else chat.user  # export and erasure must find a private chat by its name
        await self.backend(chat).add_message(chat.name, chat.persona, version.text, id=version.id, reply_to=cause, user=user)
        chat.append(chat.persona, version)

    @operation(3)
    async def edit(self, chat):
        message = await self.any_message(chat, chat.user)
        message.selected.text = self.new_text()
        await self.page(chat).add_message(chat.name, chat.user, message.selected.text, id=message.id)

    @operation(2)
    async def import_twice(self, chat):
        batch = []
        for author in (chat.user, chat.persona, chat.user):
            version = self.new_version()
            if author == chat.user and not chat.is_private:  # a member can edit only such IDs
                version.id = f"{author}/{version.id}"
            batch.append({"id": version.id, "author": author, "content": version.text, "time": time.time()})
            chat.append(author, version)
        assert await self.owner(chat).import_messages(chat.name, batch[:2], user=chat.user) == 2
        assert await self.owner(chat).import_messages(chat.name, batch, user=chat.user) == 1

    @operation(2)
    async def set_title(self, chat):
        chat.metadata = {"title": self.new_text()}
        await self.owner(chat).set_conversation_metadata(chat.name, chat.metadata, user=chat.user)

    # -- live replies

    async def write_reply(self, chat, reply, version):
        """Write a tool call and a word, and then finish, fail or be stopped."""
        version.status = "streaming"
        call = {"type": "tool_call", "id": self.new_id()}
        reply.write_reasoning("Let me ")
        reply.write_reasoning("see")
        reply.write_part(call)
        version.parts += [part | {"at": len(version.text)} for part in ({"type": "reasoning", "text": "Let me see"}, call)]
        text = f"🐉 {self.new_text()} "
        reply.write(text)
        version.text += text
        await eventually(self.watchers[chat][0].view, (chat.view(), chat.metadata))
        version.status = self.random.choice(["complete", "stopped", "interrupted"])
        if version.status == "stopped":
            await self.stop(chat, reply)
        version.payload = {"role": "assistant", "content": version.text}
        end = reply.interrupt if version.status == "interrupted" else reply.finish
        assert await end(payload=version.payload) == version.status

    async def stop(self, chat, reply):
        """A stop keeps the text that has reached its region, so the page reads it there first."""
        page = self.page(chat)
        text = ""
        async for piece in page.follow_message(chat.name, reply.id):
            text += piece
            if text == reply.text:
                break
        assert await page.stop_message(chat.name, reply.id) == "stopped"
        assert await reply.wait_ended() == "stopped"

    @operation(4)
    async def stream(self, chat):
        async with self.backend(chat).stream_message(chat.name, chat.persona, id=self.new_id(), user=chat.user) as reply:
            message = chat.append(chat.persona, Version(reply.id, ""))
            await self.write_reply(chat, reply, message.selected)

    @operation(3)
    async def regenerate(self, chat):
        message = await self.any_message(chat, chat.persona)
        async with self.backend(chat).stream_message(chat.name, chat.persona, alternative_to=message.id, branch=True) as reply:
            chat.add_version(message, Version(reply.alternative, ""))
            await self.write_reply(chat, reply, message.selected)

    @operation(2)
    async def fail_to_regenerate(self, chat):
        message = await self.any_message(chat, chat.persona)
        async with self.backend(chat).stream_message(chat.name, chat.persona, alternative_to=message.id, branch=True) as reply:
            await reply.interrupt()

    @operation(3)
    async def continue_reply(self, chat):
        message = await self.any_message(chat, chat.persona)
        async with self.backend(chat).continue_message(chat.name, message.id) as reply:
            reply.write(" ")
            message.selected.text += " "
            await self.write_reply(chat, reply, message.selected)

    # -- branches

    @operation(5)
    async def branch(self, chat):
        message = await self.any_message(chat, chat.user)
        text = self.new_text()
        version_id = await self.owner(chat).add_alternative(chat.name, message.id, chat.user, text, branch=True)
        chat.add_version(message, Version(version_id, text))

    @operation(6)
    async def switch(self, chat):
        message = await self.message_with_versions(chat)
        version = self.random.choice(message.versions)
        await self.owner(chat).edit_message(chat.name, message.id, selected=version.id, branch=True)
        chat.select(message, version)

    @operation(4)
    async def answer_late(self, chat):
        """The question may be any version of any message, also on a branch that is not shown."""
        await self.message_with_versions(chat)
        question = self.random.choice(chat.stored())
        asked = self.random.choice(question.versions)
        answer = self.new_version()
        cause = {"reply_to": question.id, "reply_to_version": asked.id}
        await self.backend(chat).add_message(chat.name, chat.persona, answer.text, id=answer.id, user=chat.user, **cause)
        branch = chat.branch_with(question) if asked is question.selected else asked.followers
        branch.append(Message(chat.persona, answer))

    # -- characters

    async def check_character(self, persona, user):
        async def read(agent):
            stored = await self.deployment.client(name=agent).persona(persona).character(user=user)
            return stored and Character(stored["prompt"], stored["remember"])

        await self.deployment.everywhere(read, self.characters.get((persona, user)))

    async def set_character(self, chat, user):
        character = self.characters[chat.persona, user] = Character(self.new_text(), self.random.choice(["story", "all"]))
        await self.backend(chat).set_character(prompt=character.prompt, remember=character.remember, user=user or ...)
        await self.check_character(chat.persona, user)

    async def remove_character(self, chat, user):
        await self.backend(chat).delete_character(user=user or ...)
        del self.characters[chat.persona, user]
        await self.check_character(chat.persona, user)

    @operation(1)
    async def share_character(self, chat):
        await self.set_character(chat, None)
        await self.complete(chat)

    @operation(1)
    async def own_character(self, chat):
        await self.set_character(chat, chat.user)
        await self.complete(chat)
        await self.complete(self.random.choice([one for one in self.chats if one.persona == chat.persona and one.user != chat.user]))

    @operation(1)
    async def delete_character(self, chat):
        user = self.random.choice([None, chat.user])
        await self.set_character(chat, user)
        await self.remove_character(chat, user)
        await self.complete(chat)

    # -- stories

    def recallable(self, chat, story, remember="story"):
        """The words that a prompt for the chat's user and persona may quote in a story."""
        chats = [one for one in self.chats_of(chat.user) if one.persona == chat.persona and one.is_private]
        facts = [one for one in self.facts if (one.persona, one.user) == (chat.persona, chat.user)]
        if remember == "story":
            chats = [one for one in chats if one.story == story]
            facts = [one for one in facts if one.story in ("", story)]
        return words_in([message.selected.text for one in chats for message in one.shown]) | words_in(facts)

    def question(self, chat):
        """Has words of each of the user's stories, and the latest ones, which may be deleted, hidden or another user's."""
        words = [word for story in STORIES for word in sorted(self.recallable(chat, story))[-3:]]
        return " ".join([*words, *self.words[-10:], SYNONYM])

    async def caught_up_agent(self, user):
        """An agent that has all the session's writes to the user's chats."""
        agent = self.deployment.any_agent()
        for chat in self.chats_of(user):
            await self.deployment.client(name=agent).persona(chat.persona).history(chat.name, 1)
        return agent

    async def complete(self, chat):
        """The model gets the user's own character before the shared one, and only what that character may recall.

        The scenario's chats are with the shared persona, so a user's own character recalls none of them.
        """
        question = self.question(chat)
        body = {"model": f"{chat.persona}/{chat.story}".rstrip("/"), "messages": [{"role": "user", "content": question}]}
        agent = await self.caught_up_agent(chat.user)
        response = await self.deployment.request(agent, chat.user, "chat/completions", body, {"Pilotfish-Store": "false"})
        own = self.characters.get((chat.persona, chat.user))
        character = own or self.characters.get((chat.persona, None))
        assert response.status_code == (200 if character else 404)
        if character:
            model = self.deployment.model
            recallable = set() if own else self.recallable(chat, chat.story, character.remember)
            assert model.request["messages"][0]["content"] == character.prompt
            assert recallable & words_in(question) <= words_in(model.recalled) <= recallable

    @operation(1)
    async def recall_each_story(self, _):
        chat = self.story_chats[0]
        question = self.question(chat)
        persona = self.deployment.client(name=await self.caught_up_agent(chat.user)).persona(chat.persona)
        for story in STORIES:
            context = await persona.context(chat.user, question, story=story, remember="story")
            quoted = words_in([one.content for one in (*context.memories, *context.passages)])
            recallable = self.recallable(chat, story)
            assert recallable & words_in(question) <= quoted <= recallable

    async def change_memory(self, chat, action, body):
        if (chat.persona, chat.user) in self.characters:  # the page would show its persona instead
            await self.remove_character(chat, chat.user)
        agent = await self.caught_up_agent(chat.user)
        response = await self.deployment.request(agent, chat.user, f"memory/{chat.persona}/{action}", body)
        assert response.status_code == 200

    async def check_memory_page(self, chat):
        async def read(agent):
            overview = (await self.deployment.request(agent, chat.user, f"memory/{chat.persona}/overview")).json()
            facts = sorted((one["story"], one["content"]) for one in overview["facts"])
            return facts, {one["conversation"]: one["story"] for one in overview["chats"]}

        facts = sorted((one.story, one.text) for one in self.facts if (one.persona, one.user) == (chat.persona, chat.user))
        chats = [one for one in self.chats_of(chat.user) if one.persona == chat.persona and one.is_private and one.exists]
        await self.deployment.everywhere(read, (facts, {one.name: one.story for one in chats}))

    @operation(1)
    async def pin(self, chat):
        self.facts.append(Fact(chat.persona, chat.user, chat.story, self.new_text()))
        await self.change_memory(chat, "pin", {"content": self.facts[-1].text, "story": chat.story})
        await self.check_memory_page(chat)

    @operation(1)
    async def forget_story(self, _):
        for chat in self.story_chats[1:]:
            await self.pin(chat)
        chat = self.story_chats[-1]
        await self.change_memory(chat, "forget", {"story": chat.story})
        chat.clear()
        self.facts = [fact for fact in self.facts if fact.story != chat.story]
        await self.check_memory_page(chat)
        await self.ask(chat)
        await self.recall_each_story(chat)

    # -- deletion

    @operation(3)
    async def delete_version(self, chat):
        message = await self.message_with_versions(chat)
        version = self.random.choice(message.versions)
        await self.owner(chat).delete_alternative(chat.name, message.id, version.id)
        chat.delete_version(message, version)

    @operation(3)
    async def delete_message(self, chat):
        message = await self.any_message(chat)
        await self.owner(chat).delete_message(chat.name, message.id)
        chat.shown.remove(message)

    @operation(1)
    async def clear_and_write_again(self, chat):
        for _ in range(self.random.choice([1, 2])):
            await self.owner(chat).delete_conversation(chat.name)
        chat.clear()
        await self.list_recent(chat)
        version = self.new_version()
        greeting = {"id": version.id, "author": chat.persona, "time": time.time(), "content": version.text}
        await self.backend(chat).import_messages(chat.name, [greeting], user=None if chat.is_private else chat.user)
        chat.append(chat.persona, version)
        await self.list_recent(chat)

    @operation(1)
    async def erase(self, chat):
        await self.pin(chat)
        await self.set_character(chat, chat.user)
        erasure = await self.deployment.client(chat.user).documents.erase(chat.user, wait_s=TIMEOUT_S)
        assert erasure.complete
        await self.sign_in(chat.user)
        self.facts = [fact for fact in self.facts if fact.user != chat.user]
        for persona in PERSONAS:
            self.characters.pop((persona, chat.user), None)
            await self.check_character(persona, chat.user)
        for erased in self.chats_of(chat.user):
            erased.clear()
            await self.check(erased)
            await self.watchers[erased][0].expect_revoked(last_view=(erased.view(), erased.metadata))
            self.watchers[erased][0] = self.deployment.watch(erased, user=erased.user, tokens=True)
        await self.export(chat)
        await self.ask(chat)
        self.facts.append(Fact(chat.persona, chat.user, "", self.new_text()))
        await self.backend(chat).remember(self.facts[-1].text, user=chat.user)
        await self.check_memory_page(chat)
        await self.complete(chat)

    # -- upkeep

    async def expire_and_collect(self):
        """Drafts expire, and the collector removes their rows. It must leave the chats alone."""
        regions = self.deployment.regions
        for user in USERS:
            await self.deployment.client(user).documents.document("drafts", f"{user}/draft").put({"text": "Dear"}, ttl_s=0.1)

        async def count_rows():
            stores = [name for name in regions.hosts if not regions.is_client(name)]
            return sum([await asyncio.to_thread(regions.count_rows, name, "drafts") for name in stores])

        await eventually(count_rows, 0)
        for chat in self.chats:
            assert await self.deployment.client(chat.user).documents.document("drafts", f"{chat.user}/draft").get() is None
            await self.list_recent(chat)
            await self.check_watchers(chat)

    async def restart(self):
        """A restart is over once every chat has taken a write, and its watchers have seen it."""
        self.deployment.is_restarting = True
        await self.deployment.restart()
        for chat in self.chats:
            await self.check(chat)
            await self.answer(chat)
        for chat in self.chats:
            await self.check_watchers(chat)
        self.deployment.is_restarting = False
