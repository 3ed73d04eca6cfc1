"""Runs the hooks that see the text of a model call: `on_prompt` and `on_reply`."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from inspect import isawaitable
from typing import Final

from agent.hooks import PromptText, Refusal, RequestView
from agent.hooks.prompt_text import SYSTEM, USER, TooManyValues, read_texts, with_texts
from agent.hooks.reply_text import ReplyTextFilter
from agent.proxy.plugins.backlog import StepTimer
from agent.proxy.plugins.changes import CheckedAnswer, Decision, RequestEdit
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import PluginHost, RequiredPluginFault
from agent.proxy.plugins.record import LoadedPlugin

BODY_BYTES_MAX: Final = 32 * 1024 * 1024
INLINE_BYTES_MAX: Final = 1024 * 1024
"""A larger body is decoded on a thread."""
WITHHELD: Final = "[removed]"
_CALLS: Final = (
    *(f"/**/{name}" for name in ("completions", "responses", "interactions", "v1/messages")),
    *(f"/**/{name}/*" for name in ("chat/completions", "responses", "interactions", "v1/messages")),
    *(f"/**/*:{method}" for method in ("generateContent", "streamGenerateContent", "countTokens")),
)
_SOCKETS: Final = (
    *(f"{base}/{name}/*" for base in ("/v1", "/**/openai", "/**/openai/v1") for name in ("realtime", "live/sessions")),
    *(f"/**/{name}" for name in ("responses", "*BidiGenerateContent*")),
    *(f"/**/v1*/{name}/*" for name in ("chat/completions", "responses", "interactions")),  # a server may ignore the upgrade
)
"""These are narrower than `_CALLS`, because applications have WebSockets of their own with names such as `/api/v1/realtime`."""
_SOCKETS_WITH_MODEL: Final = (*_SOCKETS, "/**/realtime/*")
_MODEL_PARAMETERS: Final = ("model", "intent", "call_id")


def is_model_call(given: HookInput) -> bool:
    """Return whether a server may take the request for a call of a model, or for one that reads a stored reply."""
    request = given.view()
    if request.method == "OPTIONS" or request.is_tunnel:
        return False
    paths: tuple[str, ...] = _CALLS
    if given.head.upgrade:
        sockets = _SOCKETS_WITH_MODEL if any(request.query(name) for name in _MODEL_PARAMETERS) else _SOCKETS
        paths = sockets + _CALLS if request.has_body else sockets
    return request.path_is_covered(paths) or request.may_move_to((), paths)


def hooks_for(hooks: tuple[LoadedPlugin, ...], request: RequestView) -> list[LoadedPlugin]:
    return [entry for entry in hooks if entry.plugin.model_scope.covers(request)]


async def screen(host: PluginHost, request: RequestView, texts: list[PromptText]) -> Refusal | None:
    """Let each plugin change or refuse the texts. Returns any refusal of the whole prompt, as when a required plugin fails."""
    for entry in hooks_for(host.prompt_hooks, request):
        shown = [one for one in texts if one.refusal is None]
        if not shown:
            break
        drafts = [PromptText(one.text, one.role) for one in shown]  # a plugin that fails must change nothing
        try:
            refusal = await _call(host, entry, request, drafts)
        except TimeoutError:
            host.report(entry, f"on_prompt did not return within its timeout of {entry.timeout_s:g} s")
            if entry.required:
                return Refusal(f"plugin {entry.name} did not decide within {entry.timeout_s:g} s", 504)
        except _HookFailed as failure:
            try:
                host.reject(entry, "on_prompt", failure.error)
            except RequiredPluginFault as fault:
                return Refusal(str(fault), 500)
        else:
            if refusal is not None:
                return refusal
            for one, draft in zip(shown, drafts, strict=True):
                one.text, one.refusal = draft.text, draft.refusal
    return None


class _HookFailed(Exception):
    """Carries any exception out of a task, which SystemExit must not leave."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


async def _call(host: PluginHost, entry: LoadedPlugin, request: RequestView, drafts: list[PromptText]) -> Refusal | None:
    """Raises `_HookFailed` or TimeoutError. The hook has a task of its own, because it may ignore its cancellation."""

    async def decide() -> object:
        result = entry.plugin.on_prompt(request, list(drafts))
        return await result if isawaitable(result) else result

    async def run() -> Refusal | _HookFailed | None:
        steps = StepTimer(decide)
        try:
            return _checked(await steps, drafts)
        except BaseException as error:
            return _HookFailed(error)
        finally:
            host.count_steps(entry, steps, "on_prompt")

    entry.calls += 1
    task = asyncio.create_task(run())
    try:
        await asyncio.wait([task], timeout=entry.timeout_s)
    finally:
        task.cancel()
    if not task.done():
        raise TimeoutError
    result = task.result()
    if isinstance(result, _HookFailed):
        raise result
    return result


