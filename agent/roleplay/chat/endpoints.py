"""Declares the routes of personas, conversations and replies. The document store serves them at the owner of their partition."""

from dataclasses import replace
from functools import partial
from typing import Final

from agent.core.access import RequiredGrant
from agent.documents.interface.routes import AFTER, CONSISTENCY, ID, LIMIT, PREFIX, WAIT, DocumentEndpoint, DocumentWritten
from agent.documents.interface.routes import API as DOCUMENT_API
from agent.roleplay.chat import responses, rules
from agent.roleplay.chat.personas import model, routing
from agent.roleplay.chat.personas.context_model import Context, ContextQuery
from agent.roleplay.chat.personas.summary_model import SummaryStep, SummaryWork
from agent.roleplay.chat.turns.model import TurnRequest, TurnStart
from agent.runtime.api.declaration import Parameter, for_browsers, needs, required

AFTER_MESSAGE: Final = Parameter("after", "Only messages after the one with this ID or position, from the oldest")
TIME_ZONE: Final = Parameter("time_zone", "The user's IANA time zone, for questions such as about yesterday (default: `chat.time_zone`)")
ALL_BRANCHES: Final = Parameter("all_branches", "Include the messages of branches that are not selected")
ALTERNATIVE: Final = Parameter("alternative", "Delete only this alternative of the message")
ALL_USERS: Final = Parameter("all_users", "List the data of every user, instead of one `user`")
BEFORE: Final = Parameter("before", "Only messages before the one with this ID or position")
CONVERSATION: Final = Parameter("conversation", "The conversation's ID", is_required=True)
HISTORY: Final = Parameter("history", "Also return about this many bytes of the conversation's latest messages")
SUMMARY: Final = Parameter("summary", "With `history`: also return the summary of the earlier ones")
PROMPT: Final = Parameter("prompt", "Also return the whole prompt for the model")
LORE: Final = Parameter("lore", "Store it as lore, which every user's prompt may quote, instead of for a `user`")
OLDEST: Final = Parameter("oldest", "Start at the first message")
OR_MESSAGE: Final = Parameter("or_message", "Delete the message if `alternative` is its only one")
REPLY: Final = (CONVERSATION, required(ID), Parameter("alternative", "The alternative that is streamed (default: the selected one)"))
RESTORE: Final = Parameter("restore", "Also import the messages that have been deleted or erased here")
USER: Final = Parameter("user", "Selects one user")
WITHIN: Final = Parameter("within", "JSON with lists of `personas`, `persona_prefixes` and `group_chats`, as a user token limits them")

_Endpoint: Final = partial(DocumentEndpoint, collection=model.COLLECTION)
_ByConversation: Final = partial(_Endpoint, partition_by=routing.conversation_in_query)
_ByBody: Final = partial(_Endpoint, partition_by=routing.conversation_or_user_in_body)

