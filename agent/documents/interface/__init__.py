"""All that an application (`chat`, `rooms`, `scenes`) may use of the store, besides `agent.documents.keys`. The import linter enforces it.

| Module | Lets an application | Runs on |
|---|---|---|
| `routes` | Declare routes, meet a request's consistency level, and register its `Extension` | The event loop |
| `owners` | Run an operation at the agent that owns a document | The event loop |
| `service` | Read and write the documents that this agent owns, and follow its commits | The event loop |
| `jobs` | Read and change several documents in one transaction | The storage thread |
| `terms`, `ranked` | Keep an index of its own, in the transaction of the document | The storage thread, or a scanner's |
| `scans` | Find documents and changes without delaying writes | A scanner's threads |
| `changes` | Follow a document from any agent, and broadcast to its followers | The event loop |
| `subjects` | Take part in export and erasure | Either |

An application names documents by their `DocumentKey`. It writes no SQL, and knows nothing of leases, logs, replication or storage formats.
"""