def _checked(result: object, drafts: list[PromptText]) -> Refusal | None:
    if not isinstance(result, Refusal | None):
        raise TypeError(f"returned {type(result).__name__}, expected Refusal or None")
    if not all(isinstance(draft.text, str) for draft in drafts):
        raise TypeError("assigned a text that is not a str")
    for refusal in (result, *(draft.refusal for draft in drafts)):
        if refusal is not None and not (isinstance(refusal, Refusal) and isinstance(refusal.message, str) and 400 <= refusal.status <= 599):
            raise ValueError(f"refused with {refusal!r:.80}, expected a Refusal with a message and a status from 400 to 599")
    return result


async def _decoded[Result](work: Callable[[bytes], Result], body: bytes) -> Result:
    return await asyncio.to_thread(work, body) if len(body) > INLINE_BYTES_MAX else work(body)


async def _leave_out_refused_lines(host: PluginHost, request: RequestView, stored: PromptText) -> None:
    """Keep the lines that pass, alone and then together. In recalled text, each line is one quote."""
    lines = [PromptText(line, stored.role) for line in stored.text.splitlines(keepends=True)]
    if len(lines) < 2 or await screen(host, request, lines) is not None:
        return
    rest = PromptText("".join(line.text for line in lines if line.refusal is None), stored.role)
    if rest.text.strip() and await screen(host, request, [rest]) is None:
        stored.text, stored.refusal = rest.text, rest.refusal


async def screen_body(host: PluginHost, request: RequestView, body: bytes, admitted: Sequence[str] | None) -> bytes | Refusal:
    """Return the body to send. While the hooks wait, only the texts are kept beside it, within its reader's claim on the byte budget.

    `admitted` is set for a stored chat, and lists the user's texts that the hooks have seen, the newest last. The rest of that prompt
    comes from storage. A refused text is left out there, since it would otherwise fail every later turn.
    """
    try:
        found = await _decoded(read_texts, body)
    except ValueError as error:
        return Refusal(f"a plugin cannot read the prompt: {error}", 400)
    except TooManyValues:
        return Refusal("the body has more JSON values than a plugin can be shown", 413)
    seen = frozenset(admitted or ())
    newest = admitted[-1] if admitted else ""
    originals = [one for one in found if one.text not in seen]
    endings = [newest if one.role == USER and one.text.endswith(newest) else "" for one in originals]  # recalled text precedes it
    texts = [PromptText(one.text.removesuffix(ending), one.role) for one, ending in zip(originals, endings, strict=True)]
    refusal = await screen(host, request, texts)
    if refusal is not None:
        return refusal
    changes: dict[tuple[str, str], str] = {}
    for original, screened, ending in zip(originals, texts, endings, strict=True):
        if screened.refusal is not None and (admitted is None or original.role == SYSTEM):
            return screened.refusal
        if screened.refusal is not None and original.role == USER:
            await _leave_out_refused_lines(host, request, screened)
        text = screened.text + ending if screened.refusal is None else ending or WITHHELD
        if text != original.text:
            changes[original.role, original.text] = text
    return await _decoded(partial(with_texts, changes=changes), body) if changes else body


async def apply_text_hooks(
    host: PluginHost, decision: Decision, request: RequestView, read: Callable[[int], Awaitable[bytes]], admitted: Sequence[str] | None
) -> None:
    """Add the result of the prompt's hooks, and the filters for the reply, to the decision on a model call."""
    screening = hooks_for(host.prompt_hooks, request)
    result: bytes | Refusal | None = None
    if screening and decision.head.upgrade:
        result = Refusal("a plugin reads this model's prompts, and cannot read a WebSocket", 501)
    elif screening and request.has_body:
        result = await screen_body(host, request, await read(BODY_BYTES_MAX), admitted)
    if isinstance(result, Refusal):
        decision.take_answer(CheckedAnswer(result.status, [(b"Content-Type", b"application/json")], result.body(), result.message))
        return
    if result is not None and result is not decision.body:
        edit = RequestEdit()
        edit.body = result
        decision.take_edit(screening[-1], edit, host.services)
    for entry in hooks_for(host.reply_hooks, request):
        edit = RequestEdit()
        edit.response_filter = ReplyTextFilter(partial(entry.plugin.on_reply, request), entry.plugin.reply_holdback)
        decision.take_edit(entry, edit, host.services)
