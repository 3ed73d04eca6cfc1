"""Draws users' and operators' steps, runs each on a deployment and on the model, and compares the two.

A round is some ordinary steps and then a disaster. A subclass adds steps by extending `ORDINARY` or `DISASTERS`.
"""

import math
import re
import signal
import threading
import time
from contextlib import suppress
from random import Random

import httpx

from pilotfish import Conflict, SidecarError
from tests.documents.integration.restores import forms
from tests.documents.integration.restores.forms import PERSONA
from tests.documents.integration.restores.model import Model, lasting, messages
from tests.harness.wait import BOUND_S, wait_until

USERS = ("ann", "bob", "cy", PERSONA)
"""The last one is named like the persona."""
TEXT = re.compile(r"secret\d+x")
KILLED_SHARE = 0.15
TTL_S = 4.0


class Scenario:
    LATE_WRITES = ("erase_in_mid_turn", "delete_chat_in_mid_turn", "delete_room")
    NAMESAKES = ("erase_namesake_user", "erase_namesake_persona")
    ORDINARY = (
        "write",
        "write_other_forms",
        "delete",
        "erase",
        "sign_up_again",
        "revoke",
        "erase_elsewhere",
        "back_up",
        "cut_link",
        *LATE_WRITES,
        *NAMESAKES,
    )
    DISASTERS = (
        "restore_one",
        "restore_everything",
        "restore_without_webhook",
        "restore_alone",
        "lose_volume",
        "fail_over",
        "repair",
        "restore_before_extension",
    )

    def __init__(self, deployment, seed):
        self.deployment = deployment
        self.random = Random(seed)
        self.model = Model(deployment.names)
        self.backups = {name: [] for name in deployment.names}
        """Each with the events that it holds."""
        self.is_cut = False

    def run(self, disasters):
        for name in self.deployment.names:
            for user in USERS:
                self.write(name, user)
            for user in USERS[:-1]:
                self.write_other_forms(name, user)
            self.back_up(name)
        for disaster in self.shuffled(disasters):
            for step in (*self.shuffled(self.ORDINARY), disaster):
                name = self.random.choice(self.deployment.names)
                print(step, "at", name)
                getattr(self, step)(name)
            self.heal()
            for name in self.deployment.names:
                self.check_api(name)
                self.check_exports_and_files(name)

    def shuffled(self, items):
        return self.random.sample(items, len(items))

    # -- users

    def request(self, name, send):
        """Send a request. Sometimes the agent is killed during a first attempt."""
        deployment = self.deployment
        if self.random.random() < KILLED_SHARE:
            print("  killed halfway")
            killer = threading.Timer(self.random.uniform(0, 0.05), deployment.agents[name].kill)
            with deployment.impatient_client(name) as client, suppress(SidecarError):
                killer.start()
                send(client)
            killer.join()
            deployment.start(name)
        send(deployment.clients[name])

    def await_erasures(self, name, user):
        if not self.model.knows_erasures(name, user):
            self.heal()

    def write(self, name, user=None, chat=None):
        user = user or self.random.choice(USERS)
        self.await_erasures(name, user)
        text = f"secret{len(self.model.history)}x"
        # In a chat that is not named for her, the namesake's messages would be the persona's.
        chats = [f"{user}/inn"] if user == PERSONA else [f"{user}/inn", user.encode().hex(), "hall"]
        chat = chat or self.random.choice(chats)
        self.request(name, lambda client: client.persona(PERSONA).add_message(chat, user, text, id=text[6:], user=user))
        self.model.record(name, "write", user, chat, text)

    def write_other_forms(self, name, user=None):
        """Write a memory, a document with a time to live, rooms, a scene and some lore."""
        user = user or self.random.choice(USERS[:-1])
        self.heal()
        self.write(name, user)  # an erased user must return first
        for form, kind in forms.FORMS.items():
            text = f"secret{len(self.model.history)}x"
            owner = user if kind.has_user else ""
            place = f"{owner or 'lore'}/{form}{len(self.model.history)}"
            kind.write(self.deployment.clients[name], owner, place, text)
            self.model.record(name, "write", owner, place, text, form)

    def delete(self, name):
        self.settle()
        shown = [write for write in messages(self.model.held[name]) if write.form == "message"]
        for write in self.shuffled(shown)[:1]:
            self.request(name, lambda client, write=write: client.persona(PERSONA).delete_message(write.chat, write.text[6:]))
            self.model.record(name, "delete", write.user, write.chat, write.text)

    def erase(self, name, user=None):
        user = user or self.random.choice(USERS)
        options = {} if user == PERSONA or self.random.random() < 0.5 else {"user_only": False}
        self.issue_key(name, user)
        self.request(name, lambda client: client.documents.erase(user, wait_s=0, **options))
        self.model.record(name, "erase", user)

    def sign_up_again(self, name):
        user = self.random.choice(USERS)
        self.erase(name, user)
        self.write(name, user)

    def issue_key(self, name, user):
        if user == PERSONA:
            return  # the agent issues none
        key = self.deployment.clients[name].user_token(user, conversations={PERSONA: "write"}, api_key=True, ttl_s=86_400)
        self.model.record(name, "key", user, text=key)

    def revoke(self, name):
        user = self.random.choice(USERS[:-1])
        self.await_erasures(name, user)
        self.issue_key(name, user)
        self.request(name, lambda client: client.revoke_api_keys(user))
        self.model.record(name, "revoke", user)
        self.issue_key(name, user)

    def erase_elsewhere(self, name):
        self.deployment.erase_in_other_installation(self.random.choice(USERS))

    # -- late writes and namesakes

    def write_late(self, name, user, chat, *kinds, started_at=None):
        """End a turn that has outlasted a deletion. The model ignores these writes, so the checks find any that was stored."""
        persona = self.deployment.clients[name].persona(PERSONA).since(started_at)
        text = f"secret{len(self.model.history)}000000x"
        writes = {
            "reply": lambda: persona.add_message(chat, PERSONA, text, user=user),
            "title": lambda: persona.set_conversation_metadata(chat, {"title": text}, user=user),
            "memory": lambda: persona.remember(text, user=user),
        }
        for kind in self.shuffled(kinds):
            with suppress(Conflict):
                writes[kind]()
        assert text not in str(self.deployment.clients[name].documents.export(user, wait_s=0).documents)

    def erase_in_mid_turn(self, name):
        user = self.random.choice(USERS[:-1])
        self.write(name, user, f"{user}/inn")
        self.erase(name, user)
        self.write_late(name, user, f"{user}/inn", "reply", "title", "memory")

    def delete_chat_in_mid_turn(self, name):
        user = self.random.choice(USERS[:-1])
        chat = f"{user}/brief{len(self.model.history)}"
        started_at = time.time() - 1
        self.write(name, user, chat)
        self.request(name, lambda client: client.persona(PERSONA).delete_conversation(chat))
        self.model.record(name, "delete", user, chat, self.model.history[-1].text)
        self.write_late(name, user, chat, "reply", "title", started_at=started_at)
        if self.random.random() < 0.5:
            self.write(name, user, chat)

    def delete_room(self, name):
        self.settle()
        saved = [write for write in messages(self.model.held[name]) if write.form == "version"]
        for write in self.shuffled(saved)[:1]:
            self.request(name, lambda client, write=write: client.documents.document("rooms", write.chat).delete())
            self.model.record(name, "delete", write.user, write.chat, write.text, write.form)

    def erase_namesake_user(self, name):
        """The persona's reply to someone else does not show that the user of that name has returned."""
        other = self.random.choice(USERS[:-1])
        chat = f"{other}/inn"
        self.write(name, other, chat)
        self.erase(name, PERSONA)
        text = f"secret{len(self.model.history)}x"
        self.deployment.clients[name].persona(PERSONA).add_message(chat, PERSONA, text, id=text[6:])
        self.model.record(name, "write", other, chat, text)
        self.write_late(name, PERSONA, chat, "memory")

    def erase_namesake_persona(self, name):
        """It changes nothing for the user of that name, even when a restore repeats it."""
        persona = self.random.choice(USERS[:-1])
        self.write(name, persona, f"{persona}/inn")
        self.request(name, lambda client: client.documents.erase_persona(persona, wait_s=0))

    # -- the network

    def settle(self):
        if not self.is_cut:
            self.deployment.settle()
            for name in self.deployment.names:
                self.model.replicate(self.deployment.replicas_of(name))

    def cut_link(self, name):
        self.settle()
        self.deployment.cut()
        self.is_cut = True

    def heal(self):
        self.deployment.heal()
        self.is_cut = False
        self.settle()

    # -- operators

    def maybe_interrupt_next_command(self):
        if self.random.random() < 0.5:
            number = self.random.choice((signal.SIGKILL, signal.SIGTERM))
            self.deployment.operator.interruption = number, self.random.uniform(0, 0.3)

    def back_up(self, name):
        self.settle()
        self.maybe_interrupt_next_command()
        backup = self.deployment.stores[name].back_up(self.deployment.agents[name])
        self.backups[name].append((backup, set(self.model.held[name])))
        self.model.listed |= lasting(self.model.held[name])

    def stop(self, *names):
        self.settle()
        for name in names:
            self.deployment.agents[name].kill()

    def destroy(self, name):
        """Lose a stopped replica's store, just after the job that saves the list has run."""
        self.deployment.stores[name].save_list()
        self.deployment.stores[name].lose()
        self.model.listed |= lasting(self.model.held[name])
        self.model.held[name] = set()

    def restore(self, name):
        """Restore any backup for a stopped replica, sometimes after trying another."""
        store = self.deployment.stores[name]
        if not store.keeps_replaced or self.random.random() < 0.5:
            self.destroy(name)
        for backup, events in self.random.choices(self.backups[name], k=self.random.randint(1, 2)):
            self.maybe_interrupt_next_command()
            store.restore(backup)
            self.model.held[name] = events | self.model.listed | lasting(self.model.held[name])

    def rejoin(self, *names):
        """Start replicas that must catch up. Even their first responses must be right."""
        self.deployment.cut()
        for name in self.shuffled(names):
            self.deployment.start(name)
        self.model.replicate(self.deployment.replicas_of(names[0]))
        healer = threading.Timer(self.random.uniform(0, 4), self.deployment.heal)
        healer.start()
        try:
            for name in names:
                self.check_api(name)
        finally:
            healer.join()

    def others(self, name):
        return [other for other in self.deployment.replicas_of(name) if other != name]

    def lose_volume(self, name):
        self.heal()
        self.stop(name)
        self.destroy(name)
        self.rejoin(name)

    def restore_one(self, name):
        self.stop(name)
        self.restore(name)
        self.rejoin(name)

    def restore_everything(self, name):
        """All volumes are lost. One replica is restored, and the others start empty."""
        self.stop(name, *self.others(name))
        for other in self.others(name):
            self.destroy(other)
        self.restore(name)
        self.rejoin(*self.others(name), name)

    def restore_without_webhook(self, name):
        """All volumes are lost, and the only one that is restored has no webhook. The other's destination keeps an undone write."""
        deployment = self.deployment
        restored, notifying = deployment.names
        user = self.random.choice(USERS[:-1])
        self.heal()
        self.back_up(restored)
        self.backups[restored] = self.backups[restored][-1:]
        self.write(notifying, user)
        text = self.model.history[-1].text
        wait_until(lambda: text in deployment.receiver.texts(), "the event")
        self.restore_everything(restored)
        self.heal()
        self.erase(name, user)
        report = deployment.clients[name].documents.erasure(user, wait_s=30)
        assert report.stale_destinations and not report.complete

    def restore_alone(self, name):
        """The restored replica serves returning users before the survivors are back."""
        self.heal()
        self.stop(name, *self.others(name))
        self.restore(name)
        self.deployment.start(name, alone=True)
        self.check_api(name)
        for user in USERS:
            self.write(name, user)
        for other in self.others(name):
            self.deployment.start(other)

    def restore_before_extension(self, name):
        """In the backup, a document has a time to live that is up, and that has since been removed."""
        self.heal()
        user = self.random.choice(USERS[:-1])
        self.write(name, user, f"{user}/inn")  # an erased user must return first
        place = f"{user}/save{len(self.model.history)}"
        text = f"secret{len(self.model.history)}x"
        document = self.deployment.clients[name].documents.document(forms.COLLECTION, place)
        document.put({"text": "a guest's"}, ttl_s=TTL_S)
        due = time.monotonic() + TTL_S
        self.back_up(name)
        document.put({"text": text}, ttl_s=math.inf)
        self.settle()
        if time.monotonic() > due - 1:  # on a busy machine, a replica may have expired it before the extension arrived
            wait_until(lambda: time.monotonic() > due + 1, "the first time to live to end")
            document.put({"text": text}, ttl_s=math.inf)
        self.model.record(name, "write", user, place, text, "document")
        wait_until(lambda: time.monotonic() > due, "the first time to live to end")
        self.backups[name] = self.backups[name][-1:]
        self.restore_one(name)

    def fail_over(self, name):
        self.heal()
        self.stop(name)
        self.deployment.stores[name].fail_over()
        self.rejoin(name)

    def repair(self, name):
        """A message that is older than the namesake's erasure is damaged, and an intact replica repairs it."""
        deployment = self.deployment
        intact = self.random.choice(self.others(name))
        self.heal()
        self.write(name, self.random.choice(USERS[:-1]))
        text = self.model.history[-1].text
        self.erase(name, PERSONA)
        self.stop(name)
        deployment.stores[name].damage(text)
        deployment.start(name)
        wait_until(lambda: deployment.status(intact)["differing"], "the comparison", interval_s=0.2)
        self.maybe_interrupt_next_command()
        deployment.operator.run("documents", "repair", "--api", deployment.agents[intact].addresses["api"][0])
        wait_until(lambda: not deployment.status(intact)["differing"], "the repair", interval_s=0.2)

    # -- checks

    def shows(self, name, write):
        return write.text in forms.FORMS[write.form].read(self.deployment.clients[name], write.user, write.chat)

    def check_api(self, name):
        persona = self.deployment.clients[name].persona(PERSONA)
        expected = messages(self.model.held[name])
        chats = sorted({write.chat for write in self.model.all("write") if write.form == "message"})
        shown = sorted((chat, message.content) for chat in chats for message in persona.history(chat))
        assert shown == sorted((write.chat, write.text) for write in expected if write.form == "message"), name
        others = [write for write in self.model.all("write") if write.form != "message"]
        found = [write for write in others if self.shows(name, write)]
        assert found == [write for write in expected if write.form != "message"], name
        url = f"http://{self.deployment.agents[name].addresses['rooms'][0]}/v1/chat/completions"
        body = {"model": PERSONA, "messages": [{"role": "user", "content": "Hello"}]}
        with httpx.Client(trust_env=False, timeout=BOUND_S, headers={"Pilotfish-Store": "false"}) as client:
            for key in self.model.all("key"):
                status = client.post(url, json=body, headers={"Authorization": f"Bearer {key.text}"}).status_code
                assert status == (200 if self.model.accepts(name, key) else 401), (name, key.number, key.user)

    def check_exports_and_files(self, name):
        documents = self.deployment.clients[name].documents
        store = self.deployment.stores[name]
        for user in USERS:
            exported = set(TEXT.findall(str(documents.export(user).documents)))
            assert exported == {write.text for write in messages(self.model.held[name]) if write.user == user}
        copies = [copy for other in self.deployment.stores.values() for copy in other.copies()]
        for user in sorted({event.user for event in self.model.all("erase")}):
            wait_until(lambda user=user: not documents.erasure(user, wait_s=5).pending, f"every replica to confirm the erasure of {user}")
            report = documents.erasure(user)
            assert all(copy in str(report.replaced_stores) for copy in copies)
            assert not (copies and report.complete)
        erased = self.model.erased_texts(name)
        wait_until(
            lambda: erased.isdisjoint(TEXT.findall(store.stored_bytes().decode("latin-1"))),
            f"erased text to leave the files of {name}",
            interval_s=0.2,
        )
        assert not self.deployment.operator.leftovers()
