"""Chat with personas: an AI character's conversations, memories, emotions and relationships, as documents in the collection `personas`.

Each package imports only those before it in this table.

| Package | Job |
|---|---|
| `personas` | Names a persona's documents, and chooses their partition and owner |
| `scoring` | Finds a message's topics, and scores texts for a prompt |
| `conversations` | Stores messages with their alternatives and branches |
| `replies` | Holds a reply while it is streamed, and brings its tokens to watchers |
| `indexes` | Defines the stored index rows, and keeps them in step with each change |
| `memories` | Stores and recalls lore and memories |
| `embeddings` | Computes and caches the vectors for search by meaning |
| `search` | Indexes messages, and gathers the context for a prompt |
| `handlers` | Handles the requests for personas, conversations and replies |
| `transcripts` | Works out what a user has said from the transcript that a chat client resends |
| `turns` | Begins a turn in one operation: recalls, stores the user's message, and opens the reply |
| `characters` | Stores the characters that a backend defines, and finds the one behind a model's name |
| `usage` | Keeps each user's ledger of tokens, and checks plans |
| `prompts` | Assembles a prompt within the model's window |
| `pipeline` | **Start here.** The five steps of a turn, which every interface takes |
| `completions` | Serves personas as models, in OpenAI's format |
| `memory_page` | Lets users see, pin and forget what a persona remembers |
| `migrations` | Converts and reads what earlier releases have stored. Only the code that starts chat or opens the store imports it |

The modules beside them connect these to the document store: `endpoints` declares the routes, and `extension` the store's hooks.
"""
