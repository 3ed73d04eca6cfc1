"""`pilotfish database check` lists every obstacle at once, and a schema without any can be distributed."""

import yaml

from tests.harness.command import pilotfish
from tests.harness.postgres.sharded import ShardedDatabase

READY = """
CREATE TABLE users (id int PRIMARY KEY, seen int);
CREATE TABLE "Chats" (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), "userId" int NOT NULL REFERENCES users, turns int);
CREATE TABLE messages (id serial PRIMARY KEY, owner int NOT NULL, chat uuid REFERENCES "Chats", body text);
CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE "Chats" SET turns = turns + 1 WHERE "userId" = NEW.owner; RETURN NULL; END';
CREATE TRIGGER tally AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION tally();
CREATE FUNCTION sent(who int) RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM messages WHERE owner = who';
"""
TRIGGER = """CREATE FUNCTION {0}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {1}; RETURN NULL; END';
    CREATE TRIGGER {0} AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION {0}()"""
OBSTACLES = {
    "files: the primary key lacks owner": "CREATE TABLE files (id text PRIMARY KEY, owner int)",
    "drafts: owner joins the primary key": "CREATE TABLE drafts (id serial PRIMARY KEY, owner int)",
    "sums: the shard key owner has the type numeric": "CREATE TABLE sums (owner numeric)",
    "scratch: it is unlogged": "CREATE UNLOGGED TABLE scratch (owner int)",
    "messages: bodies cannot be enforced": "CREATE UNIQUE INDEX bodies ON messages (body)",
    "votes: foreign key votes_message_fkey": "CREATE TABLE votes (message int REFERENCES messages)",
    "messages: view recent uses it": "CREATE VIEW recent AS TABLE messages",
    "messages: sequence messages_id_seq": "ALTER SEQUENCE messages_id_seq CACHE 9",
    "function total mentions messages": "CREATE FUNCTION total() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM messages'",
    "function wipe of messages mentions files": TRIGGER.format("wipe", "DELETE FROM files"),
    "function vote of messages uses votes": TRIGGER.format("vote", "INSERT INTO votes VALUES (NEW.id)"),
    "function see of messages writes the reference table users": TRIGGER.format("see", "UPDATE users SET seen = 1"),
    "drafts mentions drafts": "CREATE POLICY few ON drafts USING ((SELECT count(*) FROM drafts) < 9)",
}


def check(server, name, schema):
    server.create_database(name)
    server.query(f"{schema}; CREATE ROLE {name} LOGIN PASSWORD 'secret'", database=name)
    return pilotfish("database", "check", server.url(name, user=name), "--key", "owner", "--key", "Chats.userId")


def test_all_obstacles_are_listed(server):
    done = check(server, "obstructed", READY + ";".join(OBSTACLES.values()))
    assert [text for text in OBSTACLES if text not in done.stdout] == [], done.stderr
    assert done.stdout.startswith(f"{len(OBSTACLES)} obstacle(s)")
    assert done.returncode == 1


def test_consequences_are_named(server):
    done = check(server, "changed", READY + "CREATE TABLE slugs (id bigserial, owner int, slug text UNIQUE)")
    assert done.stdout.startswith("1 obstacle(s), 4 consequence(s)"), done.stdout + done.stderr
    for text in (
        "every ON CONFLICT that lists its columns must list owner too",
        "messages_chat_fkey will also require messages.owner = Chats.userId",
        "messages: id will advance by 64, so it runs out after 33554431 rows",
        "messages: owner joins the primary key, so a transaction that supplies a value of id",
        "Chats: userId joins the primary key",
        "sees neither your rows nor your queries",
    ):
        assert text in done.stdout


def test_foreign_keys_that_change_the_shard_key_are_named(server):
    tables = """
        CREATE TABLE orphaned (owner int REFERENCES users ON DELETE SET NULL);
        CREATE TABLE renamed (owner int REFERENCES users ON UPDATE CASCADE);
        CREATE TABLE harmless (owner int REFERENCES users ON DELETE CASCADE, editor int REFERENCES users ON DELETE SET NULL,
            n int, parent int, UNIQUE (owner, n), FOREIGN KEY (owner, parent) REFERENCES harmless (owner, n) ON DELETE SET NULL (parent))"""
    done = check(server, "cascading", READY + tables)
    assert "orphaned_owner_fkey changes the shard key owner, so deleting a row of" in done.stdout, done.stderr
    assert "renamed_owner_fkey changes the shard key owner, so changing a key of" in done.stdout
    assert done.stdout.count("changes the shard key") == 2


def test_suggested_tables_can_be_distributed(server, tmp_path):
    done = check(server, "ready", READY)
    assert done.returncode == 0, done.stdout + done.stderr
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server)).init(READY, 2)
    database.section |= yaml.safe_load(done.stdout.partition("distribute`:")[2])["database"]
    database.run("distribute")
    assert database.shard_map().schema.distributed == ["Chats", "messages", "users"]