_PERSONAS: Final = (
    _ByBody(
        "POST",
        "personas/{name}/memories",
        "personas.remember",
        summary="Store a memory about a user, or lore",
        query=(*for_browsers(*CONSISTENCY), LORE),
        body=model.NewMemory,
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.add_own_memory,
    ),
    _Endpoint(
        "DELETE",
        "personas/{name}/memories",
        "personas.forget",
        summary="Remove a memory",
        query=for_browsers(*CONSISTENCY, required(ID)),
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.forget_own_memory,
        partition_by=routing.user_in_id,
    ),
    _ByBody(
        "POST",
        "personas/{name}/forget",
        "personas.forget_matching",
        summary="Remove a user's memories, or the lore, that match a filter",
        query=for_browsers(*CONSISTENCY),
        body=model.MemorySelection,
        response=responses.MemoriesForgotten,
        access=rules.write_persona,
        browser=rules.forget_own_memories,
        browser_cost=20,
    ),
    _ByBody(
        "POST",
        "personas/{name}/recall",
        "personas.recall",
        summary="Recall memories",
        query=for_browsers(*CONSISTENCY),
        body=model.RecallQuery,
        response=responses.Memories,
        access=rules.read_persona,
        browser=rules.recall_own_memories,
        is_query=True,
    ),
    _ByBody(
        "POST",
        "personas/{name}/context",
        "context.gather",
        summary="Find the lore, memories and passages for a user's prompt",
        query=(*CONSISTENCY, TIME_ZONE, PROMPT, HISTORY, SUMMARY),
        body=ContextQuery,
        response=Context,
        access=rules.read_with_speaker,
        is_query=True,
    ),
    _ByBody(
        "POST",
        "personas/{name}/turns",
        "turns.begin",
        summary="Begin a turn: store a user's message, open the reply, and find the context for its prompt",
        query=(*CONSISTENCY, TIME_ZONE, PROMPT, HISTORY, SUMMARY),
        body=TurnRequest,
        response=TurnStart,
        access=rules.write_with_speaker,
    ),
    _ByBody(
        "POST",
        "personas/{name}/summary",
        "summaries.advance",
        summary="Store the summary of a conversation's start, and get the next messages to add to it",
        query=CONSISTENCY,
        body=SummaryStep,
        response=SummaryWork,
        access=rules.write_persona,
        is_idempotent=True,
    ),
    _Endpoint(
        "GET",
        "personas/{name}/emotions",
        "personas.emotions",
        summary="Read the shared emotions, or those towards one user",
        query=(*CONSISTENCY, USER),
        response=responses.Emotions,
        access=rules.read_persona,
        partition_by=routing.user_in_query,
    ),
    _ByBody(
        "POST",
        "personas/{name}/emotions",
        "personas.feel",
        summary="Change emotions",
        query=CONSISTENCY,
        body=model.EmotionChange,
        response=DocumentWritten,
        access=rules.write_persona,
    ),
    _Endpoint(
        "GET",
        "personas/{name}/relationships",
        "personas.relationships",
        summary="Read relationships",
        query=(*CONSISTENCY, USER, ALL_USERS),
        response=responses.Relationships,
        access=rules.read_persona,
        partition_by=routing.user_in_query,
    ),
    _ByBody(
        "POST",
        "personas/{name}/relationships",
        "personas.relate",
        summary="Change a relationship",
        query=CONSISTENCY,
        body=model.RelationshipChange,
        response=DocumentWritten,
        access=rules.write_persona,
    ),
)

_CONVERSATIONS: Final = (
    _ByConversation(
        "GET",
        "personas/{name}/messages",
        "conversations.history",
        summary="Read a conversation",
        query=for_browsers(*CONSISTENCY, CONVERSATION, LIMIT, BEFORE, AFTER_MESSAGE, OLDEST, ALL_BRANCHES),
        response=responses.Messages,
        access=rules.read_persona,
        browser=rules.joined_conversation,
    ),
    _ByConversation(
        "GET",
        "personas/{name}/message",
        "conversations.message",
        summary="Read one message",
        query=for_browsers(*CONSISTENCY, CONVERSATION, required(ID)),
        response=responses.OneMessage,
        access=rules.read_persona,
        browser=rules.joined_conversation,
    ),
    _ByConversation(
        "POST",
        "personas/{name}/pop",
        "conversations.pop_message",
        summary="Delete a message if it is the last of the selected branch, or else fail with 409",
        query=(*CONSISTENCY, CONVERSATION, required(Parameter("id", "The message's ID"))),
        response=DocumentWritten,
        access=rules.write_persona,
    ),
    _ByConversation(
        "POST",
        "personas/{name}/import",
        "conversations.import_messages",
        summary="Append a batch of messages with their original times",
        query=for_browsers(*CONSISTENCY, CONVERSATION, RESTORE),
        body=model.MessageImport,
        response=responses.MessagesImported,
        access=rules.write_persona,
        browser=rules.import_own_messages,
        is_idempotent=True,
    ),
    _ByBody(
        "POST",
        "personas/{name}/messages",
        "conversations.add_message",
        summary="Add a message or an alternative",
        query=for_browsers(*CONSISTENCY),
        body=model.NewMessage,
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.add_own_message,
        is_idempotent=True,
    ),
    _ByConversation(
        "PATCH",
        "personas/{name}/messages",
        "conversations.edit_message",
        summary="Edit a message or select an alternative",
        query=(
            *for_browsers(*CONSISTENCY, CONVERSATION, required(ID)),
            Parameter("from_transcript", "The edit only follows a chat client's transcript, so a later transcript may undo it"),
        ),
        body=model.MessageEdit,
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.change_message,
    ),
    _ByConversation(
        "DELETE",
        "personas/{name}/messages",
        "conversations.delete_message",
        summary="Delete a message or an alternative",
        query=(*for_browsers(*CONSISTENCY, CONVERSATION, required(ID), ALTERNATIVE), OR_MESSAGE),
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.change_message,
    ),
    _ByConversation(
        "GET",
        "personas/{name}/changes",
        "conversations.changes",
        summary="Watch a conversation",
        query=for_browsers(*CONSISTENCY, CONVERSATION, AFTER, WAIT, LIMIT),
        response=responses.ConversationChanges,
        access=rules.read_persona,
        browser=rules.joined_conversation,
        is_live=True,
    ),
    _Endpoint(
        "GET",
        "personas/{name}/conversations",
        "conversations.list_of_persona",
        summary="List conversations",
        query=(*for_browsers(*CONSISTENCY), USER, ALL_USERS, *for_browsers(PREFIX, AFTER, LIMIT)),
        response=responses.Conversations,
        access=rules.read_persona,
        browser=rules.list_own_conversations,
        partition_by=routing.user_in_prefix,
    ),
    _ByConversation(
        "PUT",
        "personas/{name}/conversations",
        "conversations.describe",
        summary="Set a conversation's metadata",
        query=for_browsers(*CONSISTENCY, CONVERSATION),
        body=model.ConversationEdit,
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.describe_own_conversation,
    ),
    _ByConversation(
        "PATCH",
        "personas/{name}/conversations",
        "conversations.patch_metadata",
        summary="Apply a JSON merge patch to an existing conversation's metadata",
        query=for_browsers(*CONSISTENCY, CONVERSATION),
        body=model.ConversationEdit,
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.describe_own_conversation,
    ),
    _ByConversation(
        "DELETE",
        "personas/{name}/conversations",
        "conversations.delete",
        summary="Delete a conversation",
        query=for_browsers(*CONSISTENCY, CONVERSATION),
        response=DocumentWritten,
        access=rules.write_persona,
        browser=rules.own_conversation,
    ),
    _Endpoint(
        "GET",
        "conversations",
        "conversations.list_of_user",
        summary="List a user's conversations",
        query=(*CONSISTENCY, required(USER), AFTER, LIMIT),
        response=responses.Conversations,
        access=needs(RequiredGrant("documents", "read", b"personas/")),
    ),
    _Endpoint(
        "GET",
        "users/{name}/conversations",
        "chats.recent",
        summary="List a user's conversations, the most recent first",
        query=(*for_browsers(*CONSISTENCY, AFTER, LIMIT), WITHIN),
        response=responses.Conversations,
        access=needs(RequiredGrant("documents", "read", b"personas/")),
        browser=rules.own_chats,
        browser_cost=5,
    ),
    _Endpoint(
        "GET",
        "users/{name}/messages",
        "chats.search",
        summary="Search a user's conversations",
        query=(
            *for_browsers(*CONSISTENCY, Parameter("query", "The words to search for", is_required=True)),
            *for_browsers(Parameter("limit", "The maximum number of results (default: 20)")),
            WITHIN,
        ),
        response=responses.MessageMatches,
        access=needs(RequiredGrant("documents", "read", b"personas/")),
        browser=rules.own_chats,
        browser_cost=10,
    ),
)

