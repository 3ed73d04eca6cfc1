"""Role-play: characters, chats, memories, rooms and scenes, stored as documents.

| Package | Job |
|---|---|
| `browser` | Serves a part of the application API to user tokens |
| `events` | Describes the changes of conversations and rooms to webhooks |
| `cells` | Divides users among several clusters, and moves them |
| `chat` | Characters, conversations, memories and the completions endpoint |
| `rooms` | Yjs documents that players edit together |
| `scenes` | Ordered events with turn-taking, through consensus |

`browser` may import all the others, and `events` and `cells` the last three. Those do not import each other.

**The path of a chat message.** A backend calls `add_message`, and a browser watches the conversation through another agent. A name
``USER/…`` selects the conversation's partition by its user, and a group chat by its whole name.

1. The writer's agent authorizes the request (`agent.access.api_guard`, or `browser.gateway` for a user token), finds the partition's owner
   (`chat.personas.routing`), and forwards the request there (`agent.documents.api.routes`).
2. The owner waits until it has all that the writer's session has seen, and turns the message into a write (`chat.handlers.writes`).
3. The owner's storage thread commits all waiting writes in one transaction. The writer then gets its response.
4. The owner pushes the message once to each agent that watches the conversation. It also streams it to the other regions, whose owners
   commit and push it too.
5. The reader's agent renders it without reading the database (`chat.watchers`), and writes it to the browser's socket.

`chat.completions` follows a whole turn in the same way. A reply's tokens (`chat.replies`) and a room's edits reach their readers before
they are stored.

**Invariants.**

- A user's conversations, memories and relationships are in one partition, so one owner serves a whole turn.
- A call that names no user never means every user.
- A user token reaches only what its grants cover, and only routes that declare a browser rule.
- Each user has one home cell.

**Interface.** Applications use the routes that each package declares in its `endpoints` or `api` module, usually through an SDK.
`chat.extension` and the rooms' storage register with the document store. No other subsystem imports this one.
"""
