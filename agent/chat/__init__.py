"""Personas: an AI character's conversations, memories, emotions and relationships, stored as documents in the collection `personas`.

`ids` names the documents. `api` and `conversation_api` handle requests at the owner of the partition that `routing` chooses. The
`*_model` modules and `relationships` define what the documents hold. `memories` writes memories, and `recall` finds them through the
index terms (`ranking`, `text_search`, `similarity`) or `qdrant`. `history` reads the selected one of a conversation's `branches`,
`replies` holds those that are being streamed, and `user_chats` lists a user's conversations and searches their `message_index`.

A popular persona must not become one partition's work, so whatever concerns one user lies in that user's partition. Versions before 0.4
look for everything in the persona's partition. A cluster therefore keeps that `layout` until none of them is left, and `mover` then
carries the data over in `parcels`.
"""