_REPLIES: Final = (
    _ByConversation(
        "POST",
        "personas/{name}/stream",
        "replies.write",
        summary="Add tokens to a streaming message, or end it",
        query=(
            *for_browsers(*CONSISTENCY, *REPLY, Parameter("wait", "While nobody watches, respond only when further tokens are wanted")),
            Parameter("charged", "The `usage` in the metadata is in the user's ledger already"),
        ),
        body=model.ReplyTokens,
        response=responses.ReplyStatus,
        access=rules.write_persona,
        browser=rules.stream_own_message,
        browser_cost=0.2,
        is_idempotent=True,
    ),
    _ByConversation(
        "GET",
        "personas/{name}/stream",
        "replies.follow",
        summary="Wait for the tokens of a streaming message",
        query=for_browsers(
            *CONSISTENCY, *REPLY, Parameter("after", "The code points to skip, `TEXT.PARTS` to get parts too, or the last cursor"), WAIT
        ),
        response=responses.ReplyText,
        access=rules.read_persona,
        browser=rules.joined_conversation,
        browser_cost=0.05,
        is_live=True,
    ),
    _ByConversation(
        "POST",
        "personas/{name}/continue",
        "replies.reopen",
        summary="Stream more into the selected version of a message that has ended",
        query=(*CONSISTENCY, CONVERSATION, Parameter("id", "The message's ID")),
        response=responses.ReplyContinued,
        access=rules.write_persona,
    ),
    _ByConversation(
        "POST",
        "personas/{name}/stop",
        "replies.stop",
        summary="End a streaming message with its text so far",
        query=for_browsers(*CONSISTENCY, *REPLY),
        response=responses.ReplyStatus,
        access=rules.write_persona,
        browser=rules.joined_conversation,
    ),
)

API: Final = replace(DOCUMENT_API, endpoints=(*_PERSONAS, *_CONVERSATIONS, *_REPLIES))
