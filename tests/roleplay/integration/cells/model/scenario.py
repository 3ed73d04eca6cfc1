"""Adds moves, and cells that come and go, to the restore scenario. It also checks where each text lies.

All cells serve the same events. A restore returns the chats of that cell to its backup, and changes no other.
"""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from tests.documents.integration.restores.model import messages
from tests.documents.integration.restores.scenario import PERSONA, TEXT, USERS, Scenario
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.model.deployment import SETTLE_S

PLACED = {"ann": "eu", "bob": "us"}
GROUP_CHAT = "hall"
LOSS = "lacks the data"


def eventually_empty(find, what):
    try:
        wait_until(lambda: not find(), what, SETTLE_S, interval_s=0.3)
    except AssertionError as error:
        error.add_note(str(find()))
        raise


class CellScenario(Scenario):
    ORDINARY = (
        "write",
        "write_other_forms",
        "open_chat",
        "delete",
        "erase",
        "sign_up_again",
        "revoke",
        "back_up",
        "stall_index",
        "move",
        "move_share",
        *Scenario.LATE_WRITES,
        *Scenario.NAMESAKES,
    )
    DISASTERS = ("restore_one", "restore_after_move", "restore_directory_alone", "restore_before_erasure", "fail_over", "replace_cell")

    def __init__(self, deployment, seed):
        super().__init__(deployment, seed)
        self.cells = deployment.cells
        self.events = set()
        self.model.held = defaultdict(lambda: self.events)
        self.placed = dict(PLACED)
        self.undone = set()
        """The texts whose write or deletion a restore has undone. The destination does not learn of that."""
        self.place_users()

    def place_users(self):
        for user, cell in self.placed.items():
            self.deployment.clients["eu"].place_user(user, cell=cell)

    def other_than(self, *names):
        return self.random.choice([name for name in self.deployment.names if name not in names])

    def home_of(self, name):
        return self.cells.home_of(quote(name, safe=""))

    def home_of_event(self, event):
        """Lore has none, since every cell keeps a copy."""
        if event.form == "lore" or not event.chat:
            return None
        return self.home_of(f"{event.chat}/@{PERSONA}" if event.form == "message" else event.user)

    def settle(self):
        self.deployment.settle()

    # -- users

    def request(self, name, send):
        agent = self.deployment.agents[name]
        super().request(name, send)
        if agent is not self.deployment.agents[name]:
            self.settle()

    def say(self, name, user, chat):
        text = f"secret{len(self.model.history)}x"
        self.deployment.clients[name].persona(PERSONA).add_message(chat, user, text, id=text[6:])
        self.model.record(name, "write", user, chat, text)

    def open_chat(self, name):
        """Another author opens placed users' chats in any cell, with a random ID alone and under a shared prefix."""
        self.say(name, "narrator", "chats/lobby")
        for prefix in ("", "chats/"):
            chat = prefix + self.random.randbytes(8).hex()
            self.say(name, "narrator", chat)
            self.say(self.other_than(), self.random.choice(list(self.placed)), chat)

    def erase(self, name, user=None):
        super().erase(name, user)
        user = self.model.history[-1].user
        eventually_empty(lambda: self.deployment.clients[name].documents.erasure(user, wait_s=5).pending, "the erasure")

    def stall_index(self, name):
        self.deployment.index.fail_for(self.random.uniform(1, 4))
        self.delete(name)

    # -- moves

    def command(self, name, *arguments):
        print(" ", *arguments)
        self.deployment.operator.run("cells", *arguments, "--api", self.cells.api(name))

    def move(self, name, user=None):
        """Move a user while she writes."""
        user = user or self.random.choice(USERS[:-1])
        self.say(name, user, f"{user}/inn")
        self.maybe_interrupt_next_command()
        with ThreadPoolExecutor() as pool:
            moving = pool.submit(self.move_to, name, user, self.other_than(self.home_of(user)))
            for chat in (f"{user}/inn", user.encode().hex()) * 2:
                self.say(name, user, chat)
            if user in self.placed:
                self.say(name, user, f"chats/{user.encode().hex()}")
            moving.result()

    def move_to(self, name, user, target):
        self.command(name, "move", user, "--to", target)
        if user in self.placed:
            self.placed[user] = target

    def move_share(self, name):
        self.command("eu", "move", "--from", name, "--to", self.other_than(name), "--share", "50%")

    def replace_cell(self, name):
        """Empty a cell under traffic, and destroy it. An empty one then joins, and gets a user."""
        deployment = self.deployment
        closed = self.other_than("eu")
        target = self.other_than(closed)
        deployment.close_cell(closed)
        self.settle()
        for user in [user for user, cell in self.placed.items() if cell == closed]:
            self.move_to(name, user, target)
        with ThreadPoolExecutor() as pool:
            emptying = pool.submit(self.command, name, "move", "--from", closed, "--to", target, "--share", "100%")
            for user in USERS[:-1]:
                self.say(closed, user, self.random.randbytes(8).hex())
            emptying.result()
        self.settle()
        assert "safe to remove" in self.cells.command("status").stdout
        deployment.remove_cell(closed)
        self.check_api(target)
        deployment.add_cell(closed)
        self.settle()
        self.backups[closed].clear()
        self.back_up(closed)
        self.move_to(name, self.random.choice(list(self.placed)), closed)

    # -- restores

    def events_in(self, name):
        return {event for event in self.events if self.home_of_event(event) == name}

    def back_up(self, name):
        self.settle()
        backup = self.deployment.stores[name].back_up(self.deployment.agents[name])
        self.backups[name].append((backup, self.events_in(name)))

    def restore(self, name):
        """Restore the last backup. Only the other cells know the later erasures and revocations."""
        backup, _ = self.backups[name][-1]
        self.deployment.agents[name].kill()
        self.deployment.stores[name].lose()
        self.deployment.stores[name].restore(backup)
        self.deployment.start(name)

    def restore_one(self, name):
        self.settle()
        _, saved = self.backups[name][-1]
        lost = self.events_in(name) - saved
        self.undone |= {event.text for event in lost}
        self.events -= lost
        self.restore(name)
        self.deployment.settle(tolerated=LOSS)
        if LOSS in self.cells.statuses(name)[name]["problem"]:
            self.command(name, "move", "--from", name, "--to", name, "--share", "100%", "--accept-loss")
        self.settle()
        self.back_up(name)

    def restore_after_move(self, name):
        """The target of a move loses a user, and the source's backup brings her back."""
        user = self.random.choice(USERS[:-1])
        self.say(name, user, f"{user}/inn")
        source = self.home_of(user)
        target = self.other_than(source)
        for cell in self.deployment.names:
            self.back_up(cell)
        self.move_to(name, user, target)
        self.restore(target)
        self.deployment.settle(tolerated=LOSS)
        response = self.cells.request(name, "GET", f"personas/{PERSONA}/messages", conversation=f"{user}/inn")
        assert response.json().get("error") == "user_data_lost"
        self.restore(source)

    def restore_directory_alone(self, name):
        """The restored directory is cut off, and gives a recent user a second home."""
        user = f"newcomer{len(self.model.history)}"
        self.back_up("eu")
        self.say("us", user, f"{user}/inn")
        self.deployment.cut()
        self.restore("eu")
        self.say("eu", user, f"{user}/inn")

    def restore_before_erasure(self, name):
        """A user's cell is restored while it is cut off from those that know of her erasure."""
        user = self.random.choice(USERS[:-1])
        self.say(name, user, f"{user}/inn")
        text = self.model.history[-1].text
        home = self.home_of(user)
        self.back_up(home)
        self.erase(name, user)
        self.deployment.cut()
        self.restore(home)
        wait_until(lambda: not self.deployment.agents[home].get("/status")["documents"]["joining"], "the store to open")
        response = self.cells.request(home, "GET", f"personas/{PERSONA}/messages", conversation=f"{user}/inn", timeout="2s")
        assert text not in response.text

    def fail_over(self, name):
        self.stop(name)
        self.deployment.stores[name].fail_over()
        self.deployment.start(name)

    # -- checks

    def check_api(self, name):
        """The directory's cell sends a restored cell the missing lore in the background."""
        lore = [write for write in messages(self.events) if write.form == "lore"]
        eventually_empty(lambda: [write for write in lore if not self.shows(name, write)], f"{name} to have all lore")
        super().check_api(name)

    def check_exports_and_files(self, name):
        super().check_exports_and_files(name)
        shown = [write for write in messages(self.events) if write.form != "lore"]
        homes = {write: self.home_of_event(write) for write in shown}
        assert {user: self.home_of(user) for user in self.placed} == self.placed
        for write in shown:
            if write.chat != GROUP_CHAT and write.user != "narrator":
                assert homes[write] == self.home_of(write.user), write

        def misplaced():
            stored = set(TEXT.findall(self.cells.stored_text(name)))
            readable = [write for write in shown if write.form not in ("room", "version")]  # a room's text is encoded
            return [write for write in readable if (write.text in stored) != (homes[write] == name)]

        eventually_empty(misplaced, f"{name} to store exactly the text of its own users")
        expected = {write.text for write in shown if write.form == "message"}
        eventually_empty(lambda: (self.deployment.index.texts() ^ expected) - self.undone, "the destination to agree")
